//! The keeper's end of a fork server: start, arm, fork, answers. Nothing here waits but the start.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::errno::Errno;
use nix::unistd::Pid;

use crate::engine::codec;
use crate::engine::time::BootTime;
use crate::host::inherited::{Descriptors, take};
use crate::host::packets::{Packets, Wait};
use crate::host::process::Process;
use crate::keeper::leash::LeashError;
use crate::keeper::leash::wire::deadline_bytes;

/// The command line's length is fixed at its start, and leashes show on it whose they are.
const ROOM: &str = "................................................................................................";

/// A fork server. Dropping it ends it, and every leash under it.
#[derive(Debug)]
pub struct ForkServer {
    process: Process,
    line: Packets,
}

/// What came of a leash that was asked for.
#[derive(Debug)]
pub struct Forked {
    /// The number that the keeper gave it.
    pub number: u64,
    /// Its process.
    pub process: Result<Process, Errno>,
}

/// What a fork server has to tell.
#[derive(Debug)]
pub enum ForkServerEvent {
    /// A leash has begun, or has not.
    Forked(Forked),
    /// It has ended, and every leash under it with it.
    Ended,
}

impl ForkServer {
    /// Starts one; it forks nothing before it is armed. `exe` is this program. This waits until the program is loaded. To be
    /// called from a thread that lives as long as the keeper: the process dies with the thread that started it.
    ///
    /// # Errors
    /// [`LeashError::Spawn`] or [`LeashError::System`].
    pub fn start(exe: &Path) -> Result<Self, LeashError> {
        let system = |what| move |errno: Errno| LeashError::System { what, errno: errno as i32 };
        let (line, theirs) = Packets::pair().map_err(system("create a socket pair for the leash launcher"))?;
        let child = Command::new(exe)
            .arg0("pkgctl")
            .arg("leash")
            .arg(std::process::id().to_string())
            .arg(ROOM)
            .env_clear()
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .spawn()
            .map_err(|e| LeashError::Spawn { exe: exe.display().to_string(), why: e.to_string() })?;
        let pid = i32::try_from(child.id()).map_err(|_| system("open a pidfd for the leash launcher")(Errno::ESRCH))?;
        // The child has not been waited for, so that the number is its own; std's handle does nothing when dropped.
        let process = Process::open(Pid::from_raw(pid)).map_err(system("open a pidfd for the leash launcher"))?;
        Ok(Self { process, line })
    }

    /// The numbers of its descriptors, for [`ForkServer::resume`].
    pub fn state(&self, kept: &mut Descriptors) -> (RawFd, RawFd) {
        (kept.add(self.process.as_fd()), kept.add(self.line.as_fd()))
    }

    /// Goes on with the one of the program before, whose first thread this process's first thread has become.
    ///
    /// # Errors
    /// A descriptor is not there.
    pub fn resume((process, line): (RawFd, RawFd)) -> Result<Self, Errno> {
        Ok(Self { process: Process::from_fd(take(process)?), line: Packets::from_fd(take(line)?) })
    }

    /// Moves the deadline of every leash: of those that there are, and of those to come.
    ///
    /// # Errors
    /// It has ended, or does not read; the deadline stands as it was.
    pub fn arm(&self, at: BootTime) -> Result<(), Errno> {
        self.line.send(&deadline_bytes(at), &[], None, Wait::No)
    }

    /// Asks for a leash over these ends of its sockets; `whose` it is shows among the processes. [`Forked`] is the answer.
    ///
    /// # Errors
    /// It has ended, or does not read; nothing was started.
    pub fn fork(&self, number: u64, whose: &str, control: &Packets, exec: &Packets) -> Result<(), Errno> {
        self.line.send(&codec::encode(&(number, whose)), &[control.as_fd(), exec.as_fd()], None, Wait::No)
    }

    /// The next answer, if one waits. After [`ForkServerEvent::Ended`] there is nothing more.
    pub fn next_answer(&self) -> Option<ForkServerEvent> {
        let packet = match self.line.receive(Wait::No) {
            Ok(Some(packet)) => packet,
            Err(Errno::EAGAIN) => return None,
            Ok(None) | Err(_) => return Some(ForkServerEvent::Ended),
        };
        let Ok((number, errno)) = codec::decode::<(u64, i32)>(&packet.bytes) else {
            return Some(ForkServerEvent::Ended);
        };
        let process = packet.fds.into_iter().next().map(Process::from_fd).ok_or(Errno::from_raw(errno));
        Some(ForkServerEvent::Forked(Forked { number, process }))
    }
}

impl AsFd for ForkServer {
    /// Readable when there is an answer.
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.line.as_fd()
    }
}

impl Drop for ForkServer {
    fn drop(&mut self) {
        // Fails only if it has ended already.
        let _ = self.process.kill();
        self.process.reap();
    }
}
