//! A synchronous netlink socket: requests, dumps, subscriptions, and raw exchanges for batches.

use std::io;
use std::os::fd::{AsFd, BorrowedFd};

use netlink_packet_core::{NLM_F_ACK, NLM_F_DUMP, NLM_F_DUMP_INTR, NLM_F_REQUEST, NetlinkBuffer, NetlinkHeader};
use netlink_sys::{Socket as RawSocket, SocketAddr};
use nix::errno::Errno;
use nix::sys::socket::{getsockopt, setsockopt, sockopt};

use super::NetlinkError;
use super::wire::{Reply, Request};

/// Enough for any datagram: the kernel's dumps stay under 32 KiB.
const RECEIVE_BYTES: usize = 64 << 10;
/// The requested send and receive buffer sizes, which are limits and not allocations. A transaction must fit the send
/// buffer; its replies and unread events must fit the receive buffer. Overflows are always reported. Without
/// CAP_NET_ADMIN on the host (in a user namespace), net.core.wmem_max and rmem_max cap the sizes.
const BUFFER_BYTES: usize = 4 << 20;
/// The part of the send buffer that the kernel reserves.
const SEND_OVERHEAD_BYTES: usize = 32;
/// Attempts at a dump that concurrent changes keep interrupting.
const DUMP_ATTEMPTS_MAX: u32 = 8;

const NLMSG_NOOP: u16 = 1;
const NLMSG_ERROR: u16 = 2;
const NLMSG_DONE: u16 = 3;

/// The kernel's netlink protocols in use.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Protocol {
    /// Links and addresses.
    Route,
    /// nftables.
    Netfilter,
    /// Sockets.
    SockDiag,
}

impl Protocol {
    fn number(self) -> i32 {
        match self {
            Protocol::Route => libc::NETLINK_ROUTE,
            Protocol::Netfilter => libc::NETLINK_NETFILTER,
            Protocol::SockDiag => libc::NETLINK_SOCK_DIAG,
        }
    }

    fn word(self) -> &'static str {
        match self {
            Protocol::Route => "links and addresses",
            Protocol::Netfilter => "nftables",
            Protocol::SockDiag => "sockets",
        }
    }
}

/// A received netlink message with an unparsed payload.
#[derive(Clone, Copy, Debug)]
pub struct KernelMessage<'a> {
    /// Netlink message type.
    pub kind: u16,
    pub flags: u16,
    pub seq: u32,
    /// The port ID of the socket that caused the message, or zero for the kernel.
    pub port: u32,
    pub payload: &'a [u8],
}

impl KernelMessage<'_> {
    /// `Some(None)` for an acknowledgement, `Some(Some(errno))` for an error, and `None` for any other message.
    pub fn acknowledgement(&self) -> Option<Option<Errno>> {
        if self.kind != NLMSG_ERROR {
            return None;
        }
        let code = self.payload.first_chunk().map_or(libc::EBADMSG, |code| i32::from_ne_bytes(*code).saturating_neg());
        Some((code != 0).then(|| Errno::from_raw(code)))
    }

    /// Parses the payload, if possible.
    pub fn value<I: Reply>(&self) -> Option<I> {
        I::parse(self.kind, self.payload)
    }
}

/// An open netlink socket in the network namespace of the thread that opened it.
pub struct Socket {
    raw: RawSocket,
    port: u32,
    seq: u32,
    buffer: Vec<u8>,
}

impl std::fmt::Debug for Socket {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("netlink::Socket").field("port", &self.port).field("seq", &self.seq).finish_non_exhaustive()
    }
}

impl AsFd for Socket {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.raw.as_fd()
    }
}

impl Socket {
    /// Opens a socket in this thread's network namespace.
    ///
    /// # Errors
    /// When the kernel lacks the protocol or refuses the socket.
    pub fn open(protocol: Protocol) -> Result<Self, NetlinkError> {
        let fail = |e: io::Error| NetlinkError::Open { what: protocol.word(), errno: errno(&e) };
        let raw = RawSocket::new(protocol.number()).map_err(fail)?;
        let port = raw.bind_auto().map_err(fail)?.port_number();
        raw.set_nonblocking(true).map_err(fail)?;
        // Errors then carry only the refused message's header, not a copy of it.
        raw.set_cap_ack(true).map_err(fail)?;
        enlarge(&raw);
        Ok(Self { raw, port, seq: 0, buffer: vec![0; RECEIVE_BYTES] })
    }

    /// Opens a socket that subscribes to multicast groups. Wait for it in `poll`, then call [`Socket::next_datagram`].
    ///
    /// # Errors
    /// As [`Socket::open`].
    pub fn subscribe(protocol: Protocol, groups: &[u32]) -> Result<Self, NetlinkError> {
        let socket = Self::open(protocol)?;
        for group in groups {
            socket.join(*group)?;
        }
        Ok(socket)
    }

