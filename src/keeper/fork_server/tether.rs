//! The keeper's handle to a fork server. Only starting the server blocks.

use std::os::fd::{AsFd, BorrowedFd, OwnedFd, RawFd};
use std::os::unix::process::CommandExt;
use std::path::Path;
use std::process::{Command, Stdio};

use nix::errno::Errno;
use nix::unistd::Pid;

use crate::engine::base::codec;
use crate::engine::base::time::BootTime;
use crate::host::inherited::{Descriptors, take};
use crate::host::packets::{Packets, Wait};
use crate::host::process::Process;
use crate::keeper::leash::LeashError;
use crate::keeper::leash::wire::deadline_bytes;

/// Reserves space in the command line, which cannot grow, for the process titles of the leashes.
const TITLE_PADDING: &str =
    "................................................................................................";

/// Dropping this kills the fork server and all its leashes.
#[derive(Debug)]
pub(crate) struct ForkServer {
    process: Process,
    socket: Packets,
}

/// The reply to [`ForkServer::fork`].
#[derive(Debug)]
pub(crate) struct Forked {
    /// The number from the request.
    pub number: u64,
    pub process: Result<Process, Errno>,
}

/// An event from the fork server.
#[derive(Debug)]
pub(crate) enum ForkServerEvent {
    /// A fork succeeded or failed.
    Forked(Forked),
    /// The fork server has exited, which kills all its leashes.
    Ended,
}

impl ForkServer {
    /// Starts a fork server from the pkgctl binary `exe`, blocking until the exec. It must be armed before it can fork.
    /// The calling thread must live as long as the keeper, because the server dies with that thread.
    ///
    /// # Errors
    /// [`LeashError::Spawn`] or [`LeashError::System`].
    pub fn start(exe: &Path) -> Result<Self, LeashError> {
        let system = |what| move |errno: Errno| LeashError::System { what, errno: errno as i32 };
        let (socket, theirs) = Packets::pair().map_err(system("create a socket pair for the leash launcher"))?;
        let child = Command::new(exe)
            .arg0("pkgctl")
            .arg("leash")
            .arg(std::process::id().to_string())
            .arg(TITLE_PADDING)
            .env_clear()
            .stdin(Stdio::from(OwnedFd::from(theirs)))
            .stdout(Stdio::null())
            .spawn()
            .map_err(|e| LeashError::Spawn { exe: exe.display().to_string(), why: e.to_string() })?;
        let pid = i32::try_from(child.id()).map_err(|_| system("open a pidfd for the leash launcher")(Errno::ESRCH))?;
        // The child has not been reaped, so its PID cannot have been reused. Dropping `child` has no effect.
        let process = Process::open(Pid::from_raw(pid)).map_err(system("open a pidfd for the leash launcher"))?;
        Ok(Self { process, socket })
    }

    /// The numbers of its descriptors, for [`ForkServer::resume`].
    pub fn state(&self, kept: &mut Descriptors) -> (RawFd, RawFd) {
        (kept.add(self.process.as_fd()), kept.add(self.socket.as_fd()))
    }

    /// Adopts the fork server after an in-place upgrade. Its parent, the main thread, survives the exec.
    ///
    /// # Errors
    /// A descriptor is missing.
    pub fn resume((process, socket): (RawFd, RawFd)) -> Result<Self, Errno> {
        Ok(Self { process: Process::from_fd(take(process)?), socket: Packets::from_fd(take(socket)?) })
    }

    /// Sets the deadline of all current and future leashes.
    ///
    /// # Errors
    /// The server has exited or is not reading. The old deadline stays in force.
    pub fn arm(&self, at: BootTime) -> Result<(), Errno> {
        self.socket.send(&deadline_bytes(at), &[], None, Wait::No)
    }

    /// Requests a leash with these sockets. `whose` appears in its process title. The reply is a [`Forked`].
    ///
    /// # Errors
    /// The server has exited or is not reading. Nothing was started.
    pub fn fork(&self, number: u64, whose: &str, control: &Packets, exec: &Packets) -> Result<(), Errno> {
        self.socket.send(&codec::encode(&(number, whose)), &[control.as_fd(), exec.as_fd()], None, Wait::No)
    }

    /// The next pending event. [`ForkServerEvent::Ended`] is final.
    pub(crate) fn next_answer(&self) -> Option<ForkServerEvent> {
        let packet = match self.socket.receive(Wait::No) {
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
        self.socket.as_fd()
    }
}

impl Drop for ForkServer {
    fn drop(&mut self) {
        // Fails only if it has ended already.
        let _ = self.process.kill();
        self.process.reap();
    }
}
