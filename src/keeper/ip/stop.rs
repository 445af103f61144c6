//! Releases an address, on request or because the lease element was lost.

use std::net::IpAddr;
use std::time::Duration;

use super::AddressAction;
use super::worker::{Held, Phase, Worker};
use crate::host::netlink::nft::{Path, Seat};
use crate::host::netlink::route::Address;
use crate::keeper_protocol::Place;

/// How long a stop waits for connections to be closed. The address stays reachable meanwhile, subject to the lease.
const CONNECTIONS_WITHIN: Duration = Duration::from_millis(500);
/// Retry interval after a failed removal.
const RETRY: Duration = Duration::from_millis(250);

impl Worker {
    /// Begins a graceful stop. Sockets are destroyed while the address is still reachable, so that clients receive a
    /// reset and reconnect immediately. Succeeds if the address is not held.
    pub fn stop(&mut self, place: &Place) {
        match self.held.get(place).map(|held| (held.phase, (held.ip.address, held.scope()))) {
            None => return self.done(place, AddressAction::Down),
            Some((Phase::Probing { .. }, _)) => {
                self.failed(place, AddressAction::Up, "the address was stopped while it was starting".into());
            }
            Some((Phase::Up(_) | Phase::Detached { .. }, address)) => {
                // First, or programs would reconnect from the address.
                self.remove_source(place);
                if self.connections.end(address) {
                    self.leaving.insert(place.clone(), self.now() + CONNECTIONS_WITHIN);
                    return;
                }
            }
            Some((Phase::Stuck { .. }, _)) => {}
        }
        self.finish_stop(place);
    }

    /// Completes the stops whose connections have been closed.
    pub(crate) fn handle_closed_connections(&mut self) {
        while let Some(ended) = self.connections.ended() {
            if let Some(error) = ended.error {
                self.note(None, format!("{error}; the affected clients will wait until they time out"));
            }
            let has_ended = |place: &&Place| {
                self.held.get(*place).is_some_and(|held| ended.of.contains(&(held.ip.address, held.scope())))
            };
            for place in self.leaving.keys().filter(has_ended).cloned().collect::<Vec<_>>() {
                self.finish_stop(&place);
            }
        }
    }

    /// Completes a graceful stop.
    pub(crate) fn finish_stop(&mut self, place: &Place) {
        self.leaving.remove(place);
        // Delete without blocking first: the lease still applies, and the next step waits only for the address, not for
        // the rules.
        match self.delete(place).or_else(|_| self.withdraw(place)) {
            Ok(()) => {
                self.done(place, AddressAction::Down);
                self.clear(place);
            }
            Err(why) => {
                self.retry_later(place);
                self.failed(place, AddressAction::Down, why);
            }
        }
    }

    /// Removes an address that has lost its element or interface. Its sockets are destroyed too, so that old
    /// connections cannot resume if the address returns.
    pub fn lapse(&mut self, place: &Place, why: &str) {
        let Some(held) = self.held.get(place) else { return };
        let address = (held.ip.address, held.scope());
        let phase = held.phase;
        let left = self.remove_address(place).err();
        self.connections.end(address);
        if self.leaving.remove(place).is_some() {
            // A stop was in progress, so report its result.
            return left.map_or_else(
                || self.done(place, AddressAction::Down),
                |left| self.failed(place, AddressAction::Down, left),
            );
        }
        let remains = left.is_some();
        let why = left.map_or_else(|| why.to_owned(), |left| format!("{why}. Cleanup also failed: {left}"));
        match phase {
            Phase::Up(_) | Phase::Detached { .. } if remains => self.failed(place, AddressAction::Down, why),
            Phase::Up(_) | Phase::Detached { .. } => self.lapsed(place, why),
            Phase::Probing { .. } => self.report_failed_start(place, why),
            // Already reported.
            Phase::Stuck { .. } => {}
        }
    }

    /// Removes all active addresses, because their shared element is gone.
    pub(crate) fn lapse_all(&mut self, why: &str) {
        self.grant = None;
        let open = self.held.iter().filter(|(_, held)| held.is_up());
        for place in open.map(|(place, _)| place.clone()).collect::<Vec<_>>() {
            self.lapse(&place, why);
        }
    }

    /// Blocks the address, deletes it and then removes its rules, so that it is never unguarded. On an error, the
    /// address stays held and the removal is retried.
    pub(crate) fn remove_address(&mut self, place: &Place) -> Result<(), String> {
        match self.withdraw(place) {
            Ok(()) => self.clear(place),
            Err(why) => {
                self.retry_later(place);
                return Err(why);
            }
        }
        Ok(())
    }

    fn retry_later(&mut self, place: &Place) {
        let retry = self.now() + RETRY;
        if let Some(held) = self.held.get_mut(place) {
            held.phase = Phase::Stuck { retry };
        }
    }

    /// Removes the record and rules of a deleted address, and the lease element if it was the last address.
    fn clear(&mut self, place: &Place) {
        let ip = self.held.get(place).map(|held| held.ip.address);
        let ip = ip.filter(|ip| self.on_other_links(place, *ip).next().is_none());
        if let Some(Err(e)) = ip.map(|ip| self.record.remove(ip)) {
            self.note(
                Some(&place.package),
                format!("cannot update the address record: {e}; check the free space in the runtime directory (normally /run/pkgctl)"),
            );
        }
        self.revoke_with_last();
        self.remove_rules(place);
        if let Some(left) = self.held.remove(place).filter(Held::shows_subnet) {
            self.pass_on_subnet(&left);
        }
    }

