//! Takes over an address: adds drop rules, adds the address without DAD, probes for duplicates, grants the element and
//! announces. This order keeps the address from responding before this node may use it.

use std::time::Duration;

use nix::errno::Errno;

use super::AddressAction;
use super::announce::announce;
use super::announcing::Announcing;
use super::closer::Closer;
use super::interfaces::{InterfaceFault, Interfaces};
use super::links::RestoreLimit;
use super::prefixes::choose_prefix;
use super::worker::{Held, Phase, Worker, probe_failed};
use crate::host::arp_ignore;
use crate::host::netlink::nft::{Path, Seat};
use crate::host::netlink::route::{Address, FloatingAddress, Link, no_interface_on};
use crate::host::tap::{Hears, Tap};
use crate::keeper_protocol::Place;
use crate::package::IpResource;
use crate::package::kind::IpOptions;

/// The delay before each probe. The timing of RFC 5227 would take 4–7 s.
const PROBES: [Duration; 2] = [Duration::ZERO, Duration::from_millis(10)];
/// How long to wait for a reply after the last probe. Probing takes 25 ms in total.
const PROBE_WAIT: Duration = Duration::from_millis(15);

const ANOTHER_KEEPER: &str = "another pkgctl on this machine already guards addresses, and the two would overwrite each other's rules; \
     nothing was started. Stop the other instance (pgrep -a pkgctl), or run this package on a separate machine";

impl Worker {
    /// Begins a takeover. The result is reported immediately or after the probes. A `vacated` address is not probed,
    /// because its previous owner was watching for duplicates.
    pub fn start(&mut self, place: Place, ip: IpResource, vacated: bool) {
        self.retry_stuck();
        let options = self.configured.remove(&place).unwrap_or_default();
        let ip = match self.with_device(ip) {
            Ok(ip) => ip,
            Err(why) => return self.failed(&place, AddressAction::Up, why),
        };
        if self.leaving.remove(&place).is_some() {
            self.failed(&place, AddressAction::Down, "the address was started again before it had stopped".to_owned());
        }
        match self.held.get(&place) {
            // Already up under the same token: adopted.
            Some(held) if held.ip == ip && !matches!(held.phase, Phase::Stuck { .. }) => {
                if held.is_up() {
                    self.done(&place, AddressAction::Up);
                }
                return;
            }
            Some(held) => {
                let why = format!(
                    "this resource has not yet released {}/{} on this node; nothing was changed",
                    held.ip.address, held.ip.prefix
                );
                return self.failed(&place, AddressAction::Up, why);
            }
            None => {}
        }
        match self.configure_blocked(&place, &ip, options, vacated) {
            Ok(()) => self.report_set(&place),
            Err(why) => self.report_failed_start(&place, why),
        }
    }

    /// Names this node's interface on the address's subnet, if the definition names no device.
    fn with_device(&mut self, ip: IpResource) -> Result<IpResource, String> {
        let Some(subnet) = ip.interface_subnet() else { return Ok(ip) };
        let all = self.addresses.list(&mut self.route).unwrap_or_default();
        let own = all.iter().filter(|address| address.is_own_in(subnet));
        let links = own.filter_map(|address| self.route.link_at(address.index));
        if let Some(link) = links.filter(|link| !link.loopback).min_by_key(Link::rank) {
            return Ok(IpResource { device: link.name, ..ip });
        }
        // Only a new listing justifies a refusal.
        match self.route.link_on(subnet) {
            Ok(Some(link)) => Ok(IpResource { device: link.name, ..ip }),
            Ok(None) => {
                Err(format!("{}; nothing was started. Set 'device' in the package file", no_interface_on(subnet)))
            }
            Err(e) => Err(format!("cannot list interfaces: {e}; nothing was started")),
        }
    }

    /// Retries failed removals. Addresses that still cannot be removed stay blocked.
    fn retry_stuck(&mut self) {
        let stuck = self.held.iter().filter(|(_, held)| matches!(held.phase, Phase::Stuck { .. }));
        for place in stuck.map(|(place, _)| place.clone()).collect::<Vec<_>>() {
            let _ = self.remove_address(&place);
        }
    }

