//! Reacts to link, address and route events. Restores addresses that were deleted or whose interface has returned, and
//! announces changed MAC addresses.
//!
//! A link failure does not release an active address. It is reported, and the planner decides whether to move the
//! package.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use nix::errno::Errno;

use super::IpEvent;
use super::announcing::Announcing;
use super::start::use_send_only_tap;
use super::worker::{Held, Phase, Worker};
use crate::engine::HolderTime;
use crate::host::netlink::nft::Seat;
use crate::host::netlink::route::{Address, FloatingAddress, Link, host_prefix};
use crate::host::netlink::secondaries::promote_secondaries;
use crate::host::netlink::watch::Change;
use crate::keeper_protocol::Place;

/// An address that is deleted more often than this within [`RESTORE_WINDOW`] is abandoned.
const RESTORES_MAX: u32 = 20;
const RESTORE_WINDOW: Duration = Duration::from_mins(1);

/// How long an interface may reject an address. A restarting network manager briefly disables IPv6.
const RESTORE_TIMEOUT: Duration = Duration::from_secs(5);
/// Retry delay after listing the interfaces has failed.
const LIST_RETRY: Duration = Duration::from_secs(1);

/// Rate limit for restoring an address.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct RestoreLimit {
    since: HolderTime,
    times: u32,
}

impl RestoreLimit {
    /// Counts a restore. Returns false if the limit is exceeded.
    fn try_count(&mut self, now: HolderTime) -> bool {
        if now.since(self.since) >= RESTORE_WINDOW {
            *self = Self { since: now, times: 0 };
        }
        self.times += 1;
        self.times <= RESTORES_MAX
    }
}

impl Worker {
    /// Applies a batch of netlink events, and then reconciles with the kernel at most once.
    pub(crate) fn links_changed(&mut self, changes: Vec<Change>) {
        let mut needs_reconcile = false;
        let is_readdressed = changes.iter().any(|change| match change {
            Change::AddressNew(address) | Change::AddressGone(address) => !address.ours,
            other => matches!(other, Change::Missed),
        });
        if is_readdressed {
            self.find_subnet_interfaces();
        }
        for change in changes {
            match change {
                Change::Link(link) => needs_reconcile |= self.link_updated(&link, false),
                Change::Moved(link) => needs_reconcile |= self.link_updated(&link, true),
                Change::LinkGone { index } => self.link_gone(index),
                Change::AddressNew(address) => needs_reconcile |= self.affects_routes(&address),
                Change::AddressGone(address) => {
                    let is_it = |held: &Held| (held.ip.address, held.link.index) == (address.ip, address.index);
                    needs_reconcile |= self.held.values().any(is_it) || self.affects_routes(&address);
                }
                Change::RouteGone { index } => {
                    needs_reconcile |= self.routes.iter().any(|route| route.index == index)
                        || self.held.values().any(|held| held.link.index == index && !held.options.routes.is_empty());
                }
                Change::Missed => needs_reconcile = true,
            }
        }
        if needs_reconcile {
            self.reconcile();
        }
    }

    /// Looks up the interfaces that packages identify by their subnet.
    pub(crate) fn find_subnet_interfaces(&mut self) {
        let route = &mut self.route;
        self.interfaces.resolve_subnets(|subnet| {
            route.links_on(subnet).unwrap_or_default().iter().map(|link| link.index).collect()
        });
    }

    /// Reports the set of failed interfaces if it has changed.
    pub(crate) fn report_interfaces(&mut self) {
        let holding: BTreeMap<&str, u32> =
            self.held.values().map(|held| (held.ip.device.as_str(), held.link.index)).collect();
        let now = self.clock.now();
        let before = self.interfaces.reported();
        let Some(dead) = self.interfaces.take_changes(&holding, now) else { return };
        for (place, held) in self.held.iter().filter(|(_, held)| !before.contains_key(&held.ip.device)) {
            if let Some(why) = dead.get(&held.ip.device) {
                let text = format!("{} {why}: clients cannot reach {}", held.ip.device, held.ip.address);
                self.note(Some(&place.package), text);
            }
        }
        self.emit(IpEvent::DeadInterfaces(dead));
    }

