//! Tracks the host's interfaces from link events, detects faults and debounces their reports. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use ipnet::IpNet;

use crate::engine::HolderTime;
use crate::host::netlink::route::Link;

/// Debounce time. A shorter outage does not justify a failover, and a shorter recovery may not last.
const SETTLES_AFTER: Duration = Duration::from_secs(1);

/// Why clients cannot reach addresses on an interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) enum InterfaceFault {
    Absent,
    Loopback,
    /// A port of a bridge or bond, which receives all its traffic.
    Port {
        /// The master's name and kind.
        of: (String, String),
    },
    /// Administratively down.
    Down,
    NoCarrier,
}

/// Formats the fault as a predicate to follow the interface's name.
impl fmt::Display for InterfaceFault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            InterfaceFault::Absent => f.write_str("does not exist"),
            InterfaceFault::Loopback => f.write_str("is the loopback interface"),
            InterfaceFault::Port { of: (name, kind) } => {
                let kind = if kind.is_empty() { "interface" } else { kind };
                write!(f, "is a port of the {kind} {name}, which receives all of its traffic")
            }
            InterfaceFault::Down => f.write_str("is down"),
            InterfaceFault::NoCarrier => f.write_str("has no carrier"),
        }
    }
}

#[derive(Debug, Default)]
pub(super) struct Interfaces {
    all: BTreeMap<u32, Link>,
    /// The interfaces named by this node's packages.
    named: BTreeSet<String>,
    /// The interface indexes for each of those names that is a subnet.
    subnets: BTreeMap<String, Vec<u32>>,
    /// The health of each monitored interface.
    health: BTreeMap<String, Health>,
}

/// Whether a port of a bridge leads to a container or virtual machine, or nowhere.
fn is_guest(port: &Link) -> bool {
    matches!(port.kind.as_str(), "veth" | "tun" | "netkit" | "dummy")
}

/// The debounced health of one interface.
#[derive(Debug)]
struct Health {
    /// When the fault began. Cleared only after a lasting recovery.
    failed_since: Option<HolderTime>,
    /// When the current recovery began.
    recovered_since: Option<HolderTime>,
    /// The current or most recent fault.
    fault: Option<InterfaceFault>,
    is_reported: bool,
}

impl Interfaces {
    pub fn of(links: Vec<Link>) -> Self {
        Self { all: links.into_iter().map(|link| (link.index, link)).collect(), ..Self::default() }
    }

    /// Adds or updates an interface.
    pub fn update(&mut self, link: &Link) {
        self.all.insert(link.index, link.clone());
    }

    pub fn remove(&mut self, index: u32) {
        self.all.remove(&index);
    }

    pub fn iter(&self) -> impl Iterator<Item = &Link> {
        self.all.values()
    }

    pub(crate) fn indexes(&self) -> impl Iterator<Item = u32> {
        self.all.keys().copied()
    }

    pub fn named(&self, name: &str) -> Option<&Link> {
        self.all.values().find(|link| link.name == name)
    }

    pub fn at(&self, index: u32) -> Option<&Link> {
        self.all.get(&index)
    }

    /// Whether any interface has this one as its master.
    pub(crate) fn has_ports(&self, index: u32) -> bool {
        self.iter().any(|link| link.master.as_ref().is_some_and(|master| master.index == index))
    }

    /// The routing table of the interface's VRF; `None` for the main table.
    pub(crate) fn table_of(&self, index: u32) -> Option<u32> {
        let master = self.at(index)?.master.as_ref()?;
        self.at(master.index)?.table
    }

    /// Why addresses on `link` are unreachable, if they are.
    pub(crate) fn fault_of(&self, link: Option<&Link>) -> Option<InterfaceFault> {
        let Some(link) = link else { return Some(InterfaceFault::Absent) };
        let master = link.master.as_ref().filter(|master| master.takes_all());
        match master {
            _ if link.loopback => Some(InterfaceFault::Loopback),
            Some(master) => {
                let name =
                    self.at(master.index).map_or_else(|| format!("with index {}", master.index), |l| l.name.clone());
                Some(InterfaceFault::Port { of: (name, master.kind.clone()) })
            }
            None if !link.up => Some(InterfaceFault::Down),
            None if !link.carrier || self.is_cut_off(link) => Some(InterfaceFault::NoCarrier),
            None => None,
        }
    }

