//! Subnet routes for floating addresses. They are added without the one that the kernel would create.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_APPEND, NLM_F_CREATE};
use netlink_packet_route::route::{RouteAttribute, RouteHeader, RouteMessage, RouteProtocol, RouteScope, RouteType};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::errno::Errno;

use super::NetlinkError;
use super::route::{Address, PROTOCOL, Route, host_prefix};
use super::socket::{Protocol, Socket};

/// Far above the metrics of the kernel (0 and 256), DHCP clients and network managers, so that the routes of the node's
/// own addresses always win.
const METRIC: u32 = 1_000_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Subnet {
    /// The network address.
    pub first: IpAddr,
    /// Prefix length in bits.
    pub prefix: u8,
}

impl Subnet {
    /// The subnet of an address, or `None` for a host prefix.
    pub fn of(ip: IpAddr, prefix: u8) -> Option<Self> {
        let host_bits = u32::from(host_prefix(ip).checked_sub(prefix).filter(|bits| *bits > 0)?);
        let first = match ip {
            IpAddr::V4(ip) => Ipv4Addr::from_bits(ip.to_bits() & u32::MAX.checked_shl(host_bits).unwrap_or(0)).into(),
            IpAddr::V6(ip) => Ipv6Addr::from_bits(ip.to_bits() & u128::MAX.checked_shl(host_bits).unwrap_or(0)).into(),
        };
        Some(Self { first, prefix })
    }

    fn broadcast(&self) -> Option<Ipv4Addr> {
        match self.first {
            IpAddr::V4(first) if self.prefix < 31 => {
                Some(Ipv4Addr::from_bits(first.to_bits() | u32::MAX >> self.prefix))
            }
            IpAddr::V4(_) | IpAddr::V6(_) => None,
        }
    }

    /// Whether this subnet is strictly inside the subnet of `other`.
    pub(crate) fn is_inside(&self, other: &Address) -> bool {
        other.prefix < self.prefix && other.covers(self.first)
    }
}

/// A direct route to a subnet through an interface.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SubnetRoute {
    pub to: Subnet,
    /// Index of the interface.
    pub index: u32,
    /// The routing table of the interface: its VRF's, or none for the main one.
    pub table: Option<u32>,
    /// The preferred source address. The kernel deletes an IPv4 route together with its source address.
    pub source: Option<IpAddr>,
}

impl SubnetRoute {
    /// The subnet route and, for IPv4, the broadcast route that the kernel would also add.
    fn messages(&self) -> Vec<RouteMessage> {
        let whole = self.message(self.to.first, self.to.prefix, RouteType::Unicast);
        let all = self.to.broadcast().map(|all| self.message(all.into(), 32, RouteType::Broadcast));
        std::iter::once(whole).chain(all).collect()
    }

    fn message(&self, to: IpAddr, prefix: u8, kind: RouteType) -> RouteMessage {
        let (family, scope) = match to {
            IpAddr::V4(_) => (AddressFamily::Inet, RouteScope::Link),
            IpAddr::V6(_) => (AddressFamily::Inet6, RouteScope::Universe),
        };
        let mut message = RouteMessage::default();
        message.header.address_family = family;
        message.header.destination_prefix_length = prefix;
        message.header.protocol = RouteProtocol::Other(PROTOCOL);
        message.header.scope = scope;
        message.header.kind = kind;
        message.attributes = vec![
            RouteAttribute::Table(self.table.unwrap_or(RouteHeader::RT_TABLE_MAIN.into())),
            RouteAttribute::Destination(to.into()),
            RouteAttribute::Oif(self.index),
            RouteAttribute::Priority(METRIC),
        ];
        message.attributes.extend(self.source.map(|ip| RouteAttribute::PrefSource(ip.into())));
        message
    }
}

/// A route that a package lists, with its floating address as the source.
#[derive(Clone, Copy, Debug)]
pub(crate) struct SourceRoute {
    pub to: IpNet,
    pub via: Option<IpAddr>,
    pub index: u32,
    pub table: Option<u32>,
    pub source: IpAddr,
}

impl SourceRoute {
    fn message(&self) -> RouteMessage {
        let to = Subnet { first: self.to.addr(), prefix: self.to.prefix_len() };
        let direct = SubnetRoute { to, index: self.index, table: self.table, source: Some(self.source) };
        let mut message = direct.message(to.first, to.prefix, RouteType::Unicast);
        if let Some(via) = self.via {
            message.header.scope = RouteScope::Universe;
            message.attributes.push(RouteAttribute::Gateway(via.into()));
        }
        message
    }
}

