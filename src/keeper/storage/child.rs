//! The keeper's handle to a storage helper process. It never waits for the operation.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::unistd::Pid;

use super::role::NO_DEADLINE;
use super::{Order, TaskReport};
use crate::engine::base::codec;
use crate::engine::base::time::BootTime;
use crate::host::packets::{Packets, Wait};
use crate::host::process::{Process, ProcessExit};
use crate::keeper::leash::wire::deadline_bytes;

/// A helper that performs one operation. Its descriptor becomes readable when it exits. Dropping this does not kill it.
#[derive(Debug)]
pub struct Child {
    pid: i32,
    process: Process,
    socket: Packets,
}

impl AsFd for Child {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.process.as_fd()
    }
}

impl Child {
    /// Starts a helper with `what` in its process title. It does nothing before [`Child::begin`], and is killed at
    /// `deadline`. The calling thread must live as long as the keeper.
    ///
    /// # Errors
    /// The process cannot be started.
    pub fn spawn(exe: &Path, what: &str, deadline: Option<BootTime>) -> Result<Self, String> {
        let failed = |why: &str| format!("cannot start the storage helper process: {why}");
        let (socket, theirs) = Packets::pair().map_err(|e| failed(e.desc()))?;
        let child = Command::new(exe)
            .arg0("pkgctl")
            .arg("storage")
            .arg(what)
            .arg(std::process::id().to_string())
            .arg(deadline.map_or_else(|| NO_DEADLINE.to_owned(), |at| at.0.to_string()))
            .env_clear()
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .spawn()
            .map_err(|e| failed(&e.to_string()))?;
        let pid = i32::try_from(child.id()).map_err(|e| failed(&e.to_string()))?;
        // The child has not been reaped, so its PID cannot have been reused. Dropping `child` has no effect.
        let process = Process::open(Pid::from_raw(pid)).map_err(|e| failed(e.desc()))?;
        Ok(Self { pid, process, socket })
    }

    /// Sends the helper its order.
    ///
    /// # Errors
    /// The helper has exited.
    pub fn begin(&self, order: &Order) -> Result<(), String> {
        let sent = self.socket.send(&codec::encode(order), &[], None, Wait::No);
        sent.map_err(|e| format!("cannot send a request to the storage helper process: {}", e.desc()))
    }

    /// Moves the deadline. On failure, the old one stays in force.
    pub fn arm(&self, at: BootTime) {
        let _ = self.socket.send(&deadline_bytes(at), &[], None, Wait::No);
    }

    /// Kills the helper. It dies when its current system call returns.
    pub fn kill(&self) {
        // It may have exited already.
        let _ = self.process.kill();
    }

    /// Reaps the helper if it has exited, and returns its report. A helper that sent none counts as failed.
    pub fn ended(&self) -> Option<TaskReport> {
        if !self.process.ended() {
            return None;
        }
        let how = self.process.reap();
        let packet = self.socket.receive(Wait::No).ok().flatten();
        let answer = packet.and_then(|packet| codec::decode(&packet.bytes).ok());
        Some(answer.unwrap_or_else(|| {
            let why = match how {
                Some(ProcessExit::Signal(nix::libc::SIGKILL)) => {
                    "the storage operation was killed before it finished, usually because it was cancelled or the \
                     node's lease expired"
                        .to_owned()
                }
                how => format!(
                    "the storage helper process exited without a result ({}); see the keeper's log",
                    ProcessExit::describe(how)
                ),
            };
            TaskReport { is_watched: true, ..Err(why).into() }
        }))
    }

    /// The PID, which cannot be reused until [`Child::ended`] has returned a report.
    pub fn pid(&self) -> i32 {
        self.pid
    }
}