    /// Whether `link` is, or is stacked on, a bridge whose uplinks (physical, bond or VLAN) are all down. A local
    /// guest's port keeps the carrier of such a bridge up.
    fn is_cut_off(&self, link: &Link) -> bool {
        self.down_from(link.index).into_iter().any(|index| {
            let is_port = |port: &&Link| port.master.as_ref().is_some_and(|master| master.index == index);
            let mut uplinks = self.all.values().filter(is_port).filter(|port| !is_guest(port)).peekable();
            uplinks.peek().is_some() && uplinks.all(|uplink| !uplink.is_lit())
        })
    }

    /// An interface and those that it is stacked on.
    fn down_from(&self, index: u32) -> BTreeSet<u32> {
        let mut all = BTreeSet::new();
        let mut next = Some(index);
        // Events update one link at a time, so the chain may briefly contain a cycle.
        while let Some(index) = next.filter(|index| all.insert(*index)) {
            next = self.at(index).and_then(|link| link.below);
        }
        all
    }

    /// Whether `port` belongs to `upper`, or to a bridge on which `upper` is stacked.
    pub(crate) fn leaves_by(&self, upper: u32, port: &Link) -> bool {
        port.master.as_ref().is_some_and(|master| self.down_from(upper).contains(&master.index))
    }

    /// Sets the interfaces to monitor in addition to those that hold addresses.
    pub(crate) fn set_monitored(&mut self, named: BTreeSet<String>) {
        self.named = named;
    }

    /// Records the interface indexes that `find` returns for each watched subnet. An interface that has lost its addresses
    /// keeps its place, because network managers remove them while the link is down.
    pub(crate) fn resolve_subnets(&mut self, mut find: impl FnMut(IpNet) -> Vec<u32>) {
        let index = |name: &String| {
            let found = Some(find(name.parse().ok()?)).filter(|found| !found.is_empty());
            Some((name.clone(), found.or_else(|| self.subnets.get(name).cloned())?))
        };
        self.subnets = self.named.iter().filter_map(index).collect();
    }

    /// The interface whose state counts for a subnet: the worst one that holds an address, or else the one that a start would use.
    fn on_subnet(&self, subnet: &str, holding: &BTreeMap<&str, u32>) -> Option<&Link> {
        let links = self.subnets.get(subnet)?.iter().filter_map(|index| self.at(*index));
        let in_use = links.clone().filter(|link| holding.values().any(|index| *index == link.index));
        in_use.min_by_key(|link| link.is_lit()).or_else(|| links.min_by_key(|link| link.rank()))
    }

    /// Updates the health of the monitored interfaces, and returns all faults if they have changed. `holding` maps the
    /// packages' device names to indexes, because an interface may have been renamed.
    pub(crate) fn take_changes(
        &mut self,
        holding: &BTreeMap<&str, u32>,
        now: HolderTime,
    ) -> Option<BTreeMap<String, String>> {
        let names: BTreeSet<&str> = self.named.iter().map(String::as_str).chain(holding.keys().copied()).collect();
        let found: BTreeMap<String, Option<InterfaceFault>> = names
            .into_iter()
            .map(|name| {
                let link =
                    self.named(name).or_else(|| self.at(*holding.get(name)?)).or_else(|| self.on_subnet(name, holding));
                (name.to_owned(), self.fault_of(link))
            })
            .collect();
        let before = self.reported();
        self.health.retain(|name, _| found.contains_key(name));
        for (name, fault) in found {
            match self.health.get_mut(&name) {
                Some(health) => health.update(fault, now),
                None => drop(self.health.insert(name, Health::first(fault, now))),
            }
        }
        let reported = self.reported();
        (reported != before).then_some(reported)
    }

