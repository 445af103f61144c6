//! What programs write: each has a pipe as its standard output and error, so that `/dev/stdout` and `/dev/stderr` can be
//! opened as on a terminal, by any user, and emptied by nobody. One process (`copy`) brings it from all pipes to the logs.
//!
//! That process is neither the agent's, which may end at any time, nor a thread of the keeper, which must not wait for a
//! disk. The keeper holds every pipe open too: nobody writes to a closed one when the process ends, and the next one goes on
//! with what is in them. The process outlives the keeper for as long as it takes to empty them.

use std::collections::BTreeMap;
use std::os::fd::{AsFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::{Path, PathBuf};
use std::process::{Command, Stdio};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::stat::{Mode, fchmod};
use nix::unistd::{Pid, pipe2};
use serde::{Deserialize, Serialize};

use super::fault::LeashError;
use super::tether::system;
use crate::engine::codec;
use crate::engine::time::BootTime;
use crate::host::clock::boot_now;
use crate::host::inherited::{Descriptors, take};
use crate::host::packets::{Packets, Wait};
use crate::host::process::Process;

/// Who may open a program's output: whoever gets at it, and that is the program's own user alone, by way of /proc.
const OPEN_TO_ALL: u32 = 0o666;
/// A process that ended sooner than that after its start is not replaced before so much time has passed.
const START_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// How long the keeper's end waits for the last words of its programs to be written.
const LAST_WORDS_WITHIN: Duration = Duration::from_secs(1);

/// The pipes of all programs, by number, and the process that empties them.
#[derive(Debug)]
pub struct Outputs {
    exe: PathBuf,
    copier: Option<Copier>,
    started: Option<BootTime>,
    pipes: BTreeMap<u64, Pipe>,
}

#[derive(Debug)]
struct Copier {
    process: Process,
    line: Packets,
}

#[derive(Debug)]
struct Pipe {
    log: String,
    from: OwnedFd,
    /// The present process has it.
    is_given: bool,
}

/// The pipes and their process, by the numbers of their descriptors: what they lead to goes on while the keeper becomes another
/// program.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputsState {
    /// The process and the socket to it.
    copier: Option<(RawFd, RawFd)>,
    pipes: Vec<PipeState>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
struct PipeState {
    number: u64,
    log: String,
    from: RawFd,
    is_given: bool,
}

/// A pipe for what a program writes, which it may open by its name; the end to read from, and the one to write to.
///
/// # Errors
/// [`LeashError::System`].
pub fn output_pipe() -> Result<(OwnedFd, OwnedFd), LeashError> {
    let (from, to) = pipe2(OFlag::O_CLOEXEC).map_err(system("create a pipe for a program's output"))?;
    fchmod(&to, Mode::from_bits_truncate(OPEN_TO_ALL)).map_err(system("set permissions on a program's output pipe"))?;
    Ok((from, to))
}

impl Outputs {
    /// None yet. `exe` is this program.
    pub fn new(exe: &Path) -> Self {
        Self { exe: exe.to_owned(), copier: None, started: None, pipes: BTreeMap::new() }
    }

    /// Where they are, for [`Outputs::resume`].
    pub fn state(&self, kept: &mut Descriptors) -> OutputsState {
        let copier = self.copier.as_ref().map(|of| (kept.add(of.process.as_fd()), kept.add(of.line.as_fd())));
        let pipes = self.pipes.iter().map(|(number, Pipe { log, from, is_given })| PipeState {
            number: *number,
            log: log.clone(),
            from: kept.add(from.as_fd()),
            is_given: *is_given,
        });
        OutputsState { copier, pipes: pipes.collect() }
    }

    /// Goes on with the pipes of the program before.
    ///
    /// # Errors
    /// A descriptor is not there.
    pub fn resume(exe: &Path, state: OutputsState) -> Result<Self, Errno> {
        let mut new = Self::new(exe);
        if let Some((process, line)) = state.copier {
            let (process, line) = (Process::from_fd(take(process)?), Packets::from_fd(take(line)?));
            new.copier = Some(Copier { process, line });
        }
        for PipeState { number, log, from, is_given } in state.pipes {
            new.pipes.insert(number, Pipe { log, from: take(from)?, is_given });
        }
        Ok(new)
    }

    /// The end to read from of a program's pipe.
    pub fn pipe(&self, number: u64) -> Option<BorrowedFd<'_>> {
        self.pipes.get(&number).map(|pipe| pipe.from.as_fd())
    }

    /// A pipe that leads to a log; the end to write to. [`Outputs::tend`] is due after it.
    ///
    /// # Errors
    /// [`LeashError::System`].
    pub fn open(&mut self, number: u64, log: &str) -> Result<OwnedFd, LeashError> {
        let (from, to) = output_pipe()?;
        self.pipes.insert(number, Pipe { log: log.to_owned(), from, is_given: false });
        Ok(to)
    }

    /// Nothing of the program is left. What it has written is, and is still copied.
    pub fn close(&mut self, number: u64) {
        // One that was never given goes to the process now, or its last words are lost.
        self.give();
        self.pipes.remove(&number);
    }

    /// Makes sure that there is a process if one is needed, and that it has every pipe. True if it is a new one, and
    /// [`Outputs::watched`] is to be watched.
    ///
    /// # Errors
    /// It could not be started. Programs run on, and write into their pipes as long as there is room; it is to be tried
    /// again soon.
    pub fn tend(&mut self) -> Result<bool, String> {
        let is_early = self.started.is_some_and(|at| boot_now().since(at) < START_AGAIN_AFTER);
        let is_new = self.copier.is_none() && !self.pipes.is_empty() && !is_early;
        if is_new {
            self.started = Some(boot_now());
            self.copier = Some(Copier::start(&self.exe)?);
            self.pipes.values_mut().for_each(|pipe| pipe.is_given = false);
        }
        self.give();
        Ok(is_new)
    }

    fn give(&mut self) {
        let Some(copier) = &self.copier else { return };
        for pipe in self.pipes.values_mut().filter(|pipe| !pipe.is_given) {
            let sent = copier.line.send(&codec::encode(&pipe.log), &[pipe.from.as_fd()], None, Wait::No);
            pipe.is_given = sent.is_ok();
        }
    }

    /// Readable once the process has ended.
    pub fn watched(&self) -> Option<BorrowedFd<'_>> {
        self.copier.as_ref().map(|copier| copier.process.as_fd())
    }

    /// Takes note of the process's end, if it has ended; [`Outputs::tend`] is due then.
    pub fn mind_end(&mut self) {
        if let Some(copier) = self.copier.take_if(|copier| copier.process.ended()) {
            let how = crate::host::process::ProcessExit::describe(copier.process.reap());
            tracing::warn!("the log writer process exited ({how}); restarting it");
        }
    }

    /// Waits for a moment until everything that programs have written is in their logs.
    pub fn finish(&mut self) {
        self.pipes.clear();
        let Some(Copier { process, line }) = self.copier.take() else { return };
        drop(line);
        let mut watched = [PollFd::new(process.as_fd(), PollFlags::POLLIN)];
        // It goes on by itself if it takes longer.
        let _ = poll(&mut watched, PollTimeout::try_from(LAST_WORDS_WITHIN).unwrap_or(PollTimeout::ZERO));
        process.reap();
    }
}

impl Copier {
    fn start(exe: &Path) -> Result<Self, String> {
        let failed = |why: &str| format!("cannot start the log writer process: {why}");
        let (line, theirs) = Packets::pair().map_err(|e| failed(e.desc()))?;
        let child = Command::new(exe)
            .arg0("pkgctl")
            .arg("output")
            .env_clear()
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .spawn()
            .map_err(|e| failed(&e.to_string()))?;
        let pid = i32::try_from(child.id()).map_err(|_| failed(Errno::ESRCH.desc()))?;
        // The child has not been waited for, so that the number is its own; std's handle does nothing when dropped.
        let process = Process::open(Pid::from_raw(pid)).map_err(|e| failed(e.desc()))?;
        Ok(Self { process, line })
    }
}
