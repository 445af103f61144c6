//! The routing table that gives traffic a floating source address, and the rules that consult it before the main table.
//!
//! The node's own routes are never changed, so nothing has to be restored after a crash.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::route::{
    RouteAddress, RouteAttribute, RouteFlags, RouteHeader, RouteMessage, RouteNextHop, RouteNextHopAttribute,
    RouteNextHopFlags, RouteProtocol, RouteScope, RouteType,
};
use netlink_packet_route::rule::{RuleAction, RuleAttribute, RuleMessage, RulePortRange};
use netlink_packet_route::{AddressFamily, IpProtocol, RouteNetlinkMessage};
use nix::errno::Errno;

use super::NetlinkError;
use super::route::{PROTOCOL, Route};
use super::socket::{Protocol, Socket};

pub(crate) const SOURCE_TABLE: u32 = 7421;
pub(crate) const MAIN_TABLE: u32 = RouteHeader::RT_TABLE_MAIN as u32;
/// Directly before the main table, so that the administrator's rules take precedence.
const PRIORITY: u32 = 32_765;
/// Maximum number of routes that are copied from the main table.
const ROUTES_MAX: usize = 1000;
const METRIC: u32 = 1;
/// SMB, NFS, iSCSI and NVMe. Their sessions belong to the node, and pkgctl does not know all of their servers.
const STORAGE_PORTS: [u16; 4] = [445, 2049, 3260, 4420];

/// A route in the main table or in [`SOURCE_TABLE`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct TableRoute {
    pub to: IpNet,
    pub metric: u32,
    pub source: Option<IpAddr>,
    /// `None` if the route forwards nothing. In [`SOURCE_TABLE`], the lookup then continues in the main table.
    pub next_hop: Option<NextHop>,
}

/// Where a route sends its traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct NextHop {
    scope: RouteScope,
    flags: RouteFlags,
    attributes: Vec<RouteAttribute>,
}

impl NextHop {
    /// The interfaces through which the route's traffic leaves.
    pub(crate) fn interfaces(&self) -> Vec<u32> {
        let mut interfaces = Vec::new();
        for attribute in &self.attributes {
            match attribute {
                RouteAttribute::Oif(index) => interfaces.push(*index),
                RouteAttribute::MultiPath(hops) => interfaces.extend(hops.iter().map(|hop| hop.interface_index)),
                _ => {}
            }
        }
        interfaces
    }

    /// The router, if the route leads through one on this interface.
    pub(crate) fn gateway_on(&self, index: u32) -> Option<IpAddr> {
        if !self.attributes.contains(&RouteAttribute::Oif(index)) {
            return None;
        }
        gateway_in(&self.attributes)
    }

    /// The routers of all paths.
    pub(crate) fn gateways(&self) -> Vec<IpAddr> {
        let paths = self.attributes.iter().flat_map(|attribute| match attribute {
            RouteAttribute::MultiPath(hops) => hops.as_slice(),
            _ => &[],
        });
        gateway_in(&self.attributes).into_iter().chain(paths.filter_map(gateway_of)).collect()
    }

    #[cfg(test)]
    pub(crate) fn through(index: u32, gateway: Option<IpAddr>) -> Self {
        let gateway = gateway.map(|gateway| RouteAttribute::Gateway(gateway.into()));
        let attributes = gateway.into_iter().chain([RouteAttribute::Oif(index)]).collect();
        Self { scope: RouteScope::Universe, flags: RouteFlags::empty(), attributes }
    }
}

fn gateway_in(attributes: &[RouteAttribute]) -> Option<IpAddr> {
    attributes.iter().find_map(|attribute| match attribute {
        RouteAttribute::Gateway(address) => ip_of(address),
        _ => None,
    })
}

fn gateway_of(hop: &RouteNextHop) -> Option<IpAddr> {
    hop.attributes.iter().find_map(|attribute| match attribute {
        RouteNextHopAttribute::Gateway(address) => ip_of(address),
        _ => None,
    })
}

impl TableRoute {
    /// A route for [`SOURCE_TABLE`].
    pub(crate) fn with_source(to: IpNet, source: IpAddr, next_hop: NextHop) -> Self {
        Self { to, metric: METRIC, source: Some(source), next_hop: Some(next_hop) }
    }

    /// A route for [`SOURCE_TABLE`] that leaves the destination to the main table.
    pub(crate) fn exception(to: IpNet) -> Self {
        Self { to, metric: METRIC, source: None, next_hop: None }
    }

