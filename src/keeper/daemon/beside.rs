//! Commands that run beside programs, in their leashes. The end of what each writes is kept until it has ended: that says most
//! about a check that has failed. What it leaves running, a daemon that a script has started, goes on writing to the log.

use std::collections::BTreeMap;
use std::fs::File;
use std::io::{ErrorKind, Read, Write};
use std::os::fd::{AsFd, RawFd};

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::sys::epoll::{Epoll, EpollEvent, EpollFlags};
use nix::sys::signal::{Signal, killpg};
use nix::unistd::Pid;
use serde::{Deserialize, Serialize};

use crate::host::inherited::{Descriptors, take};
use crate::keeper::core::ProgramEvent;
use crate::keeper::leash::{Leash, OpId, output_pipe};
use crate::keeper_protocol::{Exit, ProgramSpec};

/// Bytes kept of what a command writes.
const KEPT_BYTES: usize = 2048;
/// Characters of it that are told.
const SAID_MAX_CHARS: usize = 300;
/// Reads before others get their turn.
const READS_MAX: usize = 16;

/// Those that have not ended, or have left somebody who can still write, by number.
#[derive(Debug, Default)]
pub(super) struct Beside {
    all: BTreeMap<u64, Command>,
}

#[derive(Debug)]
struct Command {
    /// The leash in which it runs, and what it is there.
    leash: u64,
    op: OpId,
    /// Its process, once it runs.
    pid: Option<i32>,
    is_killed: bool,
    has_ended: bool,
    /// What it writes; none once nobody can write any more.
    output: Option<File>,
    /// Where its program's output goes, which this is passed on to.
    log: Option<File>,
    kept: Vec<u8>,
}

/// A command that has ended and left somebody who goes on writing, by the number of the descriptor.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct LeftState {
    number: u64,
    leash: u64,
    output: RawFd,
}

impl LeftState {
    pub fn number(&self) -> u64 {
        self.number
    }

    /// In which it runs.
    pub fn leash(&self) -> u64 {
        self.leash
    }
}

impl Beside {
    /// What commands have left, if none is under way.
    pub fn state(&self, kept: &mut Descriptors) -> Option<Vec<LeftState>> {
        let left = self.all.iter().map(|(number, command)| {
            let output = command.output.as_ref().filter(|_| command.has_ended)?;
            Some(LeftState { number: *number, leash: command.leash, output: kept.add(output.as_fd()) })
        });
        left.collect()
    }

    /// Goes on passing on what those write.
    ///
    /// # Errors
    /// The descriptor is not there, or cannot be watched.
    pub fn resume(&mut self, left: &LeftState, log: Option<&File>, (poll, key): (&Epoll, u64)) -> Result<(), Errno> {
        let output = take(left.output)?;
        poll.add(&output, EpollEvent::new(EpollFlags::EPOLLIN, key))?;
        let command = Command {
            leash: left.leash,
            op: OpId(0),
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

    /// Has a leash run it; its output is watched under `key`.
    ///
    /// # Errors
    /// Why it does not run.
    pub fn begin(
        &mut self,
        number: u64,
        (leash, tether, log): (u64, &mut Leash, Option<&File>),
        command: &ProgramSpec,
        (poll, key): (&Epoll, u64),
    ) -> Result<(), String> {
        let unwatched = |errno: Errno| format!("cannot monitor the command's output: {}", errno.desc());
        let (from, to) = output_pipe().map_err(|why| why.to_string())?;
        nix::fcntl::fcntl(&from, nix::fcntl::FcntlArg::F_SETFL(OFlag::O_NONBLOCK)).map_err(unwatched)?;
        poll.add(&from, EpollEvent::new(EpollFlags::EPOLLIN, key)).map_err(unwatched)?;
        let op = tether.start(command, to.as_fd()).map_err(|why| why.to_string())?;
        let (output, log) = (Some(File::from(from)), log.and_then(|log| log.try_clone().ok()));
        let (is_killed, has_ended) = (false, false);
        self.all.insert(number, Command { leash, op, pid: None, is_killed, has_ended, output, log, kept: Vec::new() });
        Ok(())
    }

    /// Takes what it has written, before it would have to wait for that.
    pub fn hear(&mut self, number: u64) {
        if let Some(command) = self.all.get_mut(&number) {
            command.read();
            if command.is_over() {
                self.all.remove(&number);
            }
        }
    }

    /// Kills it, and what it has started and left in its session.
    pub fn kill(&mut self, number: u64) {
        if let Some(command) = self.all.get_mut(&number) {
            command.is_killed = true;
            command.kill();
        }
    }

    /// The number of what runs there as that; none if it is no command.
    fn find(&self, leash: u64, op: OpId) -> Option<u64> {
        let is_it = |command: &Command| command.leash == leash && command.op == op && !command.has_ended;
        self.all.iter().find(|(_, command)| is_it(command)).map(|(number, _)| *number)
    }

    /// Takes note that it runs, if it is one of these.
    pub fn started(&mut self, leash: u64, op: OpId, pid: i32) -> bool {
        let Some(command) = self.find(leash, op).and_then(|number| self.all.get_mut(&number)) else { return false };
        command.pid = Some(pid);
        if command.is_killed {
            command.kill();
        }
        true
    }

    /// What there is to tell of its end, if it is one of these.
    pub fn ended(&mut self, leash: u64, op: OpId, how: Result<Exit, String>) -> Option<ProgramEvent> {
        let number = self.find(leash, op)?;
        let command = self.all.get_mut(&number)?;
        command.read();
        command.has_ended = true;
        let said = command.said();
        if command.is_over() {
            self.all.remove(&number);
        }
        Some(ProgramEvent::Ran { number, how, said })
    }

    /// The leash is gone, and all of them that ran in it.
    pub fn gone(&mut self, leash: u64) -> Vec<ProgramEvent> {
        let gone: Vec<u64> = self.all.iter().filter(|(_, c)| c.leash == leash).map(|(number, _)| *number).collect();
        let why = "the command was terminated when the resource's program exited";
        gone.into_iter()
            .filter_map(|number| {
                let mut command = self.all.remove(&number)?;
                command.read();
                let told = ProgramEvent::Ran { number, how: Err(why.to_owned()), said: command.said() };
                (!command.has_ended).then_some(told)
            })
            .collect()
    }
}

impl Command {
    /// Nobody will write any more.
    fn is_over(&self) -> bool {
        self.has_ended && self.output.is_none()
    }

    fn read(&mut self) {
        let Some(output) = &mut self.output else { return };
        let mut bytes = [0; 4096];
        for _ in 0..READS_MAX {
            match output.read(&mut bytes) {
                // A pipe that nobody can write to is readable for ever.
                Ok(0) => {
                    self.output = None;
                    return;
                }
                Ok(count) => {
                    // What finds no room there is lost to the log, and holds nobody up.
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
        // It leads a session of its own, whose number nobody else has while any process of it is there.
        if let Some(pid) = self.pid {
            let _ = killpg(Pid::from_raw(pid), Signal::SIGKILL);
        }
    }

    /// The end of what it wrote, in one line.
    fn said(&self) -> String {
        let text = String::from_utf8_lossy(&self.kept);
        let line = text.split_whitespace().collect::<Vec<_>>().join(" ");
        let surplus = line.chars().count().saturating_sub(SAID_MAX_CHARS);
        line.chars().skip(surplus).collect()
    }
}