    /// Performs all steps before the first probe, and rolls them back on an error.
    fn configure_blocked(
        &mut self,
        place: &Place,
        ip: &IpResource,
        options: IpOptions,
        vacated: bool,
    ) -> Result<(), String> {
        self.check_free(place, ip)?;
        if !self.acquire_guard_lock()? {
            return Err(ANOTHER_KEEPER.to_owned());
        }
        let (link, is_reached) = self.usable_link(&ip.device)?;
        let others = self.check_absent(ip, link.index)?;
        let tap = if link.speaks() && is_reached && options.announce.is_arp() {
            let tap = Tap::open(link.index, ip.address, Hears::BeforeTheGuard);
            Some(self.closer.wrap(tap.map_err(|e| probe_failed(ip, &link.name, &e))?))
        } else {
            None
        };
        let mut next = self.shape.clone();
        next.devices.insert(link.index, link.name.clone());
        let path = if vacated { Path::Leased } else { Path::Shut };
        next.addresses.insert(ip.address, self.seat(place, ip.address, Seat { device: link.index, path }));
        if !self.nft.can_rebuild(&next) {
            return Err(format!(
                "this node cannot guard more than {} addresses in one nftables transaction; nothing was started. Move \
                 packages to another node or, in a user namespace, raise net.core.wmem_max and restart the keeper",
                self.shape.addresses.len()
            ));
        }
        let sent = if vacated { PROBES.len() } else { 0 };
        let phase = Phase::Probing { sent, due: self.now() };
        let restores = RestoreLimit::default();
        let prefix = choose_prefix(ip, &link, &others);
        let held =
            Held { ip: ip.clone(), prefix, options, link, tap, phase, conflict_noted: None, conflict: None, restores };
        let floating = held.floating();
        self.held.insert(place.clone(), held);
        if let Err(e) = self.reshape(next) {
            self.forget(place);
            return Err(format!("{} cannot be guarded: {e}; nothing was started", ip.address));
        }
        if let Err(why) = self.add_address(place, ip, floating) {
            self.remove_rules(place);
            self.forget(place);
            return Err(why);
        }
        self.sync_subnet_routes(&others, None, false);
        // An interface that is down takes no routes, and gets them when it comes up.
        if let Err(why) = self.add_listed_routes(place)
            && is_reached
        {
            return Err(self.undo_start(place, why));
        }
        // Before the next resource starts, so that its first connection has the right source.
        if let Err(why) = self.add_source(place) {
            return Err(self.undo_start(place, why));
        }
        // The next loop iteration, microseconds later, probes or unblocks the address.
        Ok(())
    }

    /// Fails if another resource holds the address, or another ownership of the package still holds any address.
    fn check_free(&self, place: &Place, ip: &IpResource) -> Result<(), String> {
        let other = self.held.iter().find(|(_, held)| held.ip.collides_with(ip));
        if let Some((other, _)) = other {
            return Err(format!(
                "{} is in use on this node by resource {} of package {} (fencing token {}); stop that package first. \
                 Nothing was started",
                ip.address, other.resource, other.package, other.token
            ));
        }
        let older = self.held.keys().find(|held| held.package == place.package && held.token != place.token);
        match older {
            Some(older) => Err(format!(
                "package {} has not stopped resource {} since an earlier assignment to this node (fencing token {}); \
                 nothing was started",
                older.package, older.resource, older.token
            )),
            None => Ok(()),
        }
    }