    /// The reported faults, by interface name.
    pub fn reported(&self) -> BTreeMap<String, String> {
        let reported = self.health.iter().filter(|(_, health)| health.is_reported);
        reported.filter_map(|(name, health)| Some((name.clone(), health.fault.as_ref()?.to_string()))).collect()
    }

    /// When [`Interfaces::take_changes`] must be called even without an event.
    pub fn due(&self) -> Option<HolderTime> {
        self.health.values().filter_map(Health::due).min()
    }
}

impl Health {
    /// A fault in the first observation is reported without debouncing.
    fn first(fault: Option<InterfaceFault>, now: HolderTime) -> Self {
        Self { failed_since: fault.as_ref().map(|_| now), recovered_since: None, is_reported: fault.is_some(), fault }
    }

    fn update(&mut self, fault: Option<InterfaceFault>, now: HolderTime) {
        if fault.is_some() {
            let since = *self.failed_since.get_or_insert(now);
            self.is_reported |= now.since(since) >= SETTLES_AFTER;
            (self.recovered_since, self.fault) = (None, fault);
        } else if self.failed_since.is_some() {
            let since = *self.recovered_since.get_or_insert(now);
            if now.since(since) >= SETTLES_AFTER {
                *self = Self::first(None, now);
            }
        }
    }