    /// Whether this is one of the node's own subnet addresses on an interface with a floating address, and so may
    /// affect the routes.
    fn affects_routes(&self, address: &Address) -> bool {
        !address.ours
            && address.prefix < host_prefix(address.ip)
            && self.held.values().any(|held| held.link.index == address.index)
    }

    fn places_on(&self, index: u32) -> Vec<Place> {
        self.held.iter().filter(|(_, held)| held.link.index == index).map(|(place, _)| place.clone()).collect()
    }

    /// Handles a link update and returns whether reconciliation is needed. `moved` forces announcements even if the
    /// link looks unchanged, as after a bond failover or a VM migration.
    fn link_updated(&mut self, link: &Link, moved: bool) -> bool {
        let old = self.interfaces.at(link.index).cloned();
        self.interfaces.update(link);
        if old.as_ref() == Some(link) && !moved {
            return false;
        }
        let places = self.places_on(link.index);
        if let Some(old) = old.as_ref().filter(|old| old.name != link.name && !places.is_empty()) {
            self.hook_again(&old.name, link, &places);
        }
        let healthy = |link: &Link| self.interfaces.fault_of(Some(link)).is_none();
        let link_changed =
            healthy(link) && (moved || old.as_ref().is_none_or(|old| !healthy(old) || old.mac != link.mac));
        // A bridge does not propagate the failover of a bond below it.
        let uplink_changed = link.is_lit() && (moved || old.as_ref().is_some_and(|old| !old.is_lit()));
        let now = self.now();
        for held in self.held.values_mut() {
            let is_its_own = held.link.index == link.index;
            if is_its_own {
                held.link = link.clone();
            }
            let needs_announcement = if is_its_own {
                link_changed
            } else {
                uplink_changed && self.interfaces.leaves_by(held.link.index, link)
            };
            if matches!(held.phase, Phase::Up(_)) && needs_announcement {
                held.phase = Phase::Up(Announcing::begin(now));
            }
        }
        // An interface that goes down loses its routes and IPv6 addresses.
        let came_up = link.up && old.is_none_or(|old| !old.up || old.master != link.master);
        came_up && (!places.is_empty() || self.held.values().any(|held| held.awaits(link)))
    }

    /// Handles the removal of an interface. Its active addresses stay held and are restored if it returns.
    fn link_gone(&mut self, index: u32) {
        self.interfaces.remove(index);
        self.routes.retain(|route| route.index != index);
        let places = self.places_on(index);
        if places.is_empty() {
            return;
        }
        for place in &places {
            self.lifetimes.release(place);
            match self.held.get_mut(place) {
                Some(held) if held.is_up() => {
                    // Clear the index, which the kernel may reuse.
                    (held.phase, held.link.index, held.tap) = (Phase::Detached { until: None }, 0, None);
                }
                Some(_) => self.lapse(place, "the address's interface was removed"),
                None => {}
            }
        }
        // A ruleset that names a missing interface could not be rebuilt later.
        let mut next = self.shape.clone();
        next.devices.remove(&index);
        if let Err(e) = self.reshape(next) {
            self.note(None, format!("cannot delete the guard rules of a removed interface: {e}"));
        }
    }

    /// Reconciles the held addresses and their routes with the kernel's state.
    pub(crate) fn reconcile(&mut self) {
        self.addresses.invalidate();
        let (links, addresses) = match (self.route.links(), self.addresses.list(&mut self.route)) {
            (Ok(links), Ok(addresses)) => (links, addresses),
            (Err(e), _) | (_, Err(e)) => {
                self.postpone_restores();
                return self.note(None, format!("cannot read the state of network interfaces after a change: {e}"));
            }
        };
        let gone: Vec<u32> = self.interfaces.indexes().filter(|i| links.iter().all(|link| link.index != *i)).collect();
        for index in gone {
            self.link_gone(index);
        }
        for link in &links {
            self.link_updated(link, false);
        }
        let there: BTreeSet<_> = addresses.iter().map(|address| (address.ip, address.index)).collect();
        let is_missing = |held: &Held| match held.phase {
            Phase::Up(_) => !there.contains(&(held.ip.address, held.link.index)),
            // Even if it is there: a renewal that coincides with the deletion adds the address again.
            Phase::Detached { .. } => true,
            Phase::Probing { .. } | Phase::Stuck { .. } => false,
        };
        let missing = self.held.iter().filter(|(_, held)| is_missing(held)).map(|(place, _)| place.clone());
        for place in missing.collect::<Vec<_>>() {
            self.restore_missing(&place, &links);
        }
        self.yield_subnets(&addresses);
        self.sync_subnet_routes(&addresses, None, true);
        self.restore_listed_routes();
        self.sources.refresh_at(self.clock.now());
    }