    /// `None` for a route in another table, or one that applies only to some traffic.
    fn parse(message: RouteMessage, wanted_table: u32) -> Option<Self> {
        let header = message.header;
        let mut to = unspecified(header.address_family)?;
        let mut table = u32::from(header.table);
        let mut metric = 0;
        let mut source = None;
        let mut attributes = Vec::new();
        for attribute in message.attributes {
            match attribute {
                RouteAttribute::Destination(address) => to = ip_of(&address)?,
                RouteAttribute::PrefSource(address) => source = ip_of(&address),
                RouteAttribute::Table(number) => table = number,
                RouteAttribute::Priority(number) => metric = number,
                RouteAttribute::MultiPath(mut hops) => {
                    // The other flags describe the link's state, and the kernel refuses them in a request.
                    for hop in &mut hops {
                        hop.flags &= RouteNextHopFlags::OnLink;
                    }
                    attributes.push(RouteAttribute::MultiPath(hops));
                }
                RouteAttribute::Oif(_)
                | RouteAttribute::Gateway(_)
                | RouteAttribute::Via(_)
                | RouteAttribute::Metrics(_)
                | RouteAttribute::EncapType(_)
                | RouteAttribute::Encap(_) => attributes.push(attribute),
                _ => {}
            }
        }
        let is_special = header.source_prefix_length > 0 || header.tos > 0;
        if table != wanted_table || is_special || is_unusable(&header, table) {
            return None;
        }
        let next_hop = NextHop { scope: header.scope, flags: header.flags & RouteFlags::OnLink, attributes };
        let next_hop = (header.kind == RouteType::Unicast).then_some(next_hop);
        Some(Self { to: IpNet::new(to, header.destination_prefix_length).ok()?, metric, source, next_hop })
    }

    /// A message that matches any route to this destination in [`SOURCE_TABLE`].
    fn selector(&self) -> RouteMessage {
        let mut message = RouteMessage::default();
        message.header.address_family = family_of(self.to.addr());
        message.header.destination_prefix_length = self.to.prefix_len();
        message.header.protocol = RouteProtocol::Other(PROTOCOL);
        message.header.scope = RouteScope::Nowhere;
        message.header.kind = RouteType::Unspec;
        message.attributes = vec![
            RouteAttribute::Table(SOURCE_TABLE),
            RouteAttribute::Destination(self.to.addr().into()),
            RouteAttribute::Priority(self.metric),
        ];
        message
    }

    fn message(&self) -> RouteMessage {
        let mut message = self.selector();
        message.header.scope = RouteScope::Universe;
        message.header.kind = RouteType::Throw;
        if let Some(next_hop) = &self.next_hop {
            message.header.scope = next_hop.scope;
            message.header.kind = RouteType::Unicast;
            message.header.flags = next_hop.flags;
            message.attributes.extend(next_hop.attributes.iter().cloned());
        }
        message.attributes.extend(self.source.map(|source| RouteAttribute::PrefSource(source.into())));
        message
    }
}

/// Cached routes, and the dead routes of the main table, which the kernel skips.
fn is_unusable(header: &RouteHeader, table: u32) -> bool {
    header.flags.contains(RouteFlags::Cloned) || (table == MAIN_TABLE && header.flags.contains(RouteFlags::Dead))
}

/// The routes of a table that `is_wanted` selects by their destination.
pub(crate) fn table_routes(
    family: AddressFamily,
    table: u32,
    is_wanted: impl Fn(&IpNet) -> bool,
) -> Result<Vec<TableRoute>, NetlinkError> {
    let mut socket = Socket::open(Protocol::Route)?;
    socket.filter_dumps();
    let mut request = RouteMessage::default();
    request.header.address_family = family;
    request.attributes.push(RouteAttribute::Table(table));
    let routes = socket.dump_as("list routes", &RouteNetlinkMessage::GetRoute(request), |message| {
        let Some(RouteNetlinkMessage::NewRoute(route)) = message.value() else { return Vec::new() };
        TableRoute::parse(route, table).filter(|route| is_wanted(&route.to)).into_iter().collect()
    });
    match routes {
        // A table exists only once it has had a route.
        Err(e) if e.refusal() == Some(Errno::ENOENT) => Ok(Vec::new()),
        other => other,
    }
}

/// The main table has more routes to the networks in `source_for` than are copied.
#[derive(Debug, thiserror::Error)]
#[error("more than {ROUTES_MAX} routes lead to the networks in `source_for`")]
pub(crate) struct TooManyRoutes;

/// The main table's routes that lead to a part of these networks.
pub(crate) fn routes_to(
    family: AddressFamily,
    networks: &[IpNet],
) -> Result<Result<Vec<TableRoute>, TooManyRoutes>, NetlinkError> {
    let overlaps = |to: &IpNet| networks.iter().any(|network| network.contains(to) || to.contains(network));
    let routes = table_routes(family, MAIN_TABLE, overlaps)?;
    Ok(if routes.len() <= ROUTES_MAX { Ok(routes) } else { Err(TooManyRoutes) })
}

