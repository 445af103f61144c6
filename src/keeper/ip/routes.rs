//! The routes that an address's definition lists. They are added after the address and deleted before it.

use super::worker::{Phase, Worker};
use crate::host::netlink::subnet::SourceRoute;
use crate::keeper_protocol::Place;

impl Worker {
    /// Adds the routes of an address, unless they exist.
    pub(crate) fn add_listed_routes(&mut self, place: &Place) -> Result<(), String> {
        let added = self.listed_routes(place).iter().try_for_each(|route| self.route.add_source_route(route));
        added.map_err(|e| format!("{e}; check that 'via' is reachable on the address's interface"))
    }

    /// IPv4 deletes a route with its source address, but IPv6 would keep it and use another source.
    pub(crate) fn delete_listed_routes(&mut self, place: &Place) {
        for route in self.listed_routes(place) {
            if let Err(e) = self.route.delete_source_route(&route) {
                self.note(Some(&place.package), format!("{e}; delete it with `ip route del`"));
            }
        }
    }

    /// Adds routes again after an interface was down, or another process has deleted them.
    pub(crate) fn restore_listed_routes(&mut self) {
        let usable = self.held.iter().filter(|(_, held)| matches!(held.phase, Phase::Up(_)) && held.link.up);
        for place in usable.map(|(place, _)| place.clone()).collect::<Vec<_>>() {
            if let Err(why) = self.add_listed_routes(&place) {
                self.note(Some(&place.package), why);
            }
        }
    }

    fn listed_routes(&self, place: &Place) -> Vec<SourceRoute> {
        let Some(held) = self.held.get(place).filter(|held| held.link.index != 0) else { return Vec::new() };
        let index = held.link.index;
        let source = held.ip.address;
        let table = self.interfaces.table_of(index);
        held.options
            .routes
            .iter()
            .map(|route| SourceRoute { to: route.to, via: route.via, index, table, source })
            .collect()
    }
}
