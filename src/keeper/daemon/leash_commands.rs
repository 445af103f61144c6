//! Runs commands in programs' leashes and captures the tail of their output, which best explains a failed check.
//! Processes that a command leaves running, such as a daemon started by a script, continue to write to the log.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::{AsFd, RawFd};

use itertools::Itertools;
use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use crate::host::inherited::{Descriptors, take};
use crate::host::killed::{KilledGroups, STILL_RUNNING};
use crate::keeper::core::ProgramEvent;
use crate::keeper::leash::{Leash, OpId, output_pipe};
use crate::keeper_protocol::{Exit, ProgramSpec};

/// Bytes of output retained per command.
const KEPT_BYTES: usize = 2048;
/// Characters of output reported to the agent.
const OUTPUT_MAX_CHARS: usize = 300;
/// Maximum consecutive reads, so that one command cannot monopolize the loop.
const READS_MAX: usize = 16;

/// The commands that are running or whose output pipe still has writers, by number.
#[derive(Debug, Default)]
pub(super) struct LeashCommands {
    all: BTreeMap<u64, Command>,
    /// The killed commands whose main process has exited, by leash and command line.
    killed: KilledGroups<(u64, Vec<String>)>,
}

#[derive(Debug)]
struct Command {
    /// The number of the leash. `op` identifies the command within it.
    leash: u64,
    op: OpId,
    line: Vec<String>,
    /// `None` until the command has started.
    pid: Option<i32>,
    is_killed: bool,
    has_ended: bool,
    /// The output pipe; `None` after EOF.
    output: Option<File>,
    /// The program's log pipe, to which the output is copied.
    log: Option<File>,
    kept: Vec<u8>,
}

/// The upgrade state of an exited command whose output pipe still has writers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LingeringOutput {
    number: u64,
    leash: u64,
    output: RawFd,
}

impl LingeringOutput {
    pub fn number(&self) -> u64 {
        self.number
    }

    pub fn leash(&self) -> u64 {
        self.leash
    }
}

impl LeashCommands {
    /// The state for an in-place upgrade, or `None` while a command is running.
    pub fn state(&self, kept: &mut Descriptors) -> Option<Vec<LingeringOutput>> {
        let left = self.all.iter().map(|(number, command)| {
            if !command.has_ended {
                return None;
            }
            let output = command.output.as_ref()?;
            Some(LingeringOutput { number: *number, leash: command.leash, output: kept.add(output.as_fd()) })
        });
        left.collect()
    }

    /// Resumes copying output after an in-place upgrade.
    ///
    /// # Errors
    /// The descriptor is missing or cannot be polled.
    pub fn resume(
        &mut self,
        left: &LingeringOutput,
        log: Option<&File>,
        (poll, key): (&Epoll, u64),
    ) -> Result<(), Errno> {
        let output = take(left.output)?;
        poll.add(&output, EpollEvent::new(EpollFlags::EPOLLIN, key))?;
        let command = Command {
            leash: left.leash,
            op: OpId(0),
            line: Vec::new(),
            pid: None,
            is_killed: false,
            has_ended: true,
            output: Some(File::from(output)),
            log: log.and_then(|log| log.try_clone().ok()),
            kept: Vec::new(),
        };
        self.all.insert(left.number, command);
        Ok(())
    }