    fn due(&self) -> Option<HolderTime> {
        let since = match (self.failed_since, self.recovered_since) {
            (_, Some(recovered)) => recovered,
            (Some(failed), None) if !self.is_reported => failed,
            (Some(_) | None, None) => return None,
        };
        Some(since + SETTLES_AFTER)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::host::netlink::route::Master;

    fn link(index: u32, name: &str) -> Link {
        Link {
            index,
            name: name.to_owned(),
            mac: vec![2, 0, 0, 0, 0, 1],
            up: true,
            carrier: true,
            loopback: false,
            resolves: true,
            kind: String::new(),
            master: None,
            below: None,
            table: None,
        }
    }

    fn with(links: &[Link]) -> Interfaces {
        let mut interfaces = Interfaces::of(links.to_vec());
        interfaces.set_monitored(["eth0".to_owned()].into());
        interfaces
    }

    /// The report at `ms` milliseconds after the start.
    fn report_at(interfaces: &mut Interfaces, ms: u64) -> Option<Vec<String>> {
        let news = interfaces.take_changes(&BTreeMap::new(), HolderTime::from_millis(10_000 + ms))?;
        Some(news.into_iter().map(|(name, why)| format!("{name} {why}")).collect())
    }

    #[test]
    fn only_outages_of_at_least_a_second_are_reported() {
        let healthy = link(2, "eth0");
        let unhealthy = Link { carrier: false, ..link(2, "eth0") };
        let mut interfaces = with(std::slice::from_ref(&healthy));
        assert_eq!((report_at(&mut interfaces, 0), interfaces.due()), (None, None));
        interfaces.update(&unhealthy);
        assert_eq!(report_at(&mut interfaces, 100), None);
        assert_eq!(interfaces.due(), Some(HolderTime::from_millis(11_100)));
        interfaces.update(&healthy);
        assert_eq!(report_at(&mut interfaces, 1000), None);
        assert_eq!(report_at(&mut interfaces, 1200), None, "it was back before the second was over");
        assert_eq!(report_at(&mut interfaces, 2000), None);
        assert_eq!(interfaces.due(), None);
        interfaces.update(&unhealthy);
        assert_eq!(report_at(&mut interfaces, 3000), None);
        assert_eq!(report_at(&mut interfaces, 4000), Some(vec!["eth0 has no carrier".to_owned()]));
        assert_eq!((report_at(&mut interfaces, 4001), interfaces.due()), (None, None));
        interfaces.update(&healthy);
        assert_eq!(report_at(&mut interfaces, 5000), None, "it may blink again");
        assert_eq!(report_at(&mut interfaces, 6000), Some(vec![]));
    }

    #[test]
    fn a_flapping_link_stays_unhealthy() {
        let healthy = link(2, "eth0");
        let unhealthy = Link { up: false, ..link(2, "eth0") };
        let mut interfaces = with(std::slice::from_ref(&healthy));
        let mut all = Vec::new();
        for second in 0..5 {
            interfaces.update(&unhealthy);
            all.extend(report_at(&mut interfaces, second * 1000));
            interfaces.update(&healthy);
            all.extend(report_at(&mut interfaces, second * 1000 + 900));
        }
        assert_eq!(all, [["eth0 is down"]]);
    }

    #[test]
    fn an_initial_fault_is_reported_immediately() {
        assert_eq!(report_at(&mut with(&[]), 0), Some(vec!["eth0 does not exist".to_owned()]));
        let mut interfaces = with(&[Link { up: false, carrier: false, ..link(2, "eth0") }]);
        assert_eq!(report_at(&mut interfaces, 0), Some(vec!["eth0 is down".to_owned()]));
        interfaces.set_monitored(BTreeSet::new());
        assert_eq!(report_at(&mut interfaces, 1), Some(vec![]), "nobody names it any more");
    }

    #[test]
    fn a_bridge_port_is_unusable_but_a_vrf_member_is_usable() {
        let part = |kind: &str| Link { master: Some(Master { index: 7, kind: kind.to_owned() }), ..link(2, "eth0") };
        let fault = |part: Link| {
            let interfaces = with(&[part, Link { table: Some(10), ..link(7, "br0") }]);
            interfaces.fault_of(interfaces.named("eth0")).map(|fault| fault.to_string())
        };
        assert!(fault(part("bridge")).unwrap().starts_with("is a port of the bridge br0"));
        assert!(fault(part("bond")).is_some() && fault(part("")).is_some());
        assert_eq!(fault(part("vrf")), None);
        assert_eq!(with(&[part("vrf"), Link { table: Some(10), ..link(7, "red") }]).table_of(2), Some(10));
    }

    #[test]
    fn a_renamed_interface_is_tracked_by_index() {
        let mut interfaces = with(&[link(2, "lan0")]);
        let holding = BTreeMap::from([("eth0", 2)]);
        assert_eq!(interfaces.take_changes(&holding, HolderTime::from_millis(1)), None);
    }

    #[test]
    fn a_bridge_without_a_live_uplink_is_down_despite_guests() {
        let port = |index, kind: &str, carrier| Link {
            kind: kind.to_owned(),
            carrier,
            master: Some(Master { index: 7, kind: "bridge".to_owned() }),
            ..link(index, "port")
        };
        let bridge = Link { kind: "bridge".to_owned(), ..link(7, "br0") };
        let fault = |ports: &[Link]| {
            let interfaces = Interfaces::of([ports, std::slice::from_ref(&bridge)].concat());
            interfaces.fault_of(interfaces.named("br0"))
        };
        let dark = port(2, "", false);
        let lit = port(3, "", true);
        let guest = port(4, "tun", true);
        assert_eq!(fault(&[dark.clone(), guest.clone()]), Some(InterfaceFault::NoCarrier));
        assert_eq!(fault(&[dark, lit, guest.clone()]), None);
        assert_eq!(fault(&[guest]), None, "a network within this machine");
    }

    #[test]
    fn a_vlan_on_a_bridge_follows_the_bridges_uplink() {
        let uplink = |carrier| Link {
            carrier,
            master: Some(Master { index: 7, kind: "bridge".to_owned() }),
            ..link(2, "bond0")
        };
        let of = |uplink: Link| {
            let vlan = Link { kind: "vlan".to_owned(), below: Some(7), ..link(8, "br0.10") };
            Interfaces::of(vec![uplink, Link { kind: "bridge".to_owned(), ..link(7, "br0") }, vlan, link(9, "eth9")])
        };
        let dark = of(uplink(false));
        let lit = of(uplink(true));
        assert_eq!(dark.fault_of(dark.named("br0.10")), Some(InterfaceFault::NoCarrier));
        assert_eq!(lit.fault_of(lit.named("br0.10")), None);
        assert_eq!([7, 8, 9, 2].map(|upper| lit.leaves_by(upper, &uplink(true))), [true, true, false, false]);
    }
}
