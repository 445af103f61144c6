//! A machine's kernel, as far as leases go: leashes with their own timers, and lease elements that run out. It needs
//! nobody of ours to run, and a power loss ends it.
//!
//! - [`leash`]: one program under its deadline.
//! - [`element`]: the lease elements that let an address answer.

pub mod element;
pub mod leash;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pkgctl::keeper::protocol::Place;
use pkgctl::package::PackageName;

use self::element::Element;
use self::leash::Leash;
use crate::replicated::controller::Controller;

/// What is up on a machine.
#[derive(Default)]
pub struct Kernel {
    /// Programs, each with its leash.
    pub leashes: BTreeMap<Place, Arc<Leash>>,
    /// Permits, each with the true time at which it runs out.
    pub permits: BTreeMap<Place, u64>,
    /// Lease elements of addresses.
    pub elements: BTreeMap<Place, Element>,
    /// Packages whose programs cannot be executed on this machine.
    pub broken: BTreeSet<PackageName>,
    /// The controller of the replicated resource, while it runs.
    pub controller: Option<Arc<Controller>>,
}

/// A program that no machine can execute.
pub const MISSING_PROGRAM: &str = "/usr/sbin/missing";
