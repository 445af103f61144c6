//! Kernel notifications about links, addresses and pkgctl's routes in this network namespace.

use std::os::fd::{AsFd, BorrowedFd};

use netlink_packet_route::link::{LinkAttribute, LinkEvent};
use netlink_packet_route::route::{RouteAttribute, RouteProtocol};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::errno::Errno;
use socket2::{SockFilter, SockRef};

use super::NetlinkError;
use super::route::{Address, Link, PROTOCOL, Route, address_of, link_of};
use super::socket::{KernelMessage, Protocol, Socket};

const RTNLGRP_LINK: u32 = 1;
pub(super) const RTNLGRP_IPV4_IFADDR: u32 = 5;
const RTNLGRP_IPV4_ROUTE: u32 = 7;
pub(super) const RTNLGRP_IPV6_IFADDR: u32 = 9;
const RTNLGRP_IPV6_ROUTE: u32 = 11;
const RTM_NEWADDR: u16 = 20;
const RTM_NEWROUTE: u16 = 24;
const RTM_DELROUTE: u16 = 25;
/// The offsets of a message's type, its address's prefix length, its route's protocol, and the requester's port ID.
const TYPE_OFFSET: u32 = 4;
const PREFIX_OFFSET: u32 = 16 + 1;
const ROUTE_PROTOCOL_OFFSET: u32 = 16 + 5;
const PORT_OFFSET: u32 = 12;

/// A change to a link, address or route.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Change {
    /// A link is new or changed: name, state, hardware address.
    Link(Link),
    /// The link's addresses must be announced again, even if the link looks unchanged: a bond has failed over, or this
    /// virtual machine has migrated.
    Moved(Link),
    LinkGone {
        index: u32,
    },
    /// An address is new or changed.
    AddressNew(Address),
    AddressGone(Address),
    /// Another program deleted a route that carries pkgctl's mark.
    RouteGone {
        /// Index of its interface.
        index: u32,
    },
    /// Events were lost, so the caller must read the whole state again.
    Missed,
}

/// A subscription to link and address events.
#[derive(Debug)]
pub(crate) struct RouteWatch {
    socket: Socket,
}

impl AsFd for RouteWatch {
    fn as_fd(&self) -> BorrowedFd<'_> {
        self.socket.as_fd()
    }
}

impl RouteWatch {
    /// Subscribes in this thread's network namespace. The descriptor becomes readable on an event. Route changes made
    /// through `own` are ignored, and so are the lifetimes that are renewed through `renewal_port`.
    pub fn open(own: &Route, renewal_port: u32) -> Result<Self, NetlinkError> {
        let socket = Socket::subscribe(Protocol::Route, &[])?;
        SockRef::from(&socket).attach_filter(&filter(own.port(), renewal_port)).map_err(|e| NetlinkError::Open {
            what: "links and addresses",
            errno: Errno::from_raw(e.raw_os_error().unwrap_or(0)),
        })?;
        let groups = [RTNLGRP_LINK, RTNLGRP_IPV4_IFADDR, RTNLGRP_IPV4_ROUTE, RTNLGRP_IPV6_IFADDR, RTNLGRP_IPV6_ROUTE];
        groups.into_iter().try_for_each(|group| socket.join(group))?;
        Ok(Self { socket })
    }

    /// Everything that happened since the last call, in order.
    ///
    /// # Errors
    /// The socket has failed permanently.
    pub fn changes(&mut self) -> Result<Vec<Change>, NetlinkError> {
        let mut changes = Vec::new();
        loop {
            let read = self.socket.next_datagram("watch links", |message| {
                changes.extend(change_of(&message));
                Ok(())
            });
            match read {
                Ok(true) => {}
                Ok(false) => return Ok(changes),
                Err(NetlinkError::Transport { errno: Errno::ENOBUFS, .. }) => changes.push(Change::Missed),
                Err(e) => return Err(e),
            }
        }
    }
}

/// Parses a notification. Returns `None` if it is irrelevant.
pub fn change_of(message: &KernelMessage<'_>) -> Option<Change> {
    let message = message.value()?;
    match &message {
        // Ignore bridge port notifications. There, `DelLink` only means that the port left the bridge.
        RouteNetlinkMessage::NewLink(m) | RouteNetlinkMessage::DelLink(m)
            if m.header.interface_family != AddressFamily::Unspec =>
        {
            None
        }
        RouteNetlinkMessage::NewLink(m) => {
            let moves = |a: &LinkAttribute| {
                matches!(a, LinkAttribute::Event(LinkEvent::BondingFailover | LinkEvent::NotifyPeers))
            };
            let moved = m.attributes.iter().any(moves);
            link_of(&message).map(|link| if moved { Change::Moved(link) } else { Change::Link(link) })
        }
        RouteNetlinkMessage::DelLink(m) => Some(Change::LinkGone { index: m.header.index }),
        RouteNetlinkMessage::NewAddress(_) => address_of(&message).map(Change::AddressNew),
        RouteNetlinkMessage::DelAddress(_) => address_of(&message).map(Change::AddressGone),
        RouteNetlinkMessage::DelRoute(m) if m.header.protocol == RouteProtocol::Other(PROTOCOL) => {
            let index = m.attributes.iter().find_map(|a| if let RouteAttribute::Oif(i) = a { Some(*i) } else { None });
            index.map(|index| Change::RouteGone { index })
        }
        _ => None,
    }
}

