//! Giving an address up, by order or because its element has ended.

use std::time::Duration;

use super::AddressAction;
use super::worker::{Phase, Worker};
use crate::host::netlink::nft::{Path, Seat};
use crate::host::netlink::route::host_prefix;
use crate::keeper_protocol::Place;

/// For so long an address that is to go waits for the end of its connections. It is open until then, and bounded by the lease.
const CONNECTIONS_WITHIN: Duration = Duration::from_millis(500);
/// From one attempt to delete an address to the next.
const RETRY: Duration = Duration::from_millis(250);

impl Worker {
    /// A planned stop: the address's sockets are destroyed while the guard is open, so that clients see a reset and come
    /// back at once; then it is deleted. A resource that holds nothing has been stopped.
    pub fn stop(&mut self, place: &Place) {
        match self.held.get(place).map(|held| (held.phase, held.ip.address)) {
            None => return self.done(place, AddressAction::Down),
            Some((Phase::Probing { .. }, _)) => {
                self.failed(place, AddressAction::Up, "the address was stopped while it was starting".into());
            }
            Some((Phase::Up(_) | Phase::Away { .. }, address)) => {
                if self.connections.end(address) {
                    self.leaving.insert(place.clone(), self.now() + CONNECTIONS_WITHIN);
                    return;
                }
            }
            Some((Phase::Stuck { .. }, _)) => {}
        }
        self.take_down(place);
    }

    /// Goes on with those whose connections have ended.
    pub fn hear_of_connections(&mut self) {
        while let Some(ended) = self.connections.ended() {
            if let Some(trouble) = ended.trouble {
                self.note(None, format!("{trouble}; the affected clients will wait until they time out"));
            }
            let has_ended =
                |place: &&Place| self.held.get(*place).is_some_and(|held| ended.of.contains(&held.ip.address));
            for place in self.leaving.keys().filter(has_ended).cloned().collect::<Vec<_>>() {
                self.take_down(&place);
            }
        }
    }

    /// The end of a planned stop.
    pub fn take_down(&mut self, place: &Place) {
        self.leaving.remove(place);
        // Open until it is gone: the lease still bounds it, and what comes next waits for the address, not for our rules.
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

    /// An address that ended: its element is gone, or its interface. The sockets go too: a connection from before must
    /// not come back to life with the address.
    pub fn lapse(&mut self, place: &Place, why: &str) {
        let Some(held) = self.held.get(place) else { return };
        let (address, phase) = (held.ip.address, held.phase);
        let left = self.take_away(place).err();
        self.connections.end(address);
        if self.leaving.remove(place).is_some() {
            // That was asked for.
            return left.map_or_else(
                || self.done(place, AddressAction::Down),
                |left| self.failed(place, AddressAction::Down, left),
            );
        }
        let why = left.map_or_else(|| why.to_owned(), |left| format!("{why}. Cleanup also failed: {left}"));
        match phase {
            Phase::Up(_) | Phase::Away { .. } => self.lapsed(place, why),
            Phase::Probing { .. } => self.failed(place, AddressAction::Up, why),
            // Its end has been told.
            Phase::Stuck { .. } => {}
        }
    }

    /// Every address that was open: the element that they had in common is gone.
    pub fn lapse_all(&mut self, why: &str) {
        self.grant = None;
        let open = self.held.iter().filter(|(_, held)| held.is_up());
        for place in open.map(|(place, _)| place.clone()).collect::<Vec<_>>() {
            self.lapse(&place, why);
        }
    }

    /// Shut, delete, unguard; in this order, so that the address is never unguarded. On an error the address is still there,
    /// and still held: it is tried again.
    pub fn take_away(&mut self, place: &Place) -> Result<(), String> {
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

    /// Nothing of an address that is gone is left here; with the node's last, the lease element goes too.
    fn clear(&mut self, place: &Place) {
        let ip = self.held.get(place).map(|held| held.ip.address);
        if let Some(Err(e)) = ip.map(|ip| self.record.remove(ip, host_prefix(ip))) {
            self.note(
                Some(&place.package),
                format!("cannot update the address record: {e}; check the free space in the runtime directory (normally /run/pkgctl)"),
            );
        }
        self.revoke_with_last();
        self.take_rules_away(place);
        self.forget(place);
    }

    /// Even if the kernel refuses now, the renewals have ended and the element runs out within a slice.
    fn revoke_with_last(&mut self) {
        if self.held.len() == 1
            && self.grant.take().is_some()
            && let Err(e) = self.renewer.revoke()
        {
            self.note(None, format!("cannot block floating addresses now: {e}; the kernel will block them shortly"));
        }
    }

    /// Shuts and deletes an address.
    fn withdraw(&mut self, place: &Place) -> Result<(), String> {
        let Some(ip) = self.held.get(place).map(|held| held.ip.clone()) else { return Ok(()) };
        // Whatever comes of it: an address that is up and cannot be shut would go on answering after the lease's end.
        let shut = self.shut(place);
        self.delete(place).map_err(|e| {
            let state = match shut {
                Ok(()) => "the address remains blocked".to_owned(),
                Err(unshut) => format!(
                    "{unshut}, SO IT KEEPS RESPONDING, even after this node's lease expires. Two nodes may answer on \
                     the address: remove it immediately"
                ),
            };
            format!(
                "{e}; {state}. The keeper keeps retrying; to remove the address manually, run: ip addr del {}/{} dev \
                 {}",
                ip.address,
                host_prefix(ip.address),
                ip.device
            )
        })
    }

    /// Deletes an address wherever it is. Somebody may have added it once more meanwhile, with its subnet or on another
    /// interface; that would outlast the lease, with no guard.
    fn delete(&mut self, place: &Place) -> Result<(), String> {
        let Some((ip, index)) = self.held.get(place).map(|held| (held.ip.address, held.link.index)) else {
            return Ok(());
        };
        let Ok(all) = self.route.addresses() else {
            return self.route.delete_address(ip, host_prefix(ip), index).map_err(|e| e.to_string());
        };
        self.delete_listed_routes(place);
        self.mind_routes(&all, Some(place), false);
        all.iter().filter(|address| address.ip == ip).try_for_each(|address| {
            let device = self.interfaces.at(address.index).map_or("", |link| &link.name);
            self.route.delete_alone(address, &all, device).map_err(|e| e.to_string())
        })
    }

    /// The address is open to nobody any more.
    fn shut(&mut self, place: &Place) -> Result<(), String> {
        let Some(held) = self.held.get(place) else { return Ok(()) };
        let (address, device) = (held.ip.address, held.link.index);
        let mut next = self.shape.clone();
        next.addresses.insert(address, Seat { device, path: Path::Shut });
        self.reshape(next).map_err(|e| {
            // That shuts it as well.
            self.revoke_with_last();
            format!("{address} could not be blocked: {e}")
        })
    }

    /// Rules of an address that is gone. Whatever the kernel refuses here is in nobody's way, and goes with the next
    /// change.
    pub fn take_rules_away(&mut self, place: &Place) {
        let Some(held) = self.held.get(place) else { return };
        let mut others = self.held.iter().filter(|(other, _)| *other != place);
        let mut next = self.shape.clone();
        next.addresses.remove(&held.ip.address);
        if !others.any(|(_, other)| other.link.index == held.link.index) {
            next.devices.remove(&held.link.index);
        }
        if let Err(e) = self.reshape(next) {
            self.note(Some(&place.package), format!("cannot delete the guard rules of a removed address: {e}"));
        }
    }

    /// Takes an address off the books.
    pub fn forget(&mut self, place: &Place) {
        self.held.remove(place);
    }
}