    /// Joins a multicast group.
    pub fn join(&self, group: u32) -> Result<(), NetlinkError> {
        let fail = |e: io::Error| NetlinkError::Open { what: "events", errno: errno(&e) };
        self.raw.add_membership(group).map_err(fail)
    }

    /// Asks the kernel to filter dumps by the request's fields (Linux 4.20 and later).
    pub(crate) fn filter_dumps(&self) {
        let _ = self.raw.set_netlink_strict_chk(true);
    }

    /// The port the kernel gave this socket; events caused by its requests carry it.
    pub fn port(&self) -> u32 {
        self.port
    }

    /// The maximum number of bytes in one send.
    pub(crate) fn longest_message(&self) -> usize {
        getsockopt(&self.raw, sockopt::SndBuf).unwrap_or_default().saturating_sub(SEND_OVERHEAD_BYTES)
    }

    /// Reserves `count` sequence numbers and returns the first.
    pub(crate) fn take_seqs(&mut self, count: u32) -> u32 {
        let first = self.seq.wrapping_add(1);
        self.seq = self.seq.wrapping_add(count);
        first
    }

    /// Sends encoded netlink messages.
    ///
    /// # Errors
    /// The send failed, and nothing was changed.
    pub fn send(&mut self, what: &str, bytes: &[u8]) -> Result<(), NetlinkError> {
        self.raw.send_to(bytes, &SocketAddr::new(0, 0), 0).map_err(|e| transport(what, "send", &e))?;
        Ok(())
    }

