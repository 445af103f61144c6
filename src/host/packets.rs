//! Local sockets that keep message boundaries and carry descriptors and process ids, for the keeper and its leashes.

use std::cell::RefCell;
use std::io::{IoSlice, IoSliceMut};
use std::os::fd::{AsFd, AsRawFd, BorrowedFd, FromRawFd, OwnedFd, RawFd};
use std::path::Path;

use nix::cmsg_space;
use nix::errno::Errno;
use nix::libc;
use nix::sys::socket::sockopt::PassCred;
use nix::sys::socket::{
    AddressFamily, Backlog, ControlMessage, ControlMessageOwned, MsgFlags, SockFlag, SockType, UnixAddr,
    UnixCredentials, accept4, bind, connect, listen, recvmsg, sendmsg, setsockopt, socket, socketpair,
};
use nix::unistd::{Pid, getegid, geteuid};
use tokio::io::unix::AsyncFd;

/// Largest message, in bytes; the kernel's default buffer holds one.
pub const PACKET_MAX_BYTES: usize = 128 << 10;
/// Most descriptors in one message.
pub(crate) const FDS_MAX: usize = 3;

/// A type that can safely be registered with tokio.
///
/// # Safety
/// The value must own its descriptor, which must stay open and unchanged until the value is dropped.
pub unsafe trait OwnsDescriptor: AsRawFd {}

// SAFETY: both are an `OwnedFd` that is never replaced.
unsafe impl OwnsDescriptor for Packets {}
unsafe impl OwnsDescriptor for PacketListener {}

/// Registers a socket with tokio. Requires a runtime.
pub fn watched<T: OwnsDescriptor>(it: T) -> std::io::Result<AsyncFd<T>> {
    // SAFETY: guaranteed by `OwnsDescriptor`.
    unsafe { AsyncFd::register(it) }.map_err(std::io::Error::from)
}

thread_local! {
    static BUFFER: RefCell<Vec<u8>> = const { RefCell::new(Vec::new()) };
}

/// One end of a SOCK_SEQPACKET connection. Each call specifies whether it may block.
#[derive(Debug)]
pub struct Packets(OwnedFd);

/// A listening socket that is bound to a path.
#[derive(Debug)]
pub(crate) struct PacketListener(OwnedFd);

impl PacketListener {
    /// Binds a non-blocking listener to `path`, which must not exist. The directory's permissions control access.
    pub fn bind(path: &Path) -> Result<Self, Errno> {
        let listener = unconnected(SockFlag::SOCK_NONBLOCK)?;
        bind(listener.as_raw_fd(), &UnixAddr::new(path)?)?;
        listen(&listener, Backlog::MAXCONN)?;
        Ok(Self(listener))
    }

    /// Accepts a pending connection.
    ///
    /// # Errors
    /// EAGAIN if there is none.
    pub fn accept(&self) -> Result<Packets, Errno> {
        accept4(&self.0, SockFlag::SOCK_CLOEXEC).map(Packets)
    }
}

impl AsRawFd for PacketListener {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

fn unconnected(more: SockFlag) -> Result<OwnedFd, Errno> {
    socket(AddressFamily::Unix, SockType::SeqPacket, SockFlag::SOCK_CLOEXEC | more, None)
}

/// A message as received.
#[derive(Debug)]
pub struct Packet {
    pub bytes: Vec<u8>,
    pub fds: Vec<OwnedFd>,
    /// The sender's PID, or the PID that the sender attached, translated into this PID namespace. Set only after
    /// [`Packets::name_senders`].
    pub pid: Option<Pid>,
}

/// Whether a call may block.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Wait {
    Forever,
    /// Fail with EAGAIN instead of blocking.
    No,
}

impl Wait {
    fn flags(self) -> MsgFlags {
        match self {
            Wait::Forever => MsgFlags::empty(),
            Wait::No => MsgFlags::MSG_DONTWAIT,
        }
    }
}

impl Packets {
    /// A connected pair with close-on-exec set.
    pub fn pair() -> Result<(Self, Self), Errno> {
        let (a, b) = socketpair(AddressFamily::Unix, SockType::SeqPacket, None, SockFlag::SOCK_CLOEXEC)?;
        Ok((Self(a), Self(b)))
    }

    pub fn connect(path: &Path) -> Result<Self, Errno> {
        let fd = unconnected(SockFlag::empty())?;
        connect(fd.as_raw_fd(), &UnixAddr::new(path)?)?;
        Ok(Self(fd))
    }

    /// Takes over a descriptor.
    pub(crate) fn from_fd(fd: OwnedFd) -> Self {
        Self(fd)
    }

    /// Makes the kernel report the sender's PID with each message received on this end (SO_PASSCRED).
    pub(crate) fn name_senders(&self) -> Result<(), Errno> {
        setsockopt(&self.0, PassCred, &true)
    }

