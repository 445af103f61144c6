//! Commits batches of nftables changes and reports every refusal. A batch is one atomic transaction unless it is too
//! large.

use std::collections::BTreeMap;

use itertools::Itertools;
use netlink_packet_core::{NLM_F_ACK, NLM_F_REQUEST};
use netlink_packet_netfilter::nftables::{NfTablesMessage, TableAttribute};
use netlink_packet_netfilter::none::ControlMessage;
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterMessageInner, NetfilterProtoFamily};
use nix::errno::Errno;

use super::Shape;
use super::family::{self, Kernel};
use crate::host::netlink::NetlinkError;
use crate::host::netlink::socket::{KernelMessage, Protocol, Socket};
use crate::host::netlink::wire::Request as _;

/// The subsystem ID in a batch's begin and end messages.
const NFTABLES_SUBSYSTEM: u16 = 10;
/// Larger batches are split at a seam. The kernel refuses transactions that exceed the socket's send buffer, 212,992
/// bytes by default. This size holds about 1,300 addresses and takes the kernel about 30 ms, which can delay a renewal
/// of the lease element.
const TRANSACTION_BYTES: usize = 128 << 10;
/// The positions of the flags and sequence number in a netlink header.
const FLAGS: std::ops::Range<usize> = 6..8;
const SEQ: std::ops::Range<usize> = 8..12;

/// Changes to be made together.
#[derive(Clone, Debug, Default)]
pub struct Batch {
    steps: Vec<Step>,
    /// Indexes into `steps` at which the batch may be split.
    seams: Vec<usize>,
    /// Split only where the socket cannot take more.
    pub(super) avoids_splitting: bool,
}

#[derive(Clone, Debug)]
struct Step {
    what: &'static str,
    /// Send the step for any family that the kernel supports, even one that this version's guard does not use.
    for_all: bool,
    flags: u16,
    message: NetfilterMessage,
}

impl Batch {
    /// Adds a change; `what` names it in errors.
    pub fn push(&mut self, what: &'static str, family: NetfilterProtoFamily, flags: u16, message: NfTablesMessage) {
        let message = NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), message);
        self.steps.push(Step { what, for_all: false, flags, message });
    }

    /// Like [`Batch::push`], for a table that may belong to another version of pkgctl.
    pub(crate) fn push_for_all(
        &mut self,
        what: &'static str,
        family: NetfilterProtoFamily,
        flags: u16,
        message: NfTablesMessage,
    ) {
        self.push(what, family, flags, message);
        if let Some(step) = self.steps.last_mut() {
            step.for_all = true;
        }
    }

    /// Marks a point at which an oversized batch may be split into transactions.
    pub(crate) fn seam(&mut self) {
        self.seams.push(self.steps.len());
    }

    /// Encodes the steps that apply to this kernel, split at the seams.
    fn parts(&self, kernel: Kernel) -> Vec<Vec<Encoded>> {
        let mut from = 0;
        let ends = self.seams.iter().copied().chain([self.steps.len()]);
        let parts = ends.map(|to| {
            let steps = &self.steps[from.min(to)..to];
            from = to;
            let wanted = |step: &&Step| {
                let family = step.message.header.family;
                if step.for_all { kernel.supports(family) } else { kernel.guards(family) }
            };
            steps.iter().filter(wanted).map(Encoded::of).collect()
        });
        parts.filter(|part: &Vec<Encoded>| !part.is_empty()).collect()
    }

    pub fn is_empty(&self) -> bool {
        self.steps.is_empty()
    }
}

/// An encoded change whose sequence number is not set yet.
struct Encoded {
    what: &'static str,
    bytes: Vec<u8>,
}

impl Encoded {
    fn of(step: &Step) -> Self {
        let Ok(bytes) = step.message.clone().encode(NLM_F_REQUEST | step.flags, 0);
        Self { what: step.what, bytes }
    }
}