    /// Returns the interface and whether it is connected. A disconnected interface still gets the address: placement is
    /// the planner's decision, and the package's other resources may be reachable.
    fn usable_link(&mut self, device: &str) -> Result<(Link, bool), String> {
        let standalone = self.interfaces.named(device).filter(|link| !self.interfaces.has_ports(link.index));
        let current = standalone.and_then(|link| self.route.link_at(link.index));
        if let Some(link) = current.filter(|link| link.name == device && is_usable_alone(link)) {
            return Ok((link, true));
        }
        let links = self.route.links().map_err(|e| format!("cannot list interfaces: {e}; nothing was started"))?;
        // Do not update `self.interfaces`, or pending link events would no longer look like changes.
        let links = Interfaces::of(links);
        let Some(link) = links.named(device) else {
            let names: Vec<_> = links.iter().filter(|l| !l.loopback).map(|l| l.name.as_str()).collect();
            return Err(format!(
                "this node has no interface '{device}' (available: {}); nothing was started. Correct 'device' in the \
                 package file and apply it with `pkgctl init --update`, or create that interface on this node",
                if names.is_empty() { "none".into() } else { names.join(", ") }
            ));
        };
        match links.fault_of(Some(link)) {
            None => Ok((link.clone(), true)),
            Some(InterfaceFault::Down | InterfaceFault::NoCarrier) => Ok((link.clone(), false)),
            Some(fault @ (InterfaceFault::Absent | InterfaceFault::Loopback | InterfaceFault::Port { .. })) => {
                Err(format!("interface '{device}' {fault}{}. Nothing was started", remedy(&fault)))
            }
        }
    }

    /// Fails if a local interface already has the address, where it would outlive the lease unguarded. Probes cannot
    /// detect this, because they ignore local interfaces. Otherwise returns all local addresses.
    ///
    /// A copy on `lo` is allowed if it is hidden, because it then attracts no traffic.
    fn check_absent(&mut self, ip: &IpResource, index: u32) -> Result<Vec<Address>, String> {
        let failed = |e| format!("cannot list addresses: {e}; nothing was started");
        let collides = |address: &&Address| {
            address.ip == ip.address
                && (address.index == index || !ip.is_link_local())
                && !(address.is_on_loopback() && arp_ignore::hides_loopback(ip.address, &ip.device))
        };
        let scope = if ip.is_link_local() { index } else { 0 };
        let mut all = self.addresses.list(&mut self.route).map_err(failed)?;
        // Only a new listing justifies a refusal.
        if all.iter().any(|address| collides(&address)) || self.route.may_have_ipv6(ip.address, scope) {
            self.addresses.invalidate();
            all = self.addresses.list(&mut self.route).map_err(failed)?;
        }
        let Some(found) = all.iter().find(collides) else { return Ok(all) };
        if found.is_on_loopback() {
            return Err(format!("{}, so nothing was started; {}", arp_ignore::exposed(found.ip), arp_ignore::REMEDY));
        }
        let links = self.route.links().unwrap_or_default();
        let name = links.iter().find(|link| link.index == found.index).map_or("an interface", |link| &link.name);
        Err(not_ours(&format!("{}/{}", found.ip, found.prefix), name))
    }

    fn add_address(&mut self, place: &Place, ip: &IpResource, floating: FloatingAddress) -> Result<(), String> {
        let prefix = floating.prefix;
        let was_recorded = self.record.lists(ip.address, prefix);
        self.record.add(ip.address, prefix).map_err(|e| {
            format!(
                "cannot record {} in the runtime directory (normally /run/pkgctl): {e}; nothing was started. Check its free space",
                ip.address
            )
        })?;
        let added = self.lifetimes.add(&mut self.route, place, floating);
        added.map_err(|e| {
            if !was_recorded {
                let _ = self.record.remove(ip.address);
            }
            let address = format!("{}/{prefix}", ip.address);
            let device = &ip.device;
            if e.refusal() == Some(Errno::EEXIST) {
                not_ours(&address, device)
            } else {
                format!("{e} on {device}; nothing was started. Check 'address' and 'device' in the package file")
            }
        })
    }

    /// Sends the next probe, or unblocks the address if the last one went unanswered.
    pub(crate) fn probe_further(&mut self, place: &Place, sent: usize) {
        let now = self.now();
        let Some(held) = self.held.get_mut(place) else { return };
        let Some(tap) = &held.tap else { return self.activate(place) };
        if sent == PROBES.len() {
            return self.activate(place);
        }
        match tap.probe() {
            Ok(()) => {
                let wait = PROBES.get(sent + 1).copied().unwrap_or(PROBE_WAIT);
                held.phase = Phase::Probing { sent: sent + 1, due: now + wait };
            }
            Err(e) => {
                let why = probe_failed(&held.ip, &held.link.name, &e);
                self.fail_start(place, why);
            }
        }
    }