    /// Postpones pending retries, which would otherwise fail in a tight loop.
    fn postpone_restores(&mut self) {
        let now = self.now();
        for held in self.held.values_mut() {
            if let Phase::Detached { until: Some(until) } = &mut held.phase {
                *until = (*until).max(now + LIST_RETRY);
            }
        }
    }

    /// Restores a held address that is missing from its interface, or waits for the interface.
    fn restore_missing(&mut self, place: &Place, links: &[Link]) {
        // A keeper that resumes after a long stall finds its addresses expired before it learns that the element is lost.
        if !self.lifetimes.has_lease() {
            return self.lapse(place, "this node's lease has expired");
        }
        let now = self.now();
        let Some(held) = self.held.get_mut(place) else { return };
        let previous = held.phase;
        let address = held.ip.address;
        let was_detached = matches!(previous, Phase::Detached { .. });
        let Some(link) = links.iter().find(|link| link.up && (link.index == held.link.index || held.awaits(link)))
        else {
            held.phase = Phase::Detached { until: None };
            return;
        };
        let device = &link.name;
        if !was_detached && !held.restores.try_count(now) {
            let why = format!(
                "another process keeps deleting the address from {device} ({RESTORES_MAX} times within \
                 {RESTORE_WINDOW:?}); configure the network manager to ignore floating IPs"
            );
            return self.lapse(place, &why);
        }
        if let Err(why) = self.set_again(place, link) {
            let until = match previous {
                Phase::Detached { until: Some(until) } => until,
                _ => now + RESTORE_TIMEOUT,
            };
            if until <= now {
                return self
                    .lapse(place, &format!("the address disappeared from {device} and cannot be restored: {why}"));
            }
            if let Some(held) = self.held.get_mut(place) {
                held.phase = Phase::Detached { until: Some(until) };
            }
            return;
        }
        let text = if was_detached {
            format!("{device} is available again, and {address} was restored")
        } else {
            format!(
                "restored {address} on {device} after another process deleted it (possibly ip addr flush or a network \
                 manager restart); to stop the package on this node and remove the address, run `pkgctl stop {}`",
                place.package
            )
        };
        self.note(Some(&place.package), text);
    }

    /// Adds the guard rules before the address, as a start does. No probe is needed, because the lease proves
    /// ownership.
    fn set_again(&mut self, place: &Place, link: &Link) -> Result<(), String> {
        let Some(held) = self.held.get(place) else { return Ok(()) };
        let floating = FloatingAddress { index: link.index, ..held.floating() };
        let ip = floating.ip;
        if held.shows_subnet() {
            // The interface may be a new one.
            promote_secondaries(&link.name).map_err(|e| format!("cannot set promote_secondaries: {e}"))?;
        }
        let mut next = self.shape.clone();
        next.devices.insert(link.index, link.name.clone());
        if let Some(seat) = next.addresses.get(&ip).copied() {
            next.addresses.insert(ip, Seat { device: link.index, ..seat });
        }
        if next != self.shape {
            self.reshape(next).map_err(|e| format!("cannot guard the address on that interface: {e}"))?;
        }
        match self.lifetimes.add(&mut self.route, place, floating.clone()) {
            Ok(()) => {}
            Err(e) if e.refusal() == Some(Errno::EEXIST) => self.lifetimes.adopt(place, floating),
            Err(e) => return Err(e.to_string()),
        }
        let now = self.now();
        if let Some(held) = self.held.get_mut(place) {
            (held.link, held.phase) = (link.clone(), Phase::Up(Announcing::begin(now)));
            use_send_only_tap(held, &self.closer);
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn restoring_an_address_is_rate_limited() {
        let mut restores = RestoreLimit::default();
        let at = |ms: u64| HolderTime::from_millis(100_000 + ms);
        assert!((0..20).all(|n| restores.try_count(at(n))));
        assert!(!restores.try_count(at(21)));
        assert!(restores.try_count(at(60_001)), "a minute later it may be somebody else");
    }
}