impl Route {
    /// Adds a route to [`SOURCE_TABLE`], or replaces the one to its destination.
    pub(crate) fn set_table_route(&mut self, route: &TableRoute) -> Result<(), NetlinkError> {
        let what = format!("add a route to {} in table {SOURCE_TABLE}", route.to);
        self.request(&what, RouteNetlinkMessage::NewRoute(route.message()), NLM_F_CREATE | NLM_F_REPLACE)
    }

    pub(crate) fn delete_table_route(&mut self, route: &TableRoute) -> Result<(), NetlinkError> {
        self.delete(&format!("delete the route to {} in table {SOURCE_TABLE}", route.to), route.selector())
    }

    /// Makes this node's own traffic consult [`SOURCE_TABLE`]. Existing rules are kept.
    pub(crate) fn add_source_rules(&mut self, family: AddressFamily) -> Result<(), NetlinkError> {
        let last = rule(family, SOURCE_TABLE);
        let mut is_out_of_order = false;
        for port in STORAGE_PORTS {
            let mut rule = rule(family, MAIN_TABLE);
            rule.attributes.push(RuleAttribute::IpProtocol(IpProtocol::Tcp));
            rule.attributes.push(RuleAttribute::DestinationPortRange(RulePortRange::new(port, port)));
            is_out_of_order |= self.add_rule(rule)?;
        }
        // Rules of one priority apply in the order in which they were added.
        if is_out_of_order {
            match self.request("delete a routing rule", RouteNetlinkMessage::DelRule(last.clone()), 0) {
                Err(e) if e.refusal() != Some(Errno::ENOENT) => return Err(e),
                Ok(()) | Err(_) => {}
            }
        }
        self.add_rule(last).map(drop)
    }

    /// Returns false if the rule exists.
    fn add_rule(&mut self, rule: RuleMessage) -> Result<bool, NetlinkError> {
        match self.request("add a routing rule", RouteNetlinkMessage::NewRule(rule), NLM_F_CREATE | NLM_F_EXCL) {
            Err(e) if e.refusal() == Some(Errno::EEXIST) => Ok(false),
            result => result.map(|()| true),
        }
    }

    /// Deletes the rules that carry pkgctl's mark, in these families.
    pub(crate) fn delete_source_rules(&mut self, families: &[AddressFamily]) -> Result<(), NetlinkError> {
        let request = RouteNetlinkMessage::GetRule(RuleMessage::default());
        let rules = match Socket::open(Protocol::Route)?.dump("list routing rules", &request) {
            // The kernel has no policy routing.
            Err(e) if e.refusal() == Some(Errno::EOPNOTSUPP) => return Ok(()),
            other => other?,
        };
        // In reverse, so that storage traffic never gets the floating source.
        for message in rules.into_iter().rev() {
            if let RouteNetlinkMessage::NewRule(rule) = message
                && families.contains(&rule.header.family)
                && rule.attributes.contains(&RuleAttribute::Protocol(RouteProtocol::Other(PROTOCOL)))
            {
                self.request("delete a routing rule", RouteNetlinkMessage::DelRule(rule), 0)?;
            }
        }
        Ok(())
    }
}

/// A rule for traffic that originates on this node. Only IPv4 can also limit it to traffic that has no source address yet.
fn rule(family: AddressFamily, table: u32) -> RuleMessage {
    let mut rule = RuleMessage::default();
    rule.header.family = family;
    rule.header.action = RuleAction::ToTable;
    rule.attributes = vec![
        RuleAttribute::Priority(PRIORITY),
        RuleAttribute::Table(table),
        RuleAttribute::IifName("lo".to_owned()),
        RuleAttribute::Protocol(RouteProtocol::Other(PROTOCOL)),
    ];
    if family == AddressFamily::Inet {
        rule.header.src_len = 32;
        rule.attributes.push(RuleAttribute::Source(Ipv4Addr::UNSPECIFIED.into()));
    }
    rule
}

pub(crate) const FAMILIES: [AddressFamily; 2] = [AddressFamily::Inet, AddressFamily::Inet6];

pub(crate) fn family_of(address: IpAddr) -> AddressFamily {
    if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 }
}

fn unspecified(family: AddressFamily) -> Option<IpAddr> {
    match family {
        AddressFamily::Inet => Some(Ipv4Addr::UNSPECIFIED.into()),
        AddressFamily::Inet6 => Some(Ipv6Addr::UNSPECIFIED.into()),
        _ => None,
    }
}

fn ip_of(address: &RouteAddress) -> Option<IpAddr> {
    match address {
        RouteAddress::Inet(address) => Some((*address).into()),
        RouteAddress::Inet6(address) => Some((*address).into()),
        _ => None,
    }
}