    /// Starts a command in a leash, and polls its output under `key`.
    ///
    /// # Errors
    /// The command cannot be started, or its previous run in this leash has survived its kill.
    pub fn begin(
        &mut self,
        number: u64,
        (leash, tether, log): (u64, &mut Leash, Option<&File>),
        command: &ProgramSpec,
        (poll, key): (&Epoll, u64),
    ) -> Result<(), String> {
        let line = command.command.clone();
        let is_stuck =
            |other: &Command| other.is_killed && !other.has_ended && other.leash == leash && other.line == line;
        if self.all.values().any(is_stuck) || self.killed.remaining(&(leash, line.clone())).is_some() {
            return Err(STILL_RUNNING.to_owned());
        }
        let unwatched = |errno: Errno| format!("cannot monitor the command's output: {}", errno.desc());
        let (from, to) = output_pipe().map_err(|why| why.to_string())?;
        nix::fcntl::fcntl(&from, nix::fcntl::FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(unwatched)?;
        poll.add(&from, EpollEvent::new(EpollFlags::EPOLLIN, key)).map_err(unwatched)?;
        let op = tether.start(command, to.as_fd()).map_err(|why| why.to_string())?;
        let output = Some(File::from(from));
        let log = log.and_then(|log| log.try_clone().ok());
        self.all.insert(
            number,
            Command { leash, op, line, pid: None, is_killed: false, has_ended: false, output, log, kept: Vec::new() },
        );
        Ok(())
    }

    /// Reads a command's output, so that it does not block on a full pipe.
    pub(crate) fn read_output(&mut self, number: u64) {
        if let Some(command) = self.all.get_mut(&number) {
            command.read();
            if command.is_over() {
                self.all.remove(&number);
            }
        }
    }

    /// Kills a command and its process group.
    pub fn kill(&mut self, number: u64) {
        if let Some(command) = self.all.get_mut(&number) {
            command.is_killed = true;
            command.kill();
        }
    }

    /// The number of the running command with this `op`; `None` for the leash's main program.
    fn find(&self, leash: u64, op: OpId) -> Option<u64> {
        let is_it = |command: &Command| command.leash == leash && command.op == op && !command.has_ended;
        self.all.iter().find(|(_, command)| is_it(command)).map(|(number, _)| *number)
    }

    /// Records a command's PID. Returns false if `op` is not a command.
    pub fn started(&mut self, leash: u64, op: OpId, pid: i32) -> bool {
        let Some(command) = self.find(leash, op).and_then(|number| self.all.get_mut(&number)) else { return false };
        command.pid = Some(pid);
        if command.is_killed {
            command.kill();
        }
        true
    }

    /// Records a command's exit and returns its event, or `None` if `op` is not a command.
    pub fn ended(&mut self, leash: u64, op: OpId, how: Result<Exit, String>) -> Option<ProgramEvent> {
        let number = self.find(leash, op)?;
        let command = self.all.get_mut(&number)?;
        command.read();
        command.has_ended = true;
        if let Some(pid) = command.pid
            && command.is_killed
        {
            self.killed.add((leash, command.line.clone()), Pid::from_raw(pid));
        }
        let said = command.output_tail();
        if command.is_over() {
            self.all.remove(&number);
        }
        Some(ProgramEvent::Ran { number, how, said })
    }

    /// Removes the commands of a leash that is gone, and returns failures for those that were still running.
    pub fn gone(&mut self, leash: u64) -> Vec<ProgramEvent> {
        let gone: Vec<u64> = self.all.iter().filter(|(_, c)| c.leash == leash).map(|(number, _)| *number).collect();
        let why = "the command was terminated when the resource's program exited";
        gone.into_iter()
            .filter_map(|number| {
                let mut command = self.all.remove(&number)?;
                command.read();
                let told = ProgramEvent::Ran { number, how: Err(why.to_owned()), said: command.output_tail() };
                (!command.has_ended).then_some(told)
            })
            .collect()
    }
}

impl Command {
    /// Whether the command has exited and its pipe has no writers.
    fn is_over(&self) -> bool {
        self.has_ended && self.output.is_none()
    }

    fn read(&mut self) {
        let Some(output) = &mut self.output else { return };
        let mut bytes = [0; 4096];
        for _ in 0..READS_MAX {
            match output.read(&mut bytes) {
                // Close the pipe, which would otherwise stay readable forever.
                Ok(0) => {
                    self.output = None;
                    return;
                }
                Ok(count) => {
                    // Output is dropped if the log pipe is full, to avoid blocking.
                    if let Some(log) = &mut self.log {
                        let _ = log.write(&bytes[..count]);
                    }
                    self.kept.extend_from_slice(&bytes[..count]);
                    let surplus = self.kept.len().saturating_sub(KEPT_BYTES);
                    self.kept.drain(..surplus);
                }
                Err(error) if error.kind() == ErrorKind::Interrupted => {}
                Err(_) => return,
            }
        }
    }

    fn kill(&self) {
        // The command is a session leader, so its PID cannot be reused while any process of the session exists.
        if let Some(pid) = self.pid {
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }

    /// The tail of the output, as a single line.
    fn output_tail(&self) -> String {
        let text = String::from_utf8_lossy(&self.kept);
        let line = text.split_whitespace().join(" ");
        let surplus = line.chars().count().saturating_sub(OUTPUT_MAX_CHARS);
        line.chars().skip(surplus).collect()
    }
}
