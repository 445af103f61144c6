//! Chooses the prefix length with which an address is configured.
//!
//! It is normally /32 or /128, because Linux groups the IPv4 addresses of a subnet. The first is the primary: it is the source
//! of the node's traffic, and its deletion or expiry deletes the others unless `promote_secondaries` is set.
//!
//! DHCP servers, however, learn an interface's subnets from its addresses. An IPv4 address therefore has its real prefix
//! length while no other address on the interface shows that subnet:
//!
//! - If the node gets an address of its own there, the floating address becomes a host address. `promote_secondaries`
//!   protects the node's address until then, and if the keeper is dead.
//! - If the floating address leaves, another one of the subnet takes over.
//!
//! An IPv6 address cannot change its prefix length without being deleted, and a /64 would keep the subnet route of the
//! node's own address alive.

use super::worker::{Held, Phase, Worker};
use crate::host::netlink::route::{Address, FloatingAddress, Link, host_prefix};
use crate::host::netlink::secondaries::promote_secondaries;
use crate::keeper_protocol::Place;
use crate::package::IpResource;

/// Whether another address on the link shows a subnet that overlaps that of `ip`.
fn shares_subnet(ip: &IpResource, link: &Link, all: &[Address]) -> bool {
    let real = Address { ip: ip.address, prefix: ip.prefix, index: link.index, ours: true };
    all.iter().any(|other| {
        other.index == real.index
            && other.ip != real.ip
            && other.prefix < host_prefix(other.ip)
            && (other.covers(real.ip) || real.covers(other.ip))
    })
}

/// The prefix length for a new address. Prepares the link if that is the real one.
pub(super) fn choose_prefix(ip: &IpResource, link: &Link, all: &[Address]) -> u8 {
    let host = host_prefix(ip.address);
    let is_needed = ip.address.is_ipv4() && ip.prefix < host && !shares_subnet(ip, link, all);
    if is_needed && promote_secondaries(&link.name).is_ok() { ip.prefix } else { host }
}

impl Worker {
    /// Turns addresses into host addresses where the node now has its own. They stay so if it goes again, as it does while a
    /// network manager restarts.
    pub(crate) fn yield_subnets(&mut self, all: &[Address]) {
        let must_yield =
            |held: &Held| is_configured(held) && held.shows_subnet() && shares_subnet(&held.ip, &held.link, all);
        let yielding = self.held.iter().filter(|(_, held)| must_yield(held));
        for (place, ip) in yielding.map(|(place, held)| (place.clone(), held.ip.address)).collect::<Vec<_>>() {
            self.change_prefix(&place, host_prefix(ip), all);
        }
    }

    /// Lets other addresses show the subnet of one that has left.
    pub(crate) fn pass_on_subnet(&mut self, left: &Held) {
        if !self.lifetimes.has_lease() {
            return;
        }
        let gone = Address { ip: left.ip.address, prefix: left.prefix, index: left.link.index, ours: true };
        let is_heir =
            |held: &Held| is_configured(held) && held.link.index == gone.index && gone.covers(held.ip.address);
        // The last one first, so that stopping all packages in order does not pass the subnet on each time.
        let heirs = self.held.iter().rev().filter(|(place, held)| is_heir(held) && !self.leaving.contains_key(place));
        let heirs: Vec<Place> = heirs.map(|(place, _)| place.clone()).collect();
        let Ok(mut subnets) = self.addresses.list(&mut self.route) else { return };
        subnets.retain(|address| address.prefix < host_prefix(address.ip));
        for place in heirs {
            let Some(held) = self.held.get(&place) else { continue };
            let prefix = choose_prefix(&held.ip, &held.link, &subnets);
            if prefix < held.prefix {
                subnets.push(Address { ip: held.ip.address, prefix, ..gone });
                self.change_prefix(&place, prefix, &subnets);
            }
        }
    }

    fn change_prefix(&mut self, place: &Place, prefix: u8, all: &[Address]) {
        if let Err(why) = self.replace_address(place, prefix, all) {
            self.note(
                Some(&place.package),
                format!("cannot change the prefix length of an address to /{prefix}: {why}"),
            );
        }
    }

    /// Adds the new form before it deletes the old one, so that the address keeps its traffic and routes.
    fn replace_address(&mut self, place: &Place, prefix: u8, all: &[Address]) -> Result<(), String> {
        let Some(held) = self.held.get_mut(place) else { return Ok(()) };
        let old = Address { ip: held.ip.address, prefix: held.prefix, index: held.link.index, ours: true };
        self.record.add(old.ip, prefix).map_err(|e| format!("cannot update the address record: {e}"))?;
        let new = FloatingAddress { prefix, ..held.floating() };
        self.lifetimes.add(&mut self.route, place, new).map_err(|e| e.to_string())?;
        held.prefix = prefix;
        self.route.delete_alone(&old, all, &held.link.name).map_err(|e| e.to_string())
    }
}

fn is_configured(held: &Held) -> bool {
    match held.phase {
        Phase::Probing { .. } | Phase::Up(_) => true,
        Phase::Detached { .. } | Phase::Stuck { .. } => false,
    }
}
