//! The networks from which a server becomes reachable when it starts to listen on all addresses.

use std::cmp::Reverse;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::Result;
use ipnet::IpNet;
use netlink_packet_route::AddressFamily;

use crate::host::netlink::route::Route;
use crate::host::netlink::source::{MAIN_TABLE, table_routes};
use crate::resource::replica::IntendedNetworks;

pub(super) const ANY_ADDRESS: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];
pub(super) const EVERYWHERE: [IpNet; 2] = [IpNet::new_assert(ANY_ADDRESS[0], 0), IpNet::new_assert(ANY_ADDRESS[1], 0)];
const LINK_LOCAL: IpNet = IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10);
const LOOPBACK: [IpNet; 2] = [
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(127, 0, 0, 0)), 8),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::LOCALHOST), 128),
];

/// A node's networks, each with the index of its interface.
pub(super) struct Host {
    /// With their prefix lengths. Floating addresses are left out.
    pub addresses: Vec<(IpNet, u32)>,
    pub routes: Vec<(IpNet, u32)>,
    /// The floating addresses of any package.
    pub floating: Vec<IpAddr>,
}

impl Host {
    pub(super) fn read() -> Result<Self> {
        let all = Route::open()?.addresses()?;
        let floating = all.iter().filter(|it| it.ours).map(|it| it.ip).collect();
        let own = all.into_iter().filter(|it| !it.ours && !it.ip.is_loopback());
        let addresses = own.filter_map(|it| Some((IpNet::new(it.ip, it.prefix).ok()?, it.index))).collect();
        let mut routes = Vec::new();
        for family in [AddressFamily::Inet, AddressFamily::Inet6] {
            for route in table_routes(family, MAIN_TABLE, |_| true)? {
                routes.extend(route.next_hop.iter().flat_map(|hop| hop.interfaces()).map(|index| (route.to, index)));
            }
        }
        Ok(Self { addresses, routes, floating })
    }

    /// For rules that every clone takes to another node, which may be on any network.
    pub(super) fn add_unknown_networks(&mut self) {
        const NO_INTERFACE: u32 = 0;
        self.routes.extend(EVERYWHERE.map(|network| (network, NO_INTERFACE)));
    }

    /// The narrowest of the node's subnets that contains the address.
    fn subnet_of(&self, address: IpAddr) -> Option<IpNet> {
        let subnets = self.addresses.iter().map(|(own, _)| own.trunc());
        subnets.filter(|subnet| subnet.contains(&address)).max_by_key(IpNet::prefix_len)
    }

    fn addresses_on(&self, interface: u32) -> impl Iterator<Item = IpAddr> {
        let own = self.addresses.iter().filter(move |(_, index)| *index == interface);
        own.map(|(own, _)| own.addr()).filter(|address| !LINK_LOCAL.contains(address))
    }
}

/// What changes when a server starts to listen on all addresses.
pub(super) struct Opening {
    /// The networks that get access, the narrowest first.
    new: Vec<IpNet>,
    /// Those that have it already. As in a routing table, each takes precedence only over wider networks.
    old: Vec<IpNet>,
    intended: Vec<IpNet>,
    /// What `samenet` matches.
    pub subnets: Vec<IpNet>,
}

impl Opening {
    pub(super) fn new(host: &Host, listened: &[IpAddr], given: &IntendedNetworks) -> Self {
        let mut intended: Vec<IpNet> = given.package.iter().map(IpNet::trunc).chain(LOOPBACK).collect();
        intended.extend(given.package.iter().filter_map(|floating| host.subnet_of(floating.addr())));
        intended.extend(given.nodes.iter().map(|node| host.subnet_of(*node).unwrap_or_else(|| usual_subnet(*node))));

        let served: Vec<IpNet> = listened.iter().filter_map(|address| host.subnet_of(*address)).collect();
        let is_in = |networks: &[IpNet], address: IpAddr| networks.iter().any(|network| network.contains(&address));
        let is_reachable = |network: IpNet, interface: u32| {
            let is_same_family = |address: &IpAddr| address.is_ipv4() == network.addr().is_ipv4();
            if listened.iter().any(|it| it.is_unspecified() && is_same_family(it)) || served.contains(&network) {
                return true;
            }
            // The subnet of another package's address, whose clients would reach the server at that address.
            if network.prefix_len() > 0 && host.floating.iter().any(|it| network.contains(it) && !is_in(&served, *it)) {
                return false;
            }
            // Link-local clients are the neighbours on that interface, by other addresses.
            if LINK_LOCAL.contains(&network) {
                return host.addresses_on(interface).any(|own| is_in(&served, own) || is_in(&intended, own));
            }
            let mut own = host.addresses_on(interface).filter(is_same_family).peekable();
            own.peek().is_some() && own.all(|own| is_in(&served, own))
        };

        let attached = host.addresses.iter().map(|(own, interface)| (own.trunc(), *interface));
        let subnets = attached.clone().map(|(subnet, _)| subnet).collect();
        // No router forwards link-local traffic, so a default route does not include it.
        let mut old = vec![LINK_LOCAL];
        let mut new = Vec::new();
        // An address without a subnet has no neighbours.
        let attached = attached.filter(|(subnet, _)| subnet.prefix_len() < subnet.max_prefix_len());
        for (network, interface) in attached.chain(host.routes.iter().copied()) {
            if is_reachable(network, interface) { old.push(network) } else { new.push(network) }
        }
        new.sort_by_key(|network| Reverse(network.prefix_len()));
        Self { new, old, intended, subnets }
    }

    /// A part of `admitted` with clients that are new, and neither intended nor `taken`.
    pub(super) fn new_part(&self, admitted: IpNet, taken: &[IpNet]) -> Option<IpNet> {
        self.new.iter().find_map(|new| {
            let part = if new.contains(&admitted) { admitted } else { admitted.contains(new).then_some(*new)? };
            let narrower = self.old.iter().filter(|old| old.prefix_len() > new.prefix_len());
            let harmless: Vec<IpNet> = narrower.chain(&self.intended).chain(taken).copied().collect();
            (!IpNet::aggregate(&harmless).iter().any(|network| network.contains(&part))).then_some(part)
        })
    }
}

/// For a node behind a router, whose prefix length is not known here.
fn usual_subnet(address: IpAddr) -> IpNet {
    IpNet::new_assert(address, if address.is_ipv4() { 24 } else { 64 }).trunc()
}
