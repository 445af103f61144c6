//! Detects changes to the guard's tables by other programs. `nft flush ruleset` removes the guard, and nothing else
//! would reveal it.

use std::os::fd::{AsFd, BorrowedFd};

use netlink_packet_core::NlasIterator;
use netlink_packet_netfilter::nftables::{GenAttribute, NfTablesMessage};
use netlink_packet_netfilter::{NetfilterMessage, NetfilterMessageInner};
use nix::errno::Errno;
use socket2::{SockFilter, SockRef};

use super::TABLE;
use crate::host::netlink::NetlinkError;
use crate::host::netlink::socket::{KernelMessage, Protocol, Socket};

/// Multicast group of ruleset changes.
const NFNLGRP_NFTABLES: u32 = 7;
/// Subsystem number in the upper byte of a message's type.
const NFTABLES_SUBSYSTEM: u16 = 10;
/// `NFT_MSG_NEWGEN`, which ends a transaction. It names the committing process, but no table.
const NEW_GENERATION: u16 = 15;
/// Length of `struct nfgenmsg`.
const FAMILY_HEADER_BYTES: usize = 4;
/// In every message of nftables the first attribute is the table's name.
const TABLE_NAME: u16 = 1;
/// Offset of the port number in a netlink header.
const PORT_OFFSET: u32 = 12;

/// A subscription to ruleset changes made through other sockets.
#[derive(Debug)]
pub struct RulesetWatch {
    socket: Socket,
    /// A guard table was changed, or events were lost.
    touched: bool,
    /// A change to a guard table has been read, but not yet the end of its transaction.
    unfinished: bool,
    /// The process that last changed a guard table.
    by: Option<String>,
}

impl AsFd for RulesetWatch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl RulesetWatch {
    /// Subscribes. The kernel filters out transactions from `own_ports`, which include every renewal.
    pub fn open(own_ports: &[u32]) -> Result<Self, NetlinkError> {
        let socket = Socket::subscribe(Protocol::Netfilter, &[])?;
        SockRef::from(&socket).attach_filter(&filter(own_ports)).map_err(|e| NetlinkError::Open {
            what: "nftables",
            errno: Errno::from_raw(e.raw_os_error().unwrap_or(0)),
        })?;
        socket.join(NFNLGRP_NFTABLES)?;
        Ok(Self { socket, touched: false, unfinished: false, by: None })
    }

    /// Whether another program may have changed a guard table since the last call. If so, the caller must verify the
    /// guard.
    ///
    /// # Errors
    /// The socket has failed permanently.
    pub fn touched(&mut self) -> Result<bool, NetlinkError> {
        self.read()?;
        Ok(std::mem::take(&mut self.touched))
    }

    /// The process that last changed a guard table, if known. The kernel reports it at the end of the transaction,
    /// shortly after the changes.
    pub fn by(&mut self) -> Option<String> {
        // `touched` reports socket errors.
        let _ = self.read();
        self.by.take()
    }

    fn read(&mut self) -> Result<(), NetlinkError> {
        let Self { socket, touched, unfinished, by } = self;
        loop {
            let read = socket.next_datagram("watch the ruleset", |message| {
                if concerns_us(&message) {
                    (*touched, *unfinished) = (true, true);
                } else if let Some(committer) = committer(&message)
                    && std::mem::take(unfinished)
                {
                    *by = Some(committer);
                }
                Ok(())
            });
            match read {
                Ok(true) => {}
                Ok(false) => return Ok(()),
                Err(NetlinkError::Transport { errno: Errno::ENOBUFS, .. }) => *touched = true,
                Err(e) => return Err(e),
            }
        }
    }
}

/// Whether a message reports a change to a guard table.
pub fn concerns_us(message: &KernelMessage<'_>) -> bool {
    if message.kind >> 8 != NFTABLES_SUBSYSTEM || message.kind & 0xff == NEW_GENERATION {
        return false;
    }
    let attributes = message.payload.get(FAMILY_HEADER_BYTES..).unwrap_or_default();
    let Ok(mut attributes) = NlasIterator::new(attributes) else { return false };
    attributes.any(|attribute| {
        attribute.kind_bare() == TABLE_NAME && attribute.value().strip_suffix(&[0]) == Some(TABLE.as_bytes())
    })
}

/// The name and PID of the committing process, from a transaction's last message.
fn committer(message: &KernelMessage<'_>) -> Option<String> {
    if message.kind != NFTABLES_SUBSYSTEM << 8 | NEW_GENERATION {
        return None;
    }
    let message: NetfilterMessage = message.value()?;
    let NetfilterMessageInner::NfTables(NfTablesMessage::NewGen(generation)) = &message.inner else { return None };
    let mut name = None;
    let mut pid = None;
    for attribute in &generation.attributes {
        match attribute {
            GenAttribute::ProcName(found) => name = Some(found.escape_debug().to_string()),
            GenAttribute::ProcPid(found) => pid = Some(*found),
            _ => {}
        }
    }
    Some(format!("{}, process {}", name?, pid?))
}

/// A classic BPF filter that drops datagrams whose first message came from one of these ports. A datagram never mixes
/// transactions.
fn filter(own_ports: &[u32]) -> Vec<SockFilter> {
    const LOAD_WORD: u16 = 0x20;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    let mut program = vec![SockFilter::new(LOAD_WORD, 0, 0, PORT_OFFSET)];
    let ports = u8::try_from(own_ports.len()).unwrap_or(u8::MAX);
    for (at, port) in (0..ports).zip(own_ports) {
        // BPF loads big-endian; the header is in this machine's order.
        program.push(SockFilter::new(JUMP_IF_EQUAL, ports - at, 0, port.to_be()));
    }
    program.push(SockFilter::new(RETURN, 0, 0, u32::MAX));
    program.push(SockFilter::new(RETURN, 0, 0, 0));
    program
}
