//! Keeps a route to each subnet that contains a floating address. These routes have a lower priority than those of the
//! node's own addresses, which can therefore come and go independently.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use nix::errno::Errno;

use super::worker::{Phase, Worker};
use crate::host::netlink::route::{Address, host_prefix};
use crate::host::netlink::subnet::{Subnet, SubnetRoute};
use crate::keeper_protocol::Place;

impl Worker {
    /// Updates the routes to match the held addresses without `except`. A route thus gets a new source before the kernel
    /// would delete it together with `except`. `again` re-adds known routes, which another process may have deleted.
    pub(crate) fn sync_subnet_routes(&mut self, all: &[Address], except: Option<&Place>, again: bool) {
        let wanted = self.wanted_routes(all, except);
        for route in wanted.iter().filter(|route| again || !self.routes.contains(route)).copied().collect::<Vec<_>>() {
            match self.route.add_route(&route) {
                Ok(()) => drop(self.routes.insert(route)),
                // Retried when the interface comes up.
                Err(e) if matches!(e.refusal(), Some(Errno::ENETDOWN | Errno::ENODEV)) => {}
                Err(e) => self.note(None, format!("{e}; this node may be unable to reach clients on that subnet")),
            }
        }
        for route in self.routes.difference(&wanted).copied().collect::<Vec<_>>() {
            self.routes.remove(&route);
            if let Err(e) = self.route.delete_route(&route) {
                self.note(None, format!("{e}; this node may misroute traffic to that subnet. Check `ip route`"));
            }
        }
    }

    fn wanted_routes(&self, all: &[Address], except: Option<&Place>) -> BTreeSet<SubnetRoute> {
        let mut sources: BTreeMap<(u32, Subnet), Vec<IpAddr>> = BTreeMap::new();
        for (place, held) in &self.held {
            let Some(subnet) = Subnet::of(held.ip.address, held.ip.prefix) else { continue };
            if !matches!(held.phase, Phase::Detached { .. }) && Some(place) != except {
                sources.entry((held.link.index, subnet)).or_default().push(held.ip.address);
            }
        }
        // A longer prefix wins regardless of metric, so the node would use a floating source address for part of its
        // own network.
        let is_held = |address: &Address| self.held.values().any(|held| held.ip.address == address.ip);
        let own: Vec<&Address> = all.iter().filter(|it| it.prefix < host_prefix(it.ip) && !is_held(it)).collect();
        sources.retain(|(index, subnet), _| !own.iter().any(|a| a.index == *index && subnet.is_inside(a)));
        let route = |((index, to), ips): (&(u32, Subnet), &Vec<IpAddr>)| {
            let present = self.routes.iter().find(|route| (route.index, route.to) == (*index, *to));
            let present = present.and_then(|route| route.source).filter(|source| ips.contains(source));
            // IPv6 selects the source automatically, and prefers other addresses to floating ones.
            let source = present.or_else(|| ips.first().copied()).filter(IpAddr::is_ipv4);
            SubnetRoute { to: *to, index: *index, table: self.interfaces.table_of(*index), source }
        };
        sources.iter().map(route).collect()
    }
}