    /// Revokes the element if only one address is held. Even if that fails, renewals stop and the element expires
    /// within a slice.
    fn revoke_with_last(&mut self) {
        if self.held.len() == 1
            && self.grant.take().is_some()
            && let Err(e) = self.renewer.revoke()
        {
            self.note(None, format!("cannot block floating addresses now: {e}; the kernel will block them shortly"));
        }
    }

    /// Blocks and deletes an address.
    fn withdraw(&mut self, place: &Place) -> Result<(), String> {
        let Some((ip, prefix)) = self.held.get(place).map(|held| (held.ip.clone(), held.prefix)) else { return Ok(()) };
        // Delete it even if blocking fails, because it would otherwise keep responding after the lease expires.
        let blocked = self.block(place);
        self.delete(place).map_err(|e| {
            let state = match blocked {
                Ok(()) => "the address remains blocked".to_owned(),
                Err(block_error) => format!(
                    "{block_error}, SO IT KEEPS RESPONDING, even after this node's lease expires. Two nodes may answer on \
                     the address: remove it immediately"
                ),
            };
            format!(
                "{e}; {state}. The keeper keeps retrying; to remove the address manually, run: ip addr del {}/{} dev \
                 {}",
                ip.address,
                prefix,
                ip.device
            )
        })
    }

    /// Deletes every instance of an address. Another process may have added it again, with a subnet prefix or on
    /// another interface, where it would outlive the lease unguarded. One on `lo` belongs to a real server of IPVS.
    fn delete(&mut self, place: &Place) -> Result<(), String> {
        self.lifetimes.release(place);
        self.remove_source(place);
        let Some(held) = self.held.get(place) else { return Ok(()) };
        let ip = held.ip.address;
        let index = held.link.index;
        let scope = held.scope();
        let is_link_local = held.ip.is_link_local();
        let is_instance = |address: &&Address| {
            address.ip == ip && (address.index == index || !is_link_local) && !address.is_on_loopback()
        };
        let Ok(all) = self.addresses.list(&mut self.route) else {
            return self.route.delete_address(ip, held.prefix, index).map_err(|e| e.to_string());
        };
        self.delete_listed_routes(place);
        self.sync_subnet_routes(&all, Some(place), false);
        self.delete_matching(&all, is_instance)?;
        if self.route.may_have_ipv6(ip, scope) {
            let all = self.route.addresses().map_err(|e| e.to_string())?;
            self.delete_matching(&all, is_instance)?;
        }
        Ok(())
    }

    fn delete_matching(&mut self, all: &[Address], matches: impl Fn(&&Address) -> bool) -> Result<(), String> {
        for address in all.iter().filter(matches) {
            let device = self.interfaces.at(address.index).map_or("", |link| &link.name);
            self.route.delete_alone(address, all, device).map_err(|e| e.to_string())?;
        }
        Ok(())
    }

    /// Blocks all traffic of an address.
    fn block(&mut self, place: &Place) -> Result<(), String> {
        let Some(held) = self.held.get(place) else { return Ok(()) };
        let address = held.ip.address;
        let device = held.link.index;
        let mut next = self.shape.clone();
        next.addresses.insert(address, self.seat(place, address, Seat { device, path: Path::Shut }));
        self.reshape(next).map_err(|e| {
            // If this is the only address, revoking the element blocks it too.
            self.revoke_with_last();
            format!("{address} could not be blocked: {e}")
        })
    }

    /// Removes the rules of a deleted address. Rules that cannot be removed now are harmless.
    pub(crate) fn remove_rules(&mut self, place: &Place) {
        let Some(held) = self.held.get(place) else { return };
        let mut others = self.held.iter().filter(|(other, _)| *other != place);
        let mut next = self.shape.clone();
        let address = held.ip.address;
        match self.on_other_links(place, address).next() {
            Some(other) => {
                let seat = self.seat(place, address, Seat { device: other.link.index, path: Path::Shut });
                next.addresses.insert(address, seat);
            }
            None => drop(next.addresses.remove(&address)),
        }
        if !others.any(|(_, other)| other.link.index == held.link.index) {
            next.devices.remove(&held.link.index);
        }
        if let Err(e) = self.reshape(next) {
            self.note(Some(&place.package), format!("cannot delete the guard rules of a removed address: {e}"));
        }
    }

    /// The guard has one entry for a link-local address on all interfaces. It stays open while the address is up on another.
    pub(crate) fn seat(&self, place: &Place, address: IpAddr, wanted: Seat) -> Seat {
        let active = self.on_other_links(place, address).find(|other| other.is_up());
        active.map_or(wanted, |other| Seat { device: other.link.index, path: Path::Leased })
    }

    /// The other resources with this address, which must be link-local.
    fn on_other_links<'w>(&'w self, place: &'w Place, address: IpAddr) -> impl Iterator<Item = &'w Held> {
        self.held
            .iter()
            .filter(move |(other, held)| *other != place && held.ip.address == address)
            .map(|(_, held)| held)
    }

    pub fn forget(&mut self, place: &Place) {
        self.held.remove(place);
    }
}