    /// Unblocks and announces the address.
    fn activate(&mut self, place: &Place) {
        if let Err(why) = self.open_path(place) {
            return self.fail_start(place, why);
        }
        let now = self.now();
        if let Some(held) = self.held.get_mut(place) {
            let mut announcing = Announcing::takeover(now);
            announcing.take_scheduled(now, now);
            announce(held, &self.renewer, &self.clock);
            held.phase = Phase::Up(announcing);
            use_send_only_tap(held, &self.closer);
        }
        self.done(place, AddressAction::Up);
    }

    fn open_path(&mut self, place: &Place) -> Result<(), String> {
        let Some(held) = self.held.get(place) else { return Ok(()) };
        let address = held.ip.address;
        let device = held.link.index;
        let mut next = self.shape.clone();
        next.addresses.insert(address, Seat { device, path: Path::Leased });
        self.reshape(next).map_err(|e| format!("cannot unblock {address}: {e}; the address was removed"))?;
        if self.grant.is_none() {
            let granted = self.renewer.grant();
            self.grant = Some(granted.map_err(|e| format!("cannot unblock {address}: {e}; the address was removed"))?);
        }
        Ok(())
    }

    /// Rolls back a start and reports the failure.
    pub(crate) fn fail_start(&mut self, place: &Place, why: String) {
        let why = self.undo_start(place, why);
        self.report_failed_start(place, why);
    }

    /// An address that could not be rolled back is reported as a failed removal, so that the core keeps tracking it.
    pub(crate) fn report_failed_start(&self, place: &Place, why: String) {
        let act = if self.held.contains_key(place) { AddressAction::Down } else { AddressAction::Up };
        self.failed(place, act, why);
    }

    /// Removes the address, and appends any cleanup error to `why`.
    fn undo_start(&mut self, place: &Place, why: String) -> String {
        match self.remove_address(place) {
            Ok(()) => why,
            Err(left) => format!("{why}. Cleanup also failed: {left}"),
        }
    }
}

/// Whether a link without ports is usable, whatever the state of the other links.
fn is_usable_alone(link: &Link) -> bool {
    matches!(link.kind.as_str(), "" | "veth") && link.is_lit() && !link.loopback && link.master.is_none()
}

fn not_ours(address: &str, device: &str) -> String {
    format!(
        "{device} already has {address}, which pkgctl did not add; nothing was started. If another cluster manager \
         controls the address, stop it on every node first (for example, `systemctl disable --now keepalived`); \
         otherwise remove the address from this node's network configuration and run: ip addr del {address} dev \
         {device}"
    )
}

/// What to do about an interface that cannot be used.
fn remedy(fault: &InterfaceFault) -> String {
    match fault {
        InterfaceFault::Absent => ", so the address cannot be added".to_owned(),
        InterfaceFault::Loopback => {
            ", which clients cannot reach; specify an interface on the client network".to_owned()
        }
        // The master is only the Open vSwitch datapath. Addresses belong on its internal interfaces.
        InterfaceFault::Port { of: (_, kind) } if kind == "openvswitch" => {
            "; specify the switch's internal interface that has an address on this network (ovs-vsctl show)".to_owned()
        }
        InterfaceFault::Port { of: (master, _) } => format!("; set device = \"{master}\" in the package file"),
        InterfaceFault::Down | InterfaceFault::NoCarrier => String::new(),
    }
}

/// Replaces the probing tap with one that only sends. `conflicts` detects later duplicates.
pub(super) fn use_send_only_tap(held: &mut Held, closer: &Closer) {
    if held.link.speaks()
        && held.options.announce.is_arp()
        && let Ok(tap) = Tap::sending(held.link.index, held.ip.address)
    {
        held.tap = Some(closer.wrap(tap));
    }
}
