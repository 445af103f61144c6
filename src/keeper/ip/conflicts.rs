//! Detects other machines that claim an active address, defends the address, and keeps probing so that a conflict is reported for
//! as long as it lasts.
//!
//! A claim is reported only after a later renewal. Without one, this node may be the former owner and the claimant the rightful one.

use std::collections::BTreeMap;
use std::io;
use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use super::IpEvent;
use super::own_macs::OwnMacs;
use super::worker::{Held, PACKETS_MAX, Phase, Worker};
use crate::engine::HolderTime;
use crate::host::arp_watch::{ArpWatch, Claim};
use crate::host::tap::Mac;

/// Interval between probes during a conflict.
const PROBE_INTERVAL: Duration = Duration::from_secs(3);
/// A conflict is over once the other machine has not answered for this long.
const OVER_AFTER: Duration = Duration::from_secs(10);
/// Minimum interval between log messages about a conflict.
const CONFLICT_NOTES_EVERY: Duration = Duration::from_secs(10);

/// The socket that receives claims, and the addresses that it watches. IPv6 claims cannot be selected without filtering every
/// IPv6 packet.
#[derive(Default)]
pub(super) struct ConflictWatch {
    /// Opened for the first address, so that a node without announced addresses needs no CAP_NET_RAW.
    pub socket: Option<ArpWatch>,
    /// In the order of their resources, so that each loop iteration can compare them without building a set.
    addresses: Vec<Ipv4Addr>,
}

impl ConflictWatch {
    /// After an error, the next change of the addresses tries again.
    fn watch(&mut self, addresses: impl Iterator<Item = Ipv4Addr> + Clone) -> io::Result<()> {
        if addresses.clone().eq(self.addresses.iter().copied()) {
            return Ok(());
        }
        self.addresses = addresses.collect();
        let socket = self.socket.take().map_or_else(ArpWatch::open, Ok)?;
        self.socket.insert(socket).select(&self.addresses)
    }
}

/// Another machine's claim to an address that is up here.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Conflict {
    /// The reported claimant.
    by: Option<Mac>,
    /// The first claim since the last report.
    unconfirmed: Option<(Mac, HolderTime)>,
    claimed_at: HolderTime,
    probed: HolderTime,
}

impl Conflict {
    /// Records a claim received at `now`.
    pub(crate) fn record_claim(before: Option<Self>, by: Mac, now: HolderTime) -> Self {
        let before = before.unwrap_or(Self { by: None, unconfirmed: None, claimed_at: now, probed: now });
        Self { unconfirmed: before.unconfirmed.or(Some((by, now))), claimed_at: now, ..before }
    }

    pub(crate) fn unconfirmed_since(self) -> Option<HolderTime> {
        self.unconfirmed.map(|(_, since)| since)
    }

    /// Returns the claimant, if its claim precedes the renewal.
    fn confirm(&mut self, renewed_at: HolderTime) -> Option<Mac> {
        let (by, _) = self.unconfirmed.take_if(|(_, since)| *since < renewed_at)?;
        self.by = Some(by);
        self.by
    }

    /// When the next probe is due or the conflict times out.
    pub fn due(self) -> HolderTime {
        (self.probed + PROBE_INTERVAL).min(self.claimed_at + OVER_AFTER)
    }
}

impl Worker {
    /// Watches the addresses that are held now, and records the claims of other machines.
    pub(crate) fn detect_conflicts(&mut self) {
        let watched = |held: &Held| match held.ip.address {
            IpAddr::V4(ip) if held.tap.is_some() => Some(ip),
            IpAddr::V4(_) | IpAddr::V6(_) => None,
        };
        if let Err(e) = self.conflicts.watch(self.held.values().filter_map(watched)) {
            self.note(None, format!("cannot watch for address conflicts: {e}; the addresses stay up"));
        }
        let mut claims = self.conflicts.socket.as_ref().map_or_default(|socket| socket.claims(PACKETS_MAX));
        let mut own = OwnMacs::new(&mut self.route);
        claims.retain(|claim| self.conflicts.addresses.contains(&claim.ip) && !own.contains(claim.claimant));
        for claim in claims {
            self.record_conflict(claim);
        }
    }

