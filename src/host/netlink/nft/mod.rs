//! The nftables rules of the address guard.
//!
//! There are two tables: `inet pkgctl` for IP, and `arp pkgctl` for ARP on all interfaces, because Linux answers for
//! every address on each of them. Both drop packets to and from a guarded address unless the address is open and the
//! `lease` set has its element. The kernel expires that element on time, even if pkgctl hangs. Neither table is bound
//! to an interface. A kernel without the `arp` family gets `netdev pkgctl` instead, with a hook on each interface that
//! has a guarded address.
//!
//! - [`batch`]: commits changes in transactions.
//! - [`expr`]: the few expressions the rules are made of.
//! - `family`: what this kernel can filter.
//! - `layout`: the chains, their rules, and the sets.
//! - [`shape`]: the guarded addresses, and the batch that turns one shape into another.
//! - [`element`]: the lease element and its permit.
//! - [`watch`]: detects changes to the tables by other programs.
//! - `verify`: compares the kernel's tables with the expected ones.
//!
//! Addresses are set elements, so their number is unlimited and a saved ruleset can be reloaded. One element per table
//! represents the lease, so renewal has a constant cost.

pub mod batch;
pub mod element;
pub mod expr;
mod family;
mod layout;
pub mod shape;
mod verify;
pub mod watch;

use netlink_packet_netfilter::NetfilterProtoFamily;

pub use batch::{Batch, BatchError, Nft};
pub use shape::{Path, Seat, Shape};
pub use watch::RulesetWatch;

/// Name of our tables. One network namespace holds one keeper's guard.
pub const TABLE: &str = "pkgctl";
/// The families that can hold a guard table, on any kernel and in any version of pkgctl.
pub(crate) const FAMILIES: [NetfilterProtoFamily; 3] =
    [NetfilterProtoFamily::Inet, NetfilterProtoFamily::ARP, NetfilterProtoFamily::NetDev];
