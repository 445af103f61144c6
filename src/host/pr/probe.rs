//! Tests whether a path responds. A child process does this, because a path that has just failed can block the caller
//! for half a minute while another path is needed immediately.

use std::fs::File;
use std::io::Read as _;
use std::os::fd::{AsFd, AsRawFd, BorrowedFd};
use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::OFlag;
use nix::libc;
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::wait::{WaitPidFlag, WaitStatus, waitpid};
use nix::unistd::{ForkResult, Pid, fork, pipe2};

use super::sg::ProbeCommand;

const POLL_INTERVAL: Duration = Duration::from_millis(100);
/// Idle poll intervals to wait for the other paths once one has responded.
const POLLS_AFTER_FIRST_RESPONSE: u32 = 10;
/// Idle poll intervals to wait for the first response.
const POLLS_MAX: u32 = 100;
const ALIVE: u8 = 1;

/// Children that were still running when their probes were dropped.
static UNREAPED: Mutex<Vec<Pid>> = Mutex::new(Vec::new());

/// A probe in progress.
#[derive(Debug)]
pub(crate) struct PathProbe {
    child: Pid,
    answer: File,
}

impl PathProbe {
    /// Forks a child that probes `path`.
    pub fn begin(path: &Path) -> Result<Self, Errno> {
        // Allocate everything that the child needs before the fork.
        let mut command = ProbeCommand::new(path).ok_or(Errno::EINVAL)?;
        let (answer, to_parent) = pipe2(OFlag::O_CLOEXEC | OFlag::O_NONBLOCK)?;
        // SAFETY: the child only makes system calls on prepared buffers, and then exits.
        match unsafe { fork() }? {
            ForkResult::Child => {
                let result = [u8::from(command.is_answered())];
                // SAFETY: as above; the buffer outlives the call.
                unsafe {
                    libc::write(to_parent.as_raw_fd(), result.as_ptr().cast(), result.len());
                    libc::_exit(0)
                }
            }
            ForkResult::Parent { child } => Ok(Self { child, answer: answer.into() }),
        }
    }

    /// Whether the path responds, or `None` while the probe is running.
    pub fn answer(&self) -> Option<bool> {
        let mut result = [0];
        match (&self.answer).read(&mut result) {
            Ok(1) => Some(result[0] == ALIVE),
            // The child was killed.
            Ok(_) => Some(false),
            Err(e) if e.kind() == std::io::ErrorKind::WouldBlock => None,
            Err(_) => Some(false),
        }
    }

    /// Like [`PathProbe::answer`], but waits up to `time`.
    pub fn within(&self, time: Duration) -> Option<bool> {
        let _ = poll(
            &mut [PollFd::new(self.fd(), PollFlags::POLLIN)],
            PollTimeout::try_from(time).unwrap_or(PollTimeout::ZERO),
        );
        self.answer()
    }

    fn fd(&self) -> BorrowedFd<'_> {
        self.answer.as_fd()
    }
}

impl Drop for PathProbe {
    fn drop(&mut self) {
        // Waiting could hang, so a child that is still running is left to a later probe.
        let mut unreaped = UNREAPED.lock().unwrap_or_else(PoisonError::into_inner);
        unreaped.push(self.child);
        unreaped.retain(|child| waitpid(*child, Some(WaitPidFlag::WNOHANG)) == Ok(WaitStatus::StillAlive));
    }
}

/// Whether each path responds. Waits about 10 s for the first response, and 1 s more for the others.
pub fn answering(paths: &[&Path]) -> Vec<bool> {
    let probes: Vec<Option<PathProbe>> = paths.iter().map(|path| PathProbe::begin(path).ok()).collect();
    let mut answers: Vec<Option<bool>> =
        probes.iter().map(|probe| if probe.is_some() { None } else { Some(false) }).collect();
    let mut polls_left = POLLS_MAX;
    loop {
        let open: Vec<usize> = (0..probes.len()).filter(|at| answers[*at].is_none()).collect();
        if open.is_empty() || polls_left == 0 {
            return answers.into_iter().map(|answer| answer == Some(true)).collect();
        }
        let fds = open.iter().filter_map(|at| probes[*at].as_ref());
        let mut fds: Vec<PollFd<'_>> = fds.map(|probe| PollFd::new(probe.fd(), PollFlags::POLLIN)).collect();
        if poll(&mut fds, PollTimeout::try_from(POLL_INTERVAL).unwrap_or(PollTimeout::ZERO)) == Ok(0) {
            polls_left -= 1;
        }
        for at in open {
            answers[at] = probes[at].as_ref().and_then(PathProbe::answer);
            if answers[at] == Some(true) {
                polls_left = polls_left.min(POLLS_AFTER_FIRST_RESPONSE);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use nix::sys::signal::{Signal, kill};
    use nix::sys::wait::{Id, waitid};

    use super::*;

    #[test]
    fn a_child_that_outlives_its_probe_is_reaped_by_the_next() {
        let id = std::process::Command::new("sleep").arg("600").spawn().map(|child| child.id()).unwrap();
        let child = Pid::from_raw(id.cast_signed());
        drop(PathProbe { child, answer: tempfile::tempfile().unwrap() });
        kill(child, Signal::SIGKILL).unwrap();
        // Fails if a concurrent test's probe has already reaped it.
        let _ = waitid(Id::Pid(child), WaitPidFlag::WEXITED | WaitPidFlag::WNOWAIT);
        drop(PathProbe::begin(Path::new("/dev/pkgctl-none")).unwrap());
        assert_eq!(waitpid(child, Some(WaitPidFlag::WNOHANG)), Err(Errno::ECHILD));
    }

    #[test]
    fn a_missing_device_is_unresponsive_and_a_non_scsi_one_is_responsive() {
        let file = tempfile::NamedTempFile::new().unwrap();
        assert_eq!(answering(&[Path::new("/dev/pkgctl-none"), file.path()]), [false, true]);
        assert_eq!(answering(&[]), [] as [bool; 0]);
    }
}
