//! Talks to a replica's controller, and arranges for a promoted copy to be killed when its anchor exits.

use std::fs::{self, File, OpenOptions};
use std::io::{self, ErrorKind, Write};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, OwnedFd};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::fcntl::{FcntlArg, OFlag, fcntl};
use nix::poll::{PollFd, PollFlags, PollTimeout, poll};
use nix::sys::socket::{getsockopt, sockopt::PeerCredentials};
use nix::unistd::Pid;
use serde::de::DeserializeOwned;
use tokio::io::Interest;
use tokio::io::unix::AsyncFd;

use super::packets::{Packet, Packets, Wait, watched};
use super::procfs;
use crate::engine::base::codec;
use crate::resource::replica::Request;

/// A controller answers from memory, so this only ends the wait for a frozen one.
const ANSWER_WITHIN: Duration = Duration::from_secs(5);
/// fcntl(2): the signal that the owner of a descriptor receives. The libc crate does not have it.
const F_SETSIG: libc::c_int = 10;

/// Calls `open` with a short name for `socket`, whose path may be too long for a socket address.
pub(crate) fn by_short_name<T>(socket: &Path, open: impl FnOnce(&Path) -> Result<T, Errno>) -> io::Result<T> {
    let (directory, name) = socket.parent().zip(socket.file_name()).ok_or(ErrorKind::InvalidInput)?;
    let directory = File::open(directory)?;
    Ok(open(&PathBuf::from(format!("/proc/self/fd/{}", directory.as_raw_fd())).join(name))?)
}

/// Why a controller has given up its service. It is a file beside the socket, because the agent may look only after the exit.
pub(crate) struct FailureRecord(PathBuf);

impl FailureRecord {
    pub(crate) fn beside(socket: &Path) -> Self {
        Self(socket.with_extension("failure"))
    }

    pub(crate) fn write(&self, why: &str) -> io::Result<()> {
        let mut file = OpenOptions::new().write(true).create(true).truncate(true).mode(0o600).open(&self.0)?;
        file.write_all(&codec::encode(&why))
    }

    /// None unless a complete record exists.
    pub(crate) fn read(&self) -> Option<String> {
        codec::decode(&fs::read(&self.0).ok()?).ok()
    }

    pub(crate) fn remove(&self) {
        let _ = fs::remove_file(&self.0);
    }
}

/// The next message; none at the end of the connection.
pub(crate) async fn receive(socket: &AsyncFd<Packets>) -> io::Result<Option<Packet>> {
    socket.async_io(Interest::READABLE, |socket| Ok(socket.receive(Wait::No)?)).await
}

/// Sends a request to the controller with process ID `pid`. If the reply carries an anchor's pipe, arranges for the
/// controller's leash to be killed when that pipe closes.
pub(crate) async fn exchange<T: DeserializeOwned>(socket: &Path, pid: i32, request: &Request) -> io::Result<T> {
    let connection = by_short_name(socket, Packets::connect)?;
    if getsockopt(&connection, PeerCredentials)?.pid() != pid {
        return Err(io::Error::other("another process is listening on the replica's control socket"));
    }
    connection.send(&codec::encode(request), &[], None, Wait::No)?;
    let connection = watched(connection)?;
    let within = match request {
        Request::Reload(limit) => ANSWER_WITHIN + limit.duration(),
        Request::Limit { timeout, check } => ANSWER_WITHIN + timeout.duration() + check.timeout.duration(),
        Request::Exchange { .. } | Request::Bind { .. } | Request::Demote | Request::Describe(_) => ANSWER_WITHIN,
    };
    let answer = tokio::time::timeout(within, receive(&connection)).await??.ok_or(ErrorKind::UnexpectedEof)?;
    if let Some(pipe) = answer.fds.first() {
        tie_leash(pipe, Pid::from_raw(pid))?;
    }
    codec::decode(&answer.bytes).map_err(io::Error::other)
}

/// The controller cannot do this itself: its leash is outside its PID namespace, whose init ignores such a signal.
fn tie_leash(pipe: &OwnedFd, controller: Pid) -> io::Result<()> {
    let parent = |pid: Pid| procfs::stat(pid).map(|stat| stat.parent);
    let is_leash = |pid: &Pid| procfs::arguments(*pid).get(1).is_some_and(|word| word == "leash");
    let leash = parent(controller).filter(is_leash).and_then(parent).filter(is_leash);
    kill_on_close(
        pipe.as_fd(),
        leash.ok_or_else(|| io::Error::other("cannot find the replica's supervisor process (leash)"))?.as_raw(),
    )
}

/// Has the kernel kill `owner`, a process or a negated process group, when the pipe's last writer is gone.
pub(crate) fn kill_on_close(pipe: BorrowedFd<'_>, owner: i32) -> io::Result<()> {
    let flags = libc::O_ASYNC | libc::O_NONBLOCK;
    for (what, value) in [(F_SETSIG, libc::SIGKILL), (libc::F_SETOWN, owner), (libc::F_SETFL, flags)] {
        // SAFETY: sets a property of a descriptor that is open, and takes no pointer.
        Errno::result(unsafe { libc::fcntl(pipe.as_raw_fd(), what, value) })?;
    }
    Ok(())
}

/// Whether [`kill_on_close`] is in force. A pipe that was closed beforehand signals no process.
pub(crate) fn is_tied(pipe: BorrowedFd<'_>) -> bool {
    let is_armed =
        fcntl(pipe, FcntlArg::F_GETFL).is_ok_and(|flags| OFlag::from_bits_retain(flags).contains(OFlag::O_ASYNC));
    is_armed && poll(&mut [PollFd::new(pipe, PollFlags::POLLIN)], PollTimeout::ZERO) == Ok(0)
}