impl Route {
    /// Adds a route, unless it exists. It never replaces one, which would be missing after a switchover.
    pub(crate) fn add_source_route(&mut self, route: &SourceRoute) -> Result<(), NetlinkError> {
        self.append(&format!("add a route to {}", route.to), route.message())
    }

    /// Deletes a route, if it exists.
    pub(crate) fn delete_source_route(&mut self, route: &SourceRoute) -> Result<(), NetlinkError> {
        self.delete(&format!("delete the route to {}", route.to), route.message())
    }

    /// Adds a route, unless it exists.
    ///
    /// # Errors
    /// ENETDOWN if the interface is down, or another netlink error.
    pub(crate) fn add_route(&mut self, route: &SubnetRoute) -> Result<(), NetlinkError> {
        let what = format!("add a route to {}/{}", route.to.first, route.to.prefix);
        route.messages().into_iter().try_for_each(|message| self.append(&what, message))
    }

    fn append(&mut self, what: &str, message: RouteMessage) -> Result<(), NetlinkError> {
        // Append, because a route with another source, which is about to be deleted, may still exist.
        match self.request(what, RouteNetlinkMessage::NewRoute(message), NLM_F_CREATE | NLM_F_APPEND) {
            Err(e) if e.refusal() == Some(Errno::EEXIST) => Ok(()),
            other => other,
        }
    }

    /// Deletes a route, if it exists.
    pub fn delete_route(&mut self, route: &SubnetRoute) -> Result<(), NetlinkError> {
        let what = format!("delete a route to {}/{}", route.to.first, route.to.prefix);
        route.messages().into_iter().try_for_each(|message| self.delete(&what, message))
    }

    /// Deletes every route that carries pkgctl's mark.
    pub(crate) fn delete_our_routes(&mut self) -> Result<(), NetlinkError> {
        const WHAT: &str = "list routes";
        let mut socket = Socket::open(Protocol::Route)?;
        // A router may have a million other routes.
        socket.filter_dumps();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            let mut ask = RouteMessage::default();
            (ask.header.address_family, ask.header.protocol) = (family, RouteProtocol::Other(PROTOCOL));
            for found in socket.dump(WHAT, &RouteNetlinkMessage::GetRoute(ask))? {
                if let RouteNetlinkMessage::NewRoute(route) = found
                    && route.header.protocol == RouteProtocol::Other(PROTOCOL)
                {
                    self.delete("delete a route left by a previous keeper", route)?;
                }
            }
        }
        Ok(())
    }

    pub(super) fn delete(&mut self, what: &str, message: RouteMessage) -> Result<(), NetlinkError> {
        match self.request(what, RouteNetlinkMessage::DelRoute(message), 0) {
            Err(e) if matches!(e.refusal(), Some(Errno::ESRCH | Errno::ENODEV)) => Ok(()),
            other => other,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn subnet(ip: &str, prefix: u8) -> Option<(String, Option<String>)> {
        let subnet = Subnet::of(ip.parse().unwrap(), prefix)?;
        Some((subnet.first.to_string(), subnet.broadcast().map(|all| all.to_string())))
    }

    #[test]
    fn the_prefix_determines_the_network_and_broadcast_addresses() {
        let of = |first: &str, all: Option<&str>| Some((first.to_owned(), all.map(str::to_owned)));
        assert_eq!(subnet("10.0.0.100", 24), of("10.0.0.0", Some("10.0.0.255")));
        assert_eq!(subnet("10.0.0.100", 26), of("10.0.0.64", Some("10.0.0.127")));
        assert_eq!(subnet("10.0.0.1", 31), of("10.0.0.0", None));
        assert_eq!(subnet("200.0.0.1", 1), of("128.0.0.0", Some("255.255.255.255")));
        assert_eq!(subnet("fd00::1:0:0:0:100", 64), of("fd00:0:0:1::", None));
        assert_eq!((subnet("10.0.0.1", 32), subnet("fd00::1", 128)), (None, None));
    }

    #[test]
    fn a_subnet_is_inside_only_a_strictly_larger_network() {
        let subnet = Subnet::of("10.0.0.100".parse().unwrap(), 24).unwrap();
        let inside =
            |ip: &str, prefix| subnet.is_inside(&Address { ip: ip.parse().unwrap(), prefix, index: 1, ours: false });
        assert!(inside("10.0.9.1", 16) && inside("10.0.0.1", 23));
        assert!(!inside("10.0.0.1", 24) && !inside("10.0.0.1", 28) && !inside("10.1.0.1", 16) && !inside("fd00::1", 7));
    }
}