    fn record_conflict(&mut self, Claim { interface, ip, claimant, from }: Claim) {
        let now = self.now();
        let is_claimed = |held: &Held| {
            (held.ip.address, held.link.index) == (ip.into(), interface)
                && matches!(held.phase, Phase::Up(_))
                && held.tap.as_ref().is_some_and(|tap| tap.is_own(claimant, from).is_ok_and(|is_own| !is_own))
        };
        let Some(held) = self.held.values_mut().find(|held| is_claimed(held)) else { return };
        held.conflict = Some(Conflict::record_claim(held.conflict, claimant, now));
        if let Phase::Up(announcing) = &mut held.phase {
            announcing.defend(now);
        }
    }

    /// Logs the claims after which the lease was renewed, and lets them be reported.
    pub(crate) fn confirm_conflicts(&mut self) {
        let now = self.now();
        let renewed_at = self.renewed_at();
        let mut notes = Vec::new();
        for (place, held) in &mut self.held {
            let Some(claimant) = held.conflict.as_mut().and_then(|it| it.confirm(renewed_at)) else { continue };
            if held.conflict_noted.is_some_and(|noted| now.since(noted) < CONFLICT_NOTES_EVERY) {
                continue;
            }
            held.conflict_noted = Some(now);
            let text = format!(
                "address conflict: the machine with hardware address {claimant} claims {ip} on {device}, which belongs \
                 to this package; announcing it again. If this continues, remove the address from that machine",
                ip = held.ip.address,
                device = held.link.name,
            );
            notes.push((place.package.clone(), text));
        }
        for (package, text) in notes {
            self.note(Some(&package), text);
        }
    }

    /// Sends the probes that are due, and clears conflicts that have timed out.
    pub(crate) fn probe_conflicts(&mut self) {
        let now = self.now();
        for held in self.held.values_mut() {
            let Some(conflict) = held.conflict.filter(|conflict| conflict.due() <= now) else { continue };
            let is_over = conflict.claimed_at + OVER_AFTER <= now || !matches!(held.phase, Phase::Up(_));
            if !is_over {
                // Link events report interface failures.
                let _ = held.tap.as_ref().map(|tap| tap.probe());
            }
            held.conflict = (!is_over).then_some(Conflict { probed: now, ..conflict });
        }
    }

    /// Reports the set of conflicts if it has changed.
    pub(crate) fn report_conflicts(&mut self) {
        let contested = self.held.values().filter_map(|held| Some((held.ip.address, held.conflict?.by?.to_string())));
        let contested: BTreeMap<IpAddr, String> = contested.collect();
        if contested != self.contested {
            self.contested.clone_from(&contested);
            self.emit(IpEvent::Contested(contested));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_conflict_is_probed_until_it_times_out() {
        let at = |s| HolderTime::default() + Duration::from_secs(s);
        let first = Conflict::record_claim(None, Mac([2; 6]), at(0));
        assert_eq!(first.due(), at(3));
        let probed = Conflict { probed: at(9), ..first };
        assert_eq!(probed.due(), at(10), "then it is over");
        assert_eq!(Conflict::record_claim(Some(probed), Mac([2; 6]), at(9)).due(), at(12));
    }

    #[test]
    fn a_claim_is_reported_only_after_a_later_renewal() {
        let at = HolderTime::from_millis;
        let first = Conflict::record_claim(None, Mac([2; 6]), at(100));
        let mut repeated = Conflict::record_claim(Some(first), Mac([2; 6]), at(300));
        assert_eq!((repeated.confirm(at(100)), repeated.by), (None, None));
        assert_eq!(repeated.confirm(at(200)), Some(Mac([2; 6])));
    }
}