    /// Calls `each` for every message of the next queued datagram. Returns false if the queue is empty.
    ///
    /// # Errors
    /// ENOBUFS when a subscription overflowed: events were lost.
    pub fn next_datagram(
        &mut self,
        what: &str,
        each: impl FnMut(KernelMessage<'_>) -> Result<(), NetlinkError>,
    ) -> Result<bool, NetlinkError> {
        match self.raw.recv(&mut self.buffer, libc::MSG_DONTWAIT) {
            Ok(length) => messages(&self.buffer[..length], what, each)?,
            Err(e) if e.kind() == io::ErrorKind::WouldBlock => return Ok(false),
            Err(e) => return Err(transport(what, "receive", &e)),
        }
        Ok(true)
    }

    /// Requests a change and reads the acknowledgement.
    ///
    /// # Errors
    /// [`NetlinkError::Refused`] with the kernel's errno, in which case nothing changed.
    pub fn request<I: Request>(&mut self, what: &str, message: I, flags: u16) -> Result<(), NetlinkError> {
        let seq = self.submit(what, message, NLM_F_REQUEST | NLM_F_ACK | flags)?;
        let mut answer = None;
        while answer.is_none() {
            let more = self.next_datagram(what, |message| {
                if message.seq == seq && answer.is_none() {
                    answer = message.acknowledgement();
                }
                Ok(())
            })?;
            if !more {
                return Err(NetlinkError::Malformed { what: what.into(), why: "the kernel did not answer".into() });
            }
        }
        match answer.flatten() {
            None => Ok(()),
            Some(errno) => Err(NetlinkError::Refused { what: what.into(), errno }),
        }
    }

    /// Requests one object. Returns `None` if the reply cannot be parsed.
    pub(super) fn get<I: Request + Reply>(&mut self, what: &str, message: I) -> Result<Option<I>, NetlinkError> {
        let seq = self.submit(what, message, NLM_F_REQUEST | NLM_F_ACK)?;
        let found = self.collect(what, seq, |message| message.value().into_iter().collect())?;
        Ok(found.and_then(|mut found| found.pop()))
    }

    /// Runs a dump request, skipping messages that cannot be parsed.
    ///
    /// # Errors
    /// When the kernel refuses, or changes keep interrupting the listing.
    pub fn dump<I: Request + Reply + Clone>(&mut self, what: &str, message: &I) -> Result<Vec<I>, NetlinkError> {
        self.dump_as(what, message, |message| message.value().into_iter().collect())
    }

    /// Like [`Socket::dump`], with a parser that returns any number of items per message.
    ///
    /// # Errors
    /// As [`Socket::dump`].
    pub(crate) fn dump_as<I: Request + Clone, T>(
        &mut self,
        what: &str,
        message: &I,
        read: impl Fn(&KernelMessage<'_>) -> Vec<T>,
    ) -> Result<Vec<T>, NetlinkError> {
        for _ in 0..DUMP_ATTEMPTS_MAX {
            let seq = self.submit(what, message.clone(), NLM_F_REQUEST | NLM_F_DUMP)?;
            if let Some(found) = self.collect(what, seq, &read)? {
                return Ok(found);
            }
        }
        Err(NetlinkError::Malformed {
            what: what.into(),
            why: "concurrent changes kept interrupting the listing".into(),
        })
    }

    /// None when the dump was interrupted by a change.
    fn collect<T>(
        &mut self,
        what: &str,
        seq: u32,
        read: impl Fn(&KernelMessage<'_>) -> Vec<T>,
    ) -> Result<Option<Vec<T>>, NetlinkError> {
        let mut found = Vec::new();
        let mut done = false;
        let mut interrupted = false;
        while !done {
            let more = self.next_datagram(what, |message| {
                if message.seq != seq {
                    return Ok(());
                }
                interrupted |= message.flags & NLM_F_DUMP_INTR != 0;
                if let Some(answer) = message.acknowledgement() {
                    done = true;
                    return match answer {
                        None => Ok(()),
                        Some(errno) => Err(NetlinkError::Refused { what: what.into(), errno }),
                    };
                }
                match message.kind {
                    NLMSG_DONE => done = true,
                    NLMSG_NOOP => {}
                    _ => found.extend(read(&message)),
                }
                Ok(())
            })?;
            if !more && !done {
                return Err(NetlinkError::Malformed { what: what.into(), why: "the listing is incomplete".into() });
            }
        }
        Ok((!interrupted).then_some(found))
    }

    fn submit<I: Request>(&mut self, what: &str, message: I, flags: u16) -> Result<u32, NetlinkError> {
        let seq = self.take_seqs(1);
        let bytes = message
            .encode(flags, seq)
            .map_err(|e| NetlinkError::Malformed { what: what.into(), why: e.to_string() })?;
        self.send(what, &bytes)?;
        Ok(seq)
    }
}

/// Enlarges the socket's buffers as far as permitted. Smaller buffers also work.
fn enlarge(raw: &RawSocket) {
    if setsockopt(raw, sockopt::SndBufForce, &BUFFER_BYTES).is_err() {
        let _ = setsockopt(raw, sockopt::SndBuf, &BUFFER_BYTES);
    }
    if setsockopt(raw, sockopt::RcvBufForce, &BUFFER_BYTES).is_err() {
        let _ = setsockopt(raw, sockopt::RcvBuf, &BUFFER_BYTES);
    }
}

/// Calls `each` for every message of a datagram.
///
/// # Errors
/// A message is truncated, or `each` fails.
pub fn messages(
    mut rest: &[u8],
    what: &str,
    mut each: impl FnMut(KernelMessage<'_>) -> Result<(), NetlinkError>,
) -> Result<(), NetlinkError> {
    while !rest.is_empty() {
        let packet =
            NetlinkBuffer::new(rest).map_err(|e| NetlinkError::Malformed { what: what.into(), why: e.to_string() })?;
        let length = packet.length() as usize;
        each(KernelMessage {
            kind: packet.message_type(),
            flags: packet.flags(),
            seq: packet.sequence_number(),
            port: packet.port_number(),
            payload: &rest[NetlinkHeader::LEN..length],
        })?;
        rest = rest.get(length.next_multiple_of(4)..).unwrap_or_default();
    }
    Ok(())
}

fn errno(e: &io::Error) -> Errno {
    Errno::from_raw(e.raw_os_error().unwrap_or(libc::EIO))
}

fn transport(what: &str, act: &'static str, e: &io::Error) -> NetlinkError {
    NetlinkError::Transport { what: what.into(), act, errno: errno(e) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_message_of_a_datagram_is_seen_and_a_torn_one_is_an_error() {
        let mut bytes = Vec::new();
        for (kind, payload) in [(16_u16, &[1_u8, 2, 3][..]), (17, &[][..])] {
            bytes.extend((16 + u32::try_from(payload.len()).unwrap()).to_ne_bytes());
            bytes.extend(kind.to_ne_bytes());
            bytes.extend(0_u16.to_ne_bytes());
            bytes.extend(7_u32.to_ne_bytes());
            bytes.extend(9_u32.to_ne_bytes());
            bytes.extend(payload);
            bytes.resize(bytes.len().next_multiple_of(4), 0);
        }
        let mut seen = Vec::new();
        messages(&bytes, "test", |m| {
            seen.push((m.kind, m.seq, m.port, m.payload.to_vec()));
            Ok(())
        })
        .unwrap();
        assert_eq!(seen, [(16, 7, 9, vec![1, 2, 3]), (17, 7, 9, vec![])]);
        assert!(messages(&bytes[..bytes.len() - 3], "test", |_| Ok(())).is_err());
    }

    #[test]
    fn acknowledgements_errors_and_other_messages_are_distinguished() {
        let of = |kind, code: i32| {
            let mut payload = code.to_ne_bytes().to_vec();
            payload.resize(20, 0);
            KernelMessage { kind, flags: 0, seq: 1, port: 1, payload: &payload }.acknowledgement()
        };
        assert_eq!(of(NLMSG_ERROR, 0), Some(None));
        assert_eq!(of(NLMSG_ERROR, -libc::ENOENT), Some(Some(Errno::ENOENT)));
        assert_eq!(of(16, 0), None);
    }
}