/// Why a batch failed. If it was split, the transactions before the failed one remain in effect.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BatchError {
    /// The kernel refused some of its changes; nothing changed.
    #[error("the kernel refused to {}", list(.0))]
    Refused(Vec<(&'static str, Errno)>),
    /// The kernel refused the transaction as a whole; nothing changed.
    #[error("the kernel refused an nftables transaction: {0}")]
    RefusedWhole(Errno),
    /// It is not known whether the transaction took effect.
    #[error("the outcome of an nftables transaction is unknown: {0}")]
    Unknown(NetlinkError),
}

impl BatchError {
    /// Whether every refusal is ENOENT: the object or its table does not exist.
    pub fn is_absent(&self) -> bool {
        match self {
            BatchError::Refused(all) => all.iter().all(|(_, errno)| *errno == Errno::ENOENT),
            BatchError::RefusedWhole(_) | BatchError::Unknown(_) => false,
        }
    }
}

/// Formats refusals, counting duplicates.
fn list(refused: &[(&'static str, Errno)]) -> String {
    let mut kinds: BTreeMap<(&str, i32), usize> = BTreeMap::new();
    for (what, errno) in refused {
        *kinds.entry((what, *errno as i32)).or_default() += 1;
    }
    let mut words = kinds.into_iter().map(|((what, errno), times)| {
        let errno = Errno::from_raw(errno);
        if times > 1 { format!("{what}: {errno} ({times} times)") } else { format!("{what}: {errno}") }
    });
    words.join(", ")
}

/// Commits batches in the network namespace of the thread that opened it.
#[derive(Debug)]
pub struct Nft {
    pub(super) socket: Socket,
    pub(super) kernel: Kernel,
    /// The handles of the tables created through this socket, by family. The kernel never reuses a handle.
    pub(super) own_handles: BTreeMap<u8, u64>,
}

impl Nft {
    /// Opens the socket, and finds out what the kernel can filter.
    ///
    /// # Errors
    /// The socket cannot be opened, or the kernel lacks nftables support for the `inet` family.
    pub fn open() -> Result<Self, NetlinkError> {
        let socket = Socket::open(Protocol::Netfilter)?;
        let mut nft = Self { socket, kernel: Kernel::default(), own_handles: BTreeMap::new() };
        nft.kernel = family::detect(&mut nft)?;
        Ok(nft)
    }

    /// Whether the kernel lacks the `arp` family. ARP is then filtered on each interface that has a guarded address.
    pub fn lacks_arp(&self) -> bool {
        self.kernel.lacks_arp
    }

    /// Behaves as if the kernel lacked the `arp` family.
    pub fn do_without_arp(&mut self) {
        self.kernel.lacks_arp = true;
    }

    /// The socket's netlink port ID, which identifies the ruleset events that it caused.
    pub fn port(&self) -> u32 {
        self.socket.port()
    }

    /// Whether `shape` can be rebuilt in one transaction.
    pub(crate) fn can_rebuild(&self, shape: &Shape) -> bool {
        shape.build_bytes_max() <= self.socket.longest_message()
    }

    /// Commits a batch. Blocks while another transaction is in progress in this network namespace.
    ///
    /// # Errors
    /// See [`BatchError`].
    pub fn commit(&mut self, batch: &Batch) -> Result<(), BatchError> {
        self.commit_and(batch, || {})
    }

    /// Like [`Nft::commit`], and calls `each` after every transaction.
    ///
    /// # Errors
    /// See [`BatchError`].
    pub(crate) fn commit_and(&mut self, batch: &Batch, mut each: impl FnMut()) -> Result<(), BatchError> {
        let longest = self.socket.longest_message();
        let max_bytes = if batch.avoids_splitting { longest } else { longest.min(TRANSACTION_BYTES) };
        let mut waiting: Vec<Encoded> = Vec::new();
        let mut length = 0;
        for part in batch.parts(self.kernel) {
            let more = part.iter().map(|message| message.bytes.len()).sum::<usize>();
            if length > 0 && length + more > max_bytes {
                self.transact(&mut waiting)?;
                each();
                waiting.clear();
                length = 0;
            }
            waiting.extend(part);
            length += more;
        }
        if !waiting.is_empty() {
            self.transact(&mut waiting)?;
            each();
        }
        Ok(())
    }

    fn transact(&mut self, steps: &mut [Encoded]) -> Result<(), BatchError> {
        let count = u32::try_from(steps.len()).unwrap_or(u32::MAX - 2);
        let first = self.socket.take_seqs(count + 2);
        let mut bytes = delimiter(ControlMessage::BatchBegin, first);
        // The kernel always reports errors, so only the last change needs an acknowledgement.
        if let Some(last) = steps.last_mut() {
            let flags = last.bytes[FLAGS].try_into().map_or(0, u16::from_ne_bytes);
            last.bytes[FLAGS].copy_from_slice(&(flags | NLM_F_ACK).to_ne_bytes());
        }
        for (seq, step) in (1..).zip(steps.iter_mut()) {
            step.bytes[SEQ].copy_from_slice(&first.wrapping_add(seq).to_ne_bytes());
            bytes.extend(&step.bytes);
        }
        bytes.extend(delimiter(ControlMessage::BatchEnd, first.wrapping_add(count + 1)));
        self.socket.send("commit", &bytes).map_err(|e| match e {
            NetlinkError::Transport { errno, .. } => BatchError::RefusedWhole(errno),
            other => BatchError::Unknown(other),
        })?;
        self.outcome(steps, first)
    }

    fn outcome(&mut self, steps: &[Encoded], first: u32) -> Result<(), BatchError> {
        let count = steps.len();
        let mut refused = Vec::new();
        let mut whole = None;
        let mut done = false;
        let mut lost = None;
        let own_handles = &mut self.own_handles;
        loop {
            let read = self.socket.next_datagram("commit", |message| {
                let position = message.seq.wrapping_sub(first) as usize;
                match (message.acknowledgement(), position) {
                    (None, p) if p <= count => own_handles.extend(created_table(&message)),
                    (Some(answer), 0) => whole = answer.or(whole),
                    (Some(None), p) if p <= count => done |= p == count,
                    (Some(Some(errno)), p) if p <= count => refused.push((steps[p - 1].what, errno)),
                    // Left over from an earlier exchange, or about the batch's last message.
                    (None | Some(_), _) => {}
                }
                Ok(())
            });
            match read {
                Ok(true) => {}
                Ok(false) => break,
                // The errors overflowed the receive buffer. The first ones can still be read.
                Err(e @ NetlinkError::Transport { errno: Errno::ENOBUFS, .. }) => lost = Some(e),
                Err(e) => return Err(BatchError::Unknown(e)),
            }
        }
        match (whole, refused.is_empty(), done) {
            (Some(errno), _, _) => Err(BatchError::RefusedWhole(errno)),
            (None, false, _) => Err(BatchError::Refused(refused)),
            (None, true, true) => Ok(()),
            (None, true, false) => Err(BatchError::Unknown(lost.unwrap_or_else(|| NetlinkError::Malformed {
                what: "commit".into(),
                why: "the kernel did not answer".into(),
            }))),
        }
    }
}

/// The family and handle in a new-table notification.
fn created_table(message: &KernelMessage<'_>) -> Option<(u8, u64)> {
    let message = message.value::<NetfilterMessage>()?;
    let NetfilterMessageInner::NfTables(NfTablesMessage::NewTable(table)) = &message.inner else { return None };
    let handle = table.attributes.iter().find_map(|attribute| match attribute {
        TableAttribute::Handle(handle) => Some(*handle),
        _ => None,
    });
    Some((message.header.family.into(), handle?))
}

/// The first or last message of a transaction.
fn delimiter(message: ControlMessage, seq: u32) -> Vec<u8> {
    let header = NetfilterHeader::new(NetfilterProtoFamily::Unspec, 0, NFTABLES_SUBSYSTEM);
    let Ok(bytes) = NetfilterMessage::new(header, message).encode(NLM_F_REQUEST, seq);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::netlink::nft::{Path, Seat, element};

    #[test]
    fn a_rebuild_never_exceeds_its_estimated_size() {
        for (devices, ipv4, ipv6) in [(1, 1, 0), (500, 1, 1), (1, 10_000, 0), (1, 0, 10_000)] {
            let ipv4 = (0..ipv4).map(|n| std::net::Ipv4Addr::from_bits(n).into());
            let ipv6 = (0..ipv6).map(|n| std::net::Ipv6Addr::from_bits(n).into());
            let shape = Shape {
                devices: (0..devices).map(|index| (index, format!("eth{index:012}"))).collect(),
                addresses: ipv4.chain(ipv6).map(|ip| (ip, Seat { device: 0, path: Path::Leased })).collect(),
            };
            for lacks_arp in [false, true] {
                let parts = shape.build().parts(Kernel { lacks_arp, lacks_netdev: false });
                let bytes: usize = parts.iter().flatten().map(|message| message.bytes.len()).sum();
                assert!(bytes < shape.build_bytes_max(), "{bytes} bytes for {} addresses", shape.addresses.len());
            }
        }
    }

    #[test]
    fn arp_rules_are_sent_for_one_family_only() {
        let mut shape = Shape::default();
        shape.devices.insert(2, "eth0".into());
        for batch in [shape.build(), element::renew(std::time::Duration::from_secs(1))] {
            for (lacks_arp, used, left_out) in [
                (false, NetfilterProtoFamily::ARP, NetfilterProtoFamily::NetDev),
                (true, NetfilterProtoFamily::NetDev, NetfilterProtoFamily::ARP),
            ] {
                // The family is the first byte after the netlink header.
                let is_sent = |family: NetfilterProtoFamily| {
                    let parts = batch.parts(Kernel { lacks_arp, lacks_netdev: false });
                    let about = |m: &&Encoded| m.what != "clear a table" && m.bytes[16] == u8::from(family);
                    parts.iter().flatten().any(|message| about(&message))
                };
                assert!(is_sent(NetfilterProtoFamily::Inet) && is_sent(used) && !is_sent(left_out));
            }
        }
    }
}