    /// Sends one message with descriptors. `pid` replaces the sender's PID, which requires root in the sender's PID
    /// namespace.
    ///
    /// # Errors
    /// EAGAIN if a non-blocking call would block, EPIPE if the peer has closed, or EMSGSIZE if the message is too
    /// large.
    pub fn send(&self, bytes: &[u8], fds: &[BorrowedFd<'_>], pid: Option<Pid>, wait: Wait) -> Result<(), Errno> {
        let raw: Vec<RawFd> = fds.iter().map(|fd| fd.as_raw_fd()).collect();
        let who = pid.map(|pid| {
            let uid = geteuid().as_raw();
            let gid = getegid().as_raw();
            UnixCredentials::from(libc::ucred { pid: pid.as_raw(), uid, gid })
        });
        let mut extra = Vec::with_capacity(2);
        if !raw.is_empty() {
            extra.push(ControlMessage::ScmRights(&raw));
        }
        if let Some(who) = &who {
            extra.push(ControlMessage::ScmCredentials(who));
        }
        let flags = wait.flags() | MsgFlags::MSG_NOSIGNAL;
        loop {
            match sendmsg::<()>(self.0.as_raw_fd(), &[IoSlice::new(bytes)], &extra, flags, None) {
                Err(Errno::EINTR) => continue,
                Err(errno) => return Err(errno),
                Ok(_) => return Ok(()),
            }
        }
    }

    /// Receives one message; none when the other end is closed and everything has been read.
    ///
    /// # Errors
    /// EAGAIN if a non-blocking call finds no message, or EMSGSIZE if the message was truncated.
    pub fn receive(&self, wait: Wait) -> Result<Option<Packet>, Errno> {
        // One buffer per thread: zeroing this much memory would dominate the cost of the call.
        BUFFER.with_borrow_mut(|buffer| {
            buffer.resize(PACKET_MAX_BYTES, 0);
            self.receive_into(buffer, wait)
        })
    }

    fn receive_into(&self, buffer: &mut [u8], wait: Wait) -> Result<Option<Packet>, Errno> {
        let mut space = cmsg_space!([RawFd; FDS_MAX], UnixCredentials);
        let flags = wait.flags() | MsgFlags::MSG_CMSG_CLOEXEC;
        let mut into = [IoSliceMut::new(buffer)];
        let got = loop {
            match recvmsg::<()>(self.0.as_raw_fd(), &mut into, Some(&mut space), flags) {
                // ECONNRESET means that the peer closed with unread data. It is reported once, before the peer's
                // remaining messages.
                Err(Errno::EINTR | Errno::ECONNRESET) => continue,
                other => break other?,
            }
        };
        let mut fds = Vec::new();
        let mut pid = None;
        for message in got.cmsgs()? {
            match message {
                // SAFETY: the kernel has just made these descriptors for us.
                ControlMessageOwned::ScmRights(raw) => {
                    fds.extend(raw.into_iter().map(|fd| unsafe { OwnedFd::from_raw_fd(fd) }));
                }
                ControlMessageOwned::ScmCredentials(who) => pid = Some(Pid::from_raw(who.pid())),
                _ => {}
            }
        }
        if got.flags.intersects(MsgFlags::MSG_TRUNC | MsgFlags::MSG_CTRUNC) {
            return Err(Errno::EMSGSIZE);
        }
        let length = got.bytes;
        if length == 0 {
            return Ok(None);
        }
        Ok(Some(Packet { bytes: buffer[..length].to_vec(), fds, pid }))
    }
}

impl AsFd for Packets {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.0.as_fd()
    }
}

impl AsRawFd for Packets {
    fn as_raw_fd(&self) -> RawFd {
        self.0.as_raw_fd()
    }
}

impl From<Packets> for OwnedFd {
    fn from(packets: Packets) -> OwnedFd {
        packets.0
    }
}

#[cfg(test)]
mod tests {
    use std::fs::File;
    use std::io::Read;

    use super::*;

    #[test]
    fn boundaries_descriptors_and_process_ids_come_through() {
        let (ours, theirs) = Packets::pair().unwrap();
        theirs.name_senders().unwrap();
        let file = File::open("/proc/self/stat").unwrap();
        ours.send(b"one", &[file.as_fd()], Some(nix::unistd::getpid()), Wait::No).unwrap();
        ours.send(b"two", &[], None, Wait::No).unwrap();
        let one = theirs.receive(Wait::No).unwrap().unwrap();
        assert_eq!((one.bytes.as_slice(), one.pid), (b"one".as_slice(), Some(nix::unistd::getpid())));
        let mut text = String::new();
        File::from(one.fds.into_iter().next().unwrap()).read_to_string(&mut text).unwrap();
        assert!(text.starts_with(&std::process::id().to_string()));
        assert_eq!(theirs.receive(Wait::No).unwrap().unwrap().bytes, b"two");
        assert_eq!(theirs.receive(Wait::No).unwrap_err(), Errno::EAGAIN);
    }

    #[test]
    fn messages_arrive_after_the_peer_closes_with_unread_input() {
        let (ours, theirs) = Packets::pair().unwrap();
        ours.send(b"a later deadline", &[], None, Wait::No).unwrap();
        theirs.send(b"done", &[], None, Wait::No).unwrap();
        drop(theirs);
        assert_eq!(ours.receive(Wait::No).unwrap().unwrap().bytes, b"done");
        assert!(ours.receive(Wait::No).unwrap().is_none());
    }

    #[test]
    fn a_closed_peer_gives_eof_on_receive_and_epipe_on_send() {
        let (ours, theirs) = Packets::pair().unwrap();
        ours.send(b"last", &[], None, Wait::No).unwrap();
        drop(ours);
        assert_eq!(theirs.receive(Wait::No).unwrap().unwrap().bytes, b"last");
        // A process that another test has forked has a copy of the closed end until its exec.
        assert!(theirs.receive(Wait::Forever).unwrap().is_none());
        assert_eq!(theirs.send(b"x", &[], None, Wait::No), Err(Errno::EPIPE));
    }

    #[test]
    fn the_largest_message_fits_the_kernels_buffer() {
        let (ours, theirs) = Packets::pair().unwrap();
        ours.send(&vec![7; PACKET_MAX_BYTES], &[], None, Wait::No).unwrap();
        assert_eq!(theirs.receive(Wait::No).unwrap().unwrap().bytes.len(), PACKET_MAX_BYTES);
    }
}
