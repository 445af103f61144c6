//! Program output. Each program's standard output and error is a pipe, so any user can open `/dev/stdout` and
//! `/dev/stderr` without truncating the log. One process, the copier (`copy`), moves the data from all pipes to the
//! logs.
//!
//! The copier is separate from the agent, which may exit at any time, and from the keeper, which must not block on a
//! disk. The keeper also holds each pipe open, so programs get no SIGPIPE if the copier dies, and its successor reads
//! the buffered data. The copier outlives the keeper until the pipes are drained.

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
use crate::engine::base::codec;
use crate::engine::base::time::BootTime;
use crate::host::clock::boot_now;
use crate::host::inherited::{Descriptors, take};
use crate::host::packets::{Packets, Wait};
use crate::host::process::Process;

/// Permissions of an output pipe. It is reachable only through /proc, and so only by the program's own user.
const OPEN_TO_ALL: u32 = 0o666;
/// Minimum interval between starts of the copier.
const START_AGAIN_AFTER: Duration = Duration::from_secs(1);
/// How long the keeper waits for an exiting copier to write the remaining output.
const FLUSH_TIMEOUT: Duration = Duration::from_secs(1);

/// The pipes of all programs, by number, and the copier that drains them.
#[derive(Debug)]
pub(crate) struct Outputs {
    exe: PathBuf,
    copier: Option<Copier>,
    started: Option<BootTime>,
    pipes: BTreeMap<u64, Pipe>,
}

#[derive(Debug)]
struct Copier {
    process: Process,
    socket: Packets,
    /// It was started before an in-place upgrade, and so runs the previous release.
    is_inherited: bool,
}

#[derive(Debug)]
struct Pipe {
    log: String,
    from: OwnedFd,
    /// The pipe has been sent to the current copier.
    is_given: bool,
}

/// The upgrade state of [`Outputs`], with descriptors as numbers. The copier keeps running during the upgrade, and is replaced afterwards.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutputsState {
    /// The copier's pidfd and socket.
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

/// Creates an output pipe that a program can reopen by path. Returns the read and write ends.
///
/// # Errors
/// [`LeashError::System`].
pub(crate) fn output_pipe() -> Result<(OwnedFd, OwnedFd), LeashError> {
    let (from, to) = pipe2(OFlag::O_CLOEXEC).map_err(system("create a pipe for a program's output"))?;
    fchmod(&to, Mode::from_bits_truncate(OPEN_TO_ALL)).map_err(system("set permissions on a program's output pipe"))?;
    Ok((from, to))
}

impl Outputs {
    /// `exe` is the pkgctl binary. The copier is started on demand.
    pub fn new(exe: &Path) -> Self {
        Self { exe: exe.to_owned(), copier: None, started: None, pipes: BTreeMap::new() }
    }

    /// The state for [`Outputs::resume`].
    pub fn state(&self, kept: &mut Descriptors) -> OutputsState {
        let copier = self.copier.as_ref().map(|of| (kept.add(of.process.as_fd()), kept.add(of.socket.as_fd())));
        let pipes = self.pipes.iter().map(|(number, Pipe { log, from, is_given })| PipeState {
            number: *number,
            log: log.clone(),
            from: kept.add(from.as_fd()),
            is_given: *is_given,
        });
        OutputsState { copier, pipes: pipes.collect() }
    }

    /// Adopts the pipes and the copier after an in-place upgrade.
    ///
    /// # Errors
    /// A descriptor is missing.
    pub fn resume(exe: &Path, state: OutputsState) -> Result<Self, Errno> {
        let mut new = Self::new(exe);
        if let Some((process, socket)) = state.copier {
            let process = Process::from_fd(take(process)?);
            let socket = Packets::from_fd(take(socket)?);
            new.copier = Some(Copier { process, socket, is_inherited: true });
        }
        for PipeState { number, log, from, is_given } in state.pipes {
            new.pipes.insert(number, Pipe { log, from: take(from)?, is_given });
        }
        Ok(new)
    }

