//! Adopts active addresses after an in-place upgrade, without probing for duplicates. They stay reachable, because the
//! previous binary's element lasts until this worker replaces it.

use super::announcing::Announcing;
use super::guard_lock::GuardLock;
use super::links::RestoreLimit;
use super::start::use_send_only_tap;
use super::worker::{Held, Phase, Worker};
use crate::host::netlink::nft::{BatchError, Path, Seat, Shape};
use crate::host::netlink::route::{Address, Link, host_prefix};
use crate::keeper_protocol::Place;
use crate::package::IpResource;

/// Stands for the previous binary's grant until the first new grant replaces it.
const INHERITED_GRANT: u64 = 0;

impl Worker {
    /// Rebuilds the state of these addresses from the kernel's.
    pub fn adopt(&mut self, addresses: Vec<(Place, IpResource)>) {
        if addresses.is_empty() {
            return;
        }
        let there = self.route.addresses().unwrap_or_default();
        let all: Vec<IpResource> = addresses.iter().map(|(_, ip)| ip.clone()).collect();
        let now = self.now();
        let mut next = Shape::default();
        for (place, mut ip) in addresses {
            let link = self.current_link(&ip, &all, &there).cloned();
            let phase =
                if link.is_some() { Phase::Up(Announcing::begin(now)) } else { Phase::Detached { until: None } };
            if let Some(subnet) = ip.interface_subnet() {
                let found = link.clone().or_else(|| self.route.link_on(subnet).ok().flatten());
                ip.device = found.map_or_default(|link| link.name);
            }
            let link = link.unwrap_or_else(|| missing_link(&ip.device));
            let options = self.configured.remove(&place).unwrap_or_default();
            if link.index != 0 {
                next.devices.insert(link.index, link.name.clone());
            }
            next.addresses.insert(ip.address, Seat { device: link.index, path: Path::Leased });
            let has = |prefix| there.iter().any(|it| (it.ip, it.prefix, it.index) == (ip.address, prefix, link.index));
            let host = host_prefix(ip.address);
            let prefix = if !has(host) && has(ip.prefix) { ip.prefix } else { host };
            let mut held = Held {
                ip,
                prefix,
                options,
                link,
                tap: None,
                phase,
                conflict_noted: None,
                conflict: None,
                restores: RestoreLimit::default(),
            };
            if held.link.index != 0 {
                use_send_only_tap(&mut held, &self.closer);
            }
            self.held.insert(place, held);
        }
        self.grant = Some(INHERITED_GRANT);
        self.guard_lock = GuardLock::take().unwrap_or_default();
        let guarded = match &self.guard_lock {
            Some(_) => self.inherit(next).map_err(|e| format!("the address can no longer be guarded: {e}")),
            None => Err("another keeper on this machine has started guarding addresses".to_owned()),
        };
        match guarded {
            Ok(()) => self.reconcile(),
            Err(why) => self.lapse_all(&why),
        }
        // Last, because the inherited element expires long before the addresses do.
        for (place, held) in self.held.iter().filter(|(_, held)| held.is_up()) {
            self.lifetimes.adopt(place, held.floating());
        }
    }

    /// The interface that has the address, which may have been renamed. A link-local address can be on several.
    fn current_link(&self, ip: &IpResource, adopted: &[IpResource], there: &[Address]) -> Option<&Link> {
        let is_floating = |address: &Address| {
            !address.is_on_loopback() && (!ip.is_link_local() || address.prefix == host_prefix(address.ip))
        };
        let instances = there.iter().filter(|address| address.ip == ip.address && is_floating(address));
        let mut links = instances.filter_map(|address| self.interfaces.at(address.index));
        let is_named =
            |link: &Link| adopted.iter().any(|other| other.address == ip.address && other.device == link.name);
        links.clone().find(|link| link.name == ip.device).or_else(|| links.find(|link| !is_named(link)))
    }

    /// Keeps the existing ruleset, so that no packet is dropped. A ruleset that differs from this version's is rebuilt,
    /// which blocks the addresses for a few milliseconds.
    fn inherit(&mut self, next: Shape) -> Result<(), BatchError> {
        if self.nft.inherit(&next) == Ok(true)
            && let Ok(grant) = self.renewer.grant_in_place()
        {
            self.shape = next;
            self.grant = Some(grant);
            return Ok(());
        }
        self.rebuild(next)
    }
}

/// A placeholder for a missing interface. The address is restored when the interface returns.
fn missing_link(name: &str) -> Link {
    Link {
        index: 0,
        name: name.to_owned(),
        mac: Vec::new(),
        up: false,
        carrier: false,
        loopback: false,
        resolves: false,
        kind: String::new(),
        master: None,
        below: None,
        table: None,
    }
}
