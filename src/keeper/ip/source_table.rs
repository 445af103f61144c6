//! Computes the routing table for `source_for`: the main table's routes to the listed destinations, each with the floating address as
//! its source, and exceptions. No I/O.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ipnet::IpNet;

use crate::host::netlink::source::TableRoute;

/// Link-local, multicast and broadcast destinations. Their traffic belongs to the node, such as that of a cloud's metadata service.
const LOCAL: [IpNet; 4] = [
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(169, 254, 0, 0)), 16),
    IpNet::new_assert(IpAddr::V4(Ipv4Addr::new(224, 0, 0, 0)), 3),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xfe80, 0, 0, 0, 0, 0, 0, 0)), 10),
    IpNet::new_assert(IpAddr::V6(Ipv6Addr::new(0xff00, 0, 0, 0, 0, 0, 0, 0)), 8),
];

/// An entry of `source_for`.
#[derive(Clone, Copy, Debug)]
pub(super) struct Destination {
    pub network: IpNet,
    pub source: IpAddr,
    /// The index of the source's interface.
    pub interface: u32,
}

/// The wanted routes, by destination.
pub(super) fn compute(
    destinations: &[Destination],
    main: &[TableRoute],
    infrastructure: &BTreeSet<IpAddr>,
) -> BTreeMap<IpNet, TableRoute> {
    let mut destinations = destinations.to_vec();
    // A smaller network overwrites the entries of a larger one.
    destinations.sort_by_key(|destination| destination.network.prefix_len());
    let mut table = BTreeMap::new();
    for Destination { network, source, interface } in destinations {
        let local = LOCAL.into_iter().filter(|local| network.contains(local) && network != *local);
        let hosts = infrastructure.iter().map(|host| IpNet::from(host.to_canonical()));
        let exceptions: Vec<IpNet> = local.chain(hosts.filter(|host| network.contains(host))).collect();
        // The network of a routed address, such as one on `lo`, is behind the gateway.
        let towards_source = lookup(main, source.into()).and_then(|route| route.next_hop.as_ref());
        let mut own = towards_source.map_or_default(|hop| hop.interfaces());
        own.push(interface);
        let inner = main.iter().map(|route| route.to).filter(|to| network.contains(to));
        for to in inner.chain([network]).filter(|to| !exceptions.iter().any(|exception| exception.contains(to))) {
            let Some(route) = lookup(main, to) else { continue };
            // Hosts behind another interface may have no route to the floating address, so only a network that is listed
            // itself gets it there. A default route names no network.
            let is_listed = to == network && network.prefix_len() > 0;
            let next_hop = route
                .next_hop
                .clone()
                .filter(|hop| is_listed || hop.interfaces().iter().all(|index| own.contains(index)));
            table
                .insert(to, next_hop.map_or(TableRoute::exception(to), |hop| TableRoute::with_source(to, source, hop)));
        }
        table.extend(exceptions.into_iter().map(|to| (to, TableRoute::exception(to))));
    }
    table
}

/// The route that the kernel uses for a network, apart from smaller networks in it.
fn lookup(routes: &[TableRoute], network: IpNet) -> Option<&TableRoute> {
    let covering = routes.iter().filter(|route| route.to.contains(&network));
    covering.min_by_key(|route| (Reverse(route.to.prefix_len()), route.metric))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::netlink::source::NextHop;

    /// The destinations with the floating source, each with the interface of its route, and the exceptions.
    fn table_for(network: &str, interface: u32) -> Vec<String> {
        let route = |to: &str, metric, index, gateway: Option<&str>| {
            let next_hop = Some(NextHop::through(index, gateway.map(|gateway| gateway.parse().unwrap())));
            TableRoute { to: to.parse().unwrap(), metric, source: None, next_hop }
        };
        let main = [
            route("0.0.0.0/0", 200, 3, None),
            route("0.0.0.0/0", 100, 1, Some("10.0.0.1")),
            route("10.0.0.0/24", 0, 1, None),
            route("10.30.0.0/16", 0, 1, Some("10.0.0.2")),
            route("10.41.0.0/16", 0, 2, Some("172.17.0.1")),
            route("172.17.0.0/16", 0, 2, None),
            TableRoute::exception("192.0.2.0/24".parse().unwrap()),
        ];
        let source = match interface {
            1 => "10.0.0.100",
            2 => "172.17.0.100",
            _ => "198.51.100.7",
        };
        let destination = Destination { network: network.parse().unwrap(), source: source.parse().unwrap(), interface };
        let table = compute(&[destination], &main, &["10.0.0.12".parse().unwrap()].into());
        let describe = |route: TableRoute| match route.next_hop {
            Some(hop) => format!("{} on {}", route.to, hop.interfaces()[0]),
            None => format!("except {}", route.to),
        };
        table.into_values().map(describe).collect()
    }

    #[test]
    fn a_default_route_spares_members_other_interfaces_and_unreachable_networks() {
        let expected = [
            "0.0.0.0/0 on 1",
            "10.0.0.0/24 on 1",
            "except 10.0.0.12/32",
            "10.30.0.0/16 on 1",
            "except 10.41.0.0/16",
            "except 169.254.0.0/16",
            "except 172.17.0.0/16",
            "except 192.0.2.0/24",
            "except 224.0.0.0/3",
        ];
        assert_eq!(table_for("0.0.0.0/0", 1), expected);
    }

    #[test]
    fn a_default_route_through_another_interface_is_spared() {
        let mut table = table_for("0.0.0.0/0", 2);
        table.retain(|route| !route.starts_with("except"));
        assert_eq!(table, ["10.41.0.0/16 on 2", "172.17.0.0/16 on 2"]);
    }

    #[test]
    fn a_routed_address_uses_the_interface_of_the_default_route() {
        assert_eq!(table_for("0.0.0.0/0", 9), table_for("0.0.0.0/0", 1));
    }

    #[test]
    fn a_listed_network_uses_its_route_on_any_interface_unless_it_is_a_member() {
        assert_eq!(table_for("10.20.0.0/16", 1), ["10.20.0.0/16 on 1"]);
        assert_eq!(table_for("10.41.0.0/16", 1), ["10.41.0.0/16 on 2"]);
        assert_eq!(table_for("10.40.0.0/15", 1), ["10.40.0.0/15 on 1", "except 10.41.0.0/16"]);
        assert_eq!(table_for("172.17.1.0/24", 1), ["172.17.1.0/24 on 2"]);
        assert_eq!(table_for("10.0.0.12/32", 1), ["except 10.0.0.12/32"]);
    }
}
