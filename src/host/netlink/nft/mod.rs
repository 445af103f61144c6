//! nftables as the address guard uses it: batches, rules as values, elements with timeouts, and a watch on the ruleset.
//!
//! Two tables of one name: `inet pkgctl` (all IP of this host) and `arp pkgctl` (its ARP, on every interface: Linux
//! answers for all its addresses on each of them). In both, packets to and from a guarded address are dropped unless the
//! address is among the open ones and the one element of the set `lease` is there, from which the kernel removes it on
//! time, whatever becomes of us. Nothing of it is bound to an interface. A kernel that cannot filter ARP has
//! `netdev pkgctl` instead of the second, with a hook on each interface that has a guarded address.
//!
//! - [`batch`]: changes that are made together, all of whose errors are collected.
//! - [`expr`]: the few expressions the rules are made of.
//! - `family`: what this kernel can filter.
//! - `layout`: the chains, their rules, and the sets.
//! - [`shape`]: the guarded addresses as a value; its batches are the difference of two shapes.
//! - [`element`]: the lease element and its permit.
//! - [`watch`]: notices when someone else may have changed our tables.
//! - `look`: what the kernel has of them.
//!
//! Addresses are set elements, so their number is unlimited and a saved ruleset can be reloaded. One element per table
//! represents the lease, so renewal has a constant cost.

pub mod batch;
mod compat;
pub mod element;
pub mod expr;
mod family;
mod layout;
mod look;
pub mod shape;
pub mod watch;

use netlink_packet_netfilter::NetfilterProtoFamily;

pub use batch::{Batch, BatchError, Nft};
pub use shape::{Path, Seat, Shape};
pub use watch::RulesetWatch;

/// Name of our tables. One network namespace holds one keeper's guard.
pub const TABLE: &str = "pkgctl";
/// The families that may have a table of ours, on one kernel or another or by an earlier version.
pub(crate) const FAMILIES: [NetfilterProtoFamily; 3] =
    [NetfilterProtoFamily::Inet, NetfilterProtoFamily::ARP, NetfilterProtoFamily::NetDev];

#[doc(hidden)]
#[expect(deprecated, reason = "keeps the paths of 0.1.0")]
pub use compat::Slot;