    /// The read end of a program's pipe.
    pub fn pipe(&self, number: u64) -> Option<BorrowedFd<'_>> {
        self.pipes.get(&number).map(|pipe| pipe.from.as_fd())
    }

    /// Creates a pipe to `log` and returns its write end. Call [`Outputs::tend`] afterwards.
    ///
    /// # Errors
    /// [`LeashError::System`].
    pub fn open(&mut self, number: u64, log: &str) -> Result<OwnedFd, LeashError> {
        let (from, to) = output_pipe()?;
        self.pipes.insert(number, Pipe { log: log.to_owned(), from, is_given: false });
        Ok(to)
    }

    /// Closes the keeper's end once the program is gone. Buffered output is still copied.
    pub fn close(&mut self, number: u64) {
        // If the copier does not have the pipe yet, send it now or its contents would be lost.
        self.send_pipes();
        self.pipes.remove(&number);
    }

    /// Starts the copier if necessary and sends it any new pipes. Returns true for a new copier, whose
    /// [`Outputs::watched`] should then be polled.
    ///
    /// # Errors
    /// The copier could not be started. Retry soon, because programs block once their pipes are full.
    pub(crate) fn tend(&mut self) -> Result<bool, String> {
        if let Some(copier) = self.copier.take_if(|copier| copier.is_inherited) {
            // A copier of any release exits on a message without a pipe. What it has not read stays in the pipes.
            match copier.socket.send(&codec::encode(""), &[], None, Wait::No) {
                Ok(()) => copier.wait_for_exit(),
                // Two copiers must not share a pipe, so try again next time.
                Err(_) => self.copier = Some(copier),
            }
        }
        let is_early = self.started.is_some_and(|at| boot_now().since(at) < START_AGAIN_AFTER);
        let is_new = self.copier.is_none() && !self.pipes.is_empty() && !is_early;
        if is_new {
            self.started = Some(boot_now());
            self.copier = Some(Copier::start(&self.exe)?);
            for pipe in self.pipes.values_mut() {
                pipe.is_given = false;
            }
        }
        self.send_pipes();
        Ok(is_new)
    }

    fn send_pipes(&mut self) {
        let Some(copier) = &self.copier else { return };
        for pipe in self.pipes.values_mut().filter(|pipe| !pipe.is_given) {
            let sent = copier.socket.send(&codec::encode(&pipe.log), &[pipe.from.as_fd()], None, Wait::No);
            pipe.is_given = sent.is_ok();
        }
    }

    /// Reaps the copier if it has exited. Call [`Outputs::tend`] afterwards.
    pub(crate) fn mind_end(&mut self) {
        if let Some(copier) = self.copier.take_if(|copier| copier.process.ended()) {
            let how = crate::host::process::ProcessExit::describe(copier.process.reap());
            tracing::warn!("the log writer process exited ({how}); restarting it");
        }
    }

    /// Waits briefly for all output to reach the logs.
    pub fn finish(&mut self) {
        self.pipes.clear();
        if let Some(copier) = self.copier.take() {
            copier.wait_for_exit();
        }
    }
}

impl Copier {
    fn start(exe: &Path) -> Result<Self, String> {
        let failed = |why: &str| format!("cannot start the log writer process: {why}");
        let (socket, theirs) = Packets::pair().map_err(|e| failed(e.desc()))?;
        let child = Command::new(exe)
            .arg0("pkgctl")
            .arg("output")
            .env_clear()
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .spawn()
            .map_err(|e| failed(&e.to_string()))?;
        let pid = i32::try_from(child.id()).map_err(|_| failed(Errno::ESRCH.desc()))?;
        // The child has not been reaped, so its PID cannot have been reused. Dropping `child` has no effect.
        let process = Process::open(Pid::from_raw(pid)).map_err(|e| failed(e.desc()))?;
        Ok(Self { process, socket, is_inherited: false })
    }

    /// Closes the socket, and waits briefly for the remaining output to be written.
    fn wait_for_exit(self) {
        let Self { process, socket, .. } = self;
        drop(socket);
        let mut watched = [PollFd::new(process.as_fd(), PollFlags::POLLIN)];
        // After a timeout, the copier finishes on its own.
        let _ = poll(&mut watched, PollTimeout::try_from(FLUSH_TIMEOUT).unwrap_or(PollTimeout::ZERO));
        process.reap();
    }
}