/// A classic BPF filter that drops route events, except deletions of pkgctl's routes through another port. A router's
/// own routes change by the thousand.
///
/// It also drops the event that each renewal of a lifetime causes. IPv6 events name no port, so it drops those of all new
/// or changed /128 addresses, which affect no subnet.
fn filter(own_port: u32, renewal_port: u32) -> Vec<SockFilter> {
    const LOAD_WORD: u16 = 0x20;
    const LOAD_HALF: u16 = 0x28;
    const LOAD_BYTE: u16 = 0x30;
    const JUMP_IF_EQUAL: u16 = 0x15;
    const RETURN: u16 = 0x06;
    // BPF loads big-endian; the header is in this machine's order.
    let kind = |kind: u16| u32::from(kind.to_be());
    vec![
        SockFilter::new(LOAD_HALF, 0, 0, TYPE_OFFSET),
        SockFilter::new(JUMP_IF_EQUAL, 0, 4, kind(RTM_NEWADDR)),
        SockFilter::new(LOAD_BYTE, 0, 0, PREFIX_OFFSET),
        SockFilter::new(JUMP_IF_EQUAL, 9, 0, 128),
        SockFilter::new(LOAD_WORD, 0, 0, PORT_OFFSET),
        SockFilter::new(JUMP_IF_EQUAL, 7, 6, renewal_port.to_be()),
        SockFilter::new(JUMP_IF_EQUAL, 6, 0, kind(RTM_NEWROUTE)),
        SockFilter::new(JUMP_IF_EQUAL, 0, 4, kind(RTM_DELROUTE)),
        SockFilter::new(LOAD_BYTE, 0, 0, ROUTE_PROTOCOL_OFFSET),
        SockFilter::new(JUMP_IF_EQUAL, 0, 3, PROTOCOL.into()),
        SockFilter::new(LOAD_WORD, 0, 0, PORT_OFFSET),
        SockFilter::new(JUMP_IF_EQUAL, 1, 0, own_port.to_be()),
        SockFilter::new(RETURN, 0, 0, u32::MAX),
        SockFilter::new(RETURN, 0, 0, 0),
    ]
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use netlink_packet_route::link::LinkMessage;

    use super::*;
    use crate::host::netlink::socket::messages;
    use crate::host::netlink::wire::Request as _;

    /// Parses a notification about the link `eth0`.
    fn parsed(
        make: fn(LinkMessage) -> RouteNetlinkMessage,
        family: AddressFamily,
        event: Option<LinkEvent>,
    ) -> Option<Change> {
        let mut link = LinkMessage::default();
        (link.header.index, link.header.interface_family) = (7, family);
        link.attributes = vec![LinkAttribute::IfName("eth0".into())];
        link.attributes.extend(event.map(LinkAttribute::Event));
        let mut change = None;
        messages(&make(link).encode(0, 0).unwrap(), "test", |message| {
            change = change_of(&message);
            Ok(())
        })
        .unwrap();
        change
    }

    #[test]
    fn a_port_that_leaves_its_bridge_is_not_gone() {
        use RouteNetlinkMessage::{DelLink, NewLink};
        assert_eq!(parsed(DelLink, AddressFamily::Unspec, None), Some(Change::LinkGone { index: 7 }));
        assert_eq!(parsed(DelLink, AddressFamily::Bridge, None), None);
        assert_eq!(parsed(NewLink, AddressFamily::Bridge, None), None, "half of what is known of it");
    }

    #[test]
    fn bond_failover_and_vm_migration_are_reported_as_moves() {
        let of = |event| parsed(RouteNetlinkMessage::NewLink, AddressFamily::Unspec, event);
        assert_matches!(of(None), Some(Change::Link(_)));
        assert_matches!(of(Some(LinkEvent::Features)), Some(Change::Link(_)));
        for event in [LinkEvent::BondingFailover, LinkEvent::NotifyPeers] {
            assert_matches!(of(Some(event)), Some(Change::Moved(_)), "{event:?}");
        }
    }
}
