//! The routes to the subnets of the addresses held: each is there while any address of ours in its subnet is, and goes with
//! the last. Behind the routes of the node's own addresses they count for nothing, so those may come and go meanwhile.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use nix::errno::Errno;

use super::worker::{Phase, Worker};
use crate::host::netlink::route::Address;
use crate::host::netlink::subnet::{Subnet, SubnetRoute};
use crate::keeper_protocol::Place;

impl Worker {
    /// Makes the routes what the addresses held ask for, as if `but` were gone already: its subnet's route is another's then,
    /// before the kernel takes away what had that address as its source.
    /// `again`: somebody may have taken away what we made.
    pub fn mind_routes(&mut self, all: &[Address], but: Option<&Place>, again: bool) {
        let wanted = self.wanted_routes(all, but);
        for route in wanted.iter().filter(|route| again || !self.routes.contains(route)).copied().collect::<Vec<_>>() {
            match self.route.add_route(&route) {
                Ok(()) => drop(self.routes.insert(route)),
                // Its coming up brings us here again.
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

    fn wanted_routes(&self, all: &[Address], but: Option<&Place>) -> BTreeSet<SubnetRoute> {
        let mut sources: BTreeMap<(u32, Subnet), Vec<IpAddr>> = BTreeMap::new();
        for (place, held) in &self.held {
            let Some(subnet) = Subnet::of(held.ip.address, held.ip.prefix) else { continue };
            if !matches!(held.phase, Phase::Away { .. }) && Some(place) != but {
                sources.entry((held.link.index, subnet)).or_default().push(held.ip.address);
            }
        }
        // A smaller net goes first, whatever its metric: the node would speak to a part of its own network as a package.
        let ours: BTreeSet<IpAddr> = self.held.values().map(|held| held.ip.address).collect();
        let own: Vec<&Address> = all.iter().filter(|address| !ours.contains(&address.ip)).collect();
        sources.retain(|(index, subnet), _| !own.iter().any(|a| a.index == *index && subnet.is_inside(a)));
        let route = |((index, to), ips): (&(u32, Subnet), &Vec<IpAddr>)| {
            let present = self.routes.iter().find(|route| (route.index, route.to) == (*index, *to));
            let present = present.and_then(|route| route.source).filter(|source| ips.contains(source));
            // IPv6 chooses the source by itself, and a floating address last.
            let source = present.or_else(|| ips.first().copied()).filter(IpAddr::is_ipv4);
            SubnetRoute { to: *to, index: *index, table: self.interfaces.table_of(*index), source }
        };
        sources.iter().map(route).collect()
    }
}
