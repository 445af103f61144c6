//! A keeper's network report: dead interfaces and address conflicts. Its size is limited because it is replicated.

use std::collections::BTreeMap;
use std::net::IpAddr;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::engine::Level;
use crate::engine::apply::clip;
use crate::engine::apply::wording;
use crate::engine::reporting::marker::Marker;
use crate::package::{NodeName, Package};

/// Maximum number of interfaces, and of addresses, stored per node.
const KEPT_MAX: usize = 64;
/// An interface is identified by its name or by its subnet, and an IPv6 subnet is the longest of those.
const NAME_MAX_BYTES: usize = 43;

/// Interfaces that carry no traffic, with the reason: `eth1` → `has no link (cable or switch port)`.
/// From level 3 on, it also has the addresses of `ping` that do not answer.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DeadInterfaces(BTreeMap<String, String>);

/// What an entry of [`DeadInterfaces`] reports. The released format shows that only in its text.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Fault {
    DeadInterface,
    UnansweredPing,
}

impl Fault {
    fn decode(why: &str) -> Self {
        if Marker::PingUnanswered.marks(why) { Self::UnansweredPing } else { Self::DeadInterface }
    }
}

impl DeadInterfaces {
    /// Copies a keeper's findings, dropping those that exceed the limits.
    pub fn new(found: &BTreeMap<String, String>) -> Self {
        let named = found.iter().filter(|(name, _)| name.len() <= NAME_MAX_BYTES).take(KEPT_MAX);
        Self(named.map(|(name, why)| (name.clone(), clip(why))).collect())
    }

    /// Adds addresses that do not answer a ping.
    pub(crate) fn with_unanswered_pings(mut self, addresses: Vec<IpAddr>) -> Self {
        let room = KEPT_MAX.saturating_sub(self.0.len());
        self.0.extend(
            addresses.iter().take(room).map(|address| (address.to_string(), Marker::PingUnanswered.to_string())),
        );
        self
    }

    /// Whether an address does not answer a ping.
    pub(crate) fn is_ping_unanswered(&self, address: IpAddr) -> bool {
        self.why(&address.to_string()).is_some_and(|why| Fault::decode(why) == Fault::UnansweredPing)
    }

    /// Whether an interface is dead, and not only a ping unanswered.
    pub(crate) fn has_interface(&self) -> bool {
        self.0.values().any(|why| Fault::decode(why) == Fault::DeadInterface)
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Why the interface is dead; `None` if it works.
    pub fn why(&self, interface: &str) -> Option<&str> {
        self.0.get(interface).map(String::as_str)
    }

    /// Describes a dead interface that carries one of the package's addresses.
    pub(crate) fn needed_by(&self, package: &Package) -> Option<String> {
        package.resources.iter().filter_map(|resource| resource.hold().address()).find_map(|ip| {
            let interface = ip.interface();
            let by = if ip.device.is_empty() { "interface on " } else { "" };
            self.why(&interface).map(|why| format!("its {by}{interface} {why}"))
        })
    }

    /// A summary such as `eth1 has no link, eth2 is set down`.
    pub fn sentence(&self) -> String {
        self.0.iter().map(|(name, why)| format!("{name} {why}")).join(", ")
    }
}

/// Addresses that are up on a node and that other machines claim, each with that machine's hardware address.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ContestedAddresses(BTreeMap<IpAddr, String>);

impl ContestedAddresses {
    /// Copies a keeper's findings, dropping those that exceed the limits.
    pub fn new(heard: &BTreeMap<IpAddr, String>) -> Self {
        Self(heard.iter().take(KEPT_MAX).map(|(address, by)| (*address, clip(by))).collect())
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether another machine claims `address`.
    pub fn has(&self, address: IpAddr) -> bool {
        self.0.contains_key(&address)
    }

    /// Each address with the other machine's hardware address.
    pub fn iter(&self) -> impl Iterator<Item = (&IpAddr, &String)> {
        self.0.iter()
    }
}

/// The warning for an address conflict, including the remedy.
pub(crate) fn contested_sentence(address: IpAddr, by: &str, node: &NodeName) -> String {
    wording::address_conflict(Level::PROGRAM, address, by, node)
}
