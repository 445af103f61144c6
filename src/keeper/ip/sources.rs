//! Keeps the kernel's routing table and rules for `source_for` equal to those that `source_table` computes.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ipnet::IpNet;
use netlink_packet_route::AddressFamily;

use super::source_table::{self, Destination};
use super::worker::{Held, Phase, Worker};
use crate::engine::HolderTime;
use crate::host::netlink::NetlinkError;
use crate::host::netlink::source::{FAMILIES, SOURCE_TABLE, TooManyRoutes, family_of, routes_to, table_routes};
use crate::keeper_protocol::Place;

/// How often the main table is read again. Route events would cost more on a router, whose routes change by the thousand.
const REFRESH_EVERY: Duration = Duration::from_secs(1);
/// With a large main table, the pause is this many times as long as the refresh.
const PAUSE_FACTOR: u32 = 20;

#[derive(Debug, Default)]
pub(super) struct Sources {
    /// `None` until the keeper has passed it on. The table of an adopted address stays unchanged until then.
    infrastructure: Option<BTreeSet<IpAddr>>,
    due: Option<HolderTime>,
    /// The last error, which is logged only once.
    error: Option<String>,
}

impl Sources {
    pub(crate) fn set_infrastructure(&mut self, hosts: BTreeSet<IpAddr>, now: HolderTime) {
        self.infrastructure = Some(hosts);
        self.refresh_at(now);
    }

    pub(crate) fn refresh_at(&mut self, time: HolderTime) {
        self.due = Some(time);
    }

    pub fn due(&self) -> Option<HolderTime> {
        self.due
    }
}

#[derive(Debug, thiserror::Error)]
enum SourceError {
    #[error("{0}; `source_for` needs a kernel with policy routing, and routing table {SOURCE_TABLE} for itself")]
    Netlink(#[from] NetlinkError),
    #[error("{0}; list smaller networks")]
    TooManyRoutes(#[from] TooManyRoutes),
}

fn has_source_for(held: &Held) -> bool {
    !held.options.source_destinations.is_empty()
}

impl Worker {
    /// Makes a new address the source for its destinations.
    pub(crate) fn add_source(&mut self, place: &Place) -> Result<(), String> {
        let Some(held) = self.held.get(place).filter(|held| has_source_for(held)) else { return Ok(()) };
        let address = held.ip.address;
        if self.interfaces.table_of(held.link.index).is_some() {
            return Err(format!("{} is in a VRF, which `source_for` does not support; use `routes`", held.link.name));
        }
        self.take_infrastructure();
        self.sources.refresh_at(self.clock.now() + REFRESH_EVERY);
        self.sync_sources(family_of(address), None)
            .map_err(|e| format!("cannot make {address} the source address: {e}"))
    }

    /// Must precede the deletion of the address, which would leave its routes in the table.
    pub(crate) fn remove_source(&mut self, place: &Place) {
        let Some(held) = self.held.get(place).filter(|held| has_source_for(held)) else { return };
        let address = held.ip.address;
        if let Err(e) = self.sync_sources(family_of(address), Some(place)) {
            let text = format!("cannot stop using {address} as the source address: {e}");
            self.note(Some(&place.package), text);
            self.sources.error = Some(e.to_string());
            self.sources.refresh_at(self.clock.now() + REFRESH_EVERY);
        }
    }

    /// Follows changes of the main table and the infrastructure, and restores what another program has deleted.
    pub(crate) fn refresh_sources(&mut self) {
        let began = self.now();
        let is_due = self.sources.due.take_if(|due| *due <= began).is_some();
        if !is_due || (self.sources.error.is_none() && !self.held.values().any(has_source_for)) {
            return;
        }
        let results = FAMILIES.map(|family| self.sync_sources(family, None));
        let error = results.into_iter().find_map(Result::err).map(|e| e.to_string());
        if error != self.sources.error
            && let Some(error) = &error
        {
            let affected = self.held.iter().filter(|(_, held)| has_source_for(held));
            let packages: BTreeSet<_> = affected.map(|(place, _)| place.package.clone()).collect();
            let text = format!("cannot update the routes that select a floating source address: {error}");
            if packages.is_empty() {
                self.note(None, text.clone());
            }
            for package in &packages {
                self.note(Some(package), text.clone());
            }
        }
        self.sources.error = error;
        let now = self.now();
        self.sources.refresh_at(now + REFRESH_EVERY.max(now.since(began) * PAUSE_FACTOR));
    }

    fn destinations(&self, family: AddressFamily, except: Option<&Place>) -> Vec<Destination> {
        let mut all = Vec::new();
        for (place, held) in &self.held {
            let source = held.ip.address;
            let is_configured = matches!(held.phase, Phase::Probing { .. } | Phase::Up(_));
            if is_configured
                && family_of(source) == family
                && Some(place) != except
                && !self.leaving.contains_key(place)
            {
                let destination =
                    |network: &IpNet| Destination { network: *network, source, interface: held.link.index };
                all.extend(held.options.source_destinations.iter().map(destination));
            }
        }
        all
    }

    fn sync_sources(&mut self, family: AddressFamily, except: Option<&Place>) -> Result<(), SourceError> {
        let destinations = self.destinations(family, except);
        let present = table_routes(family, SOURCE_TABLE, |_| true)?;
        // These come first, because no later error may keep a released address in use.
        let is_released = |source: IpAddr| destinations.iter().all(|it| it.source != source);
        for route in present.iter().filter(|route| route.source.is_some_and(is_released)) {
            self.route.delete_table_route(route)?;
        }
        if destinations.is_empty() {
            self.route.delete_source_rules(&[family])?;
            return Ok(present.iter().try_for_each(|route| self.route.delete_table_route(route))?);
        }
        let Some(infrastructure) = &self.sources.infrastructure else { return Ok(()) };
        let networks: Vec<IpNet> = destinations.iter().map(|it| it.network).collect();
        let main = routes_to(family, &networks)?;
        // Without the main table's routes, traffic has the node's own source. Outdated copies could lose it.
        let wanted = source_table::compute(&destinations, main.as_deref().unwrap_or_default(), infrastructure);
        // The exceptions must exist before the routes that cover them.
        let (exceptions, routes): (Vec<_>, Vec<_>) =
            wanted.values().filter(|route| !present.contains(route)).partition(|route| route.source.is_none());
        for route in exceptions.into_iter().chain(routes) {
            self.route.set_table_route(route)?;
        }
        let (exceptions, routes): (Vec<_>, Vec<_>) =
            present.iter().filter(|route| !wanted.contains_key(&route.to)).partition(|route| route.source.is_none());
        for route in routes.into_iter().chain(exceptions) {
            self.route.delete_table_route(route)?;
        }
        main?;
        Ok(self.route.add_source_rules(family)?)
    }
}
