//! The kernel mechanisms that enforce leases: leash timers and expiring elements. They keep working while the keeper is
//! frozen or dead, until the machine loses power.
//!
//! - [`leash`]: one program under its deadline.
//! - [`element`]: the lease elements that keep an address reachable.

pub mod element;
pub mod leash;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pkgctl::keeper_protocol::Place;
use pkgctl::package::PackageName;
use pkgctl::resource::instance::Instance;

use self::element::Element;
use self::leash::Leash;
use crate::replicated::controller::Controller;

/// A machine's kernel state.
#[derive(Default)]
pub struct Kernel {
    /// Programs, each with its leash.
    pub leashes: BTreeMap<Place, Arc<Leash>>,
    /// Permits, each with its expiry in true time.
    pub permits: BTreeMap<Place, u64>,
    /// Lease elements of addresses.
    pub elements: BTreeMap<Place, Element>,
    /// Packages whose programs cannot be executed on this machine.
    pub broken: BTreeSet<PackageName>,
    /// The agent's check finds no package's program on this machine.
    pub lacks_programs: bool,
    /// How every program that starts on this machine fails.
    pub bad_release: Option<BadRelease>,
    /// When the last process of a leased program was gone, in true time.
    pub last_reaped_at: u64,
    /// Packages whose programs run on this machine, but answer no request.
    pub unresponsive: BTreeSet<PackageName>,
    /// The controller of the replicated resource, while it runs.
    pub controller: Option<Arc<Controller>>,
    /// The instances that the agent has saved in the run directory.
    pub saved_instances: Vec<Instance>,
    /// The role of each package's last hook.
    pub last_hooks: BTreeMap<String, String>,
}

impl Kernel {
    /// Whether a program of the package runs here, but answers no request.
    pub fn is_hung(&self, package: &PackageName) -> bool {
        self.unresponsive.contains(package)
            || self.leashes.iter().any(|(place, leash)| place.package == *package && leash.hang().is_some())
    }
}

/// A fault that takes seconds to show.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum BadRelease {
    /// The start times out.
    Hangs,
    /// The program exits after the package has counted as running.
    Crashes,
}

/// A program that no machine can execute.
pub const MISSING_PROGRAM: &str = "/usr/sbin/missing";
