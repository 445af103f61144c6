//! The interface through which the agent verifies containment on its host.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::{Arc, Mutex, PoisonError};

use futures::future::BoxFuture;

use super::Place;
use super::instance::{Instance, Observation};
use crate::engine::lifecycle::containment::Hazard;
use crate::engine::lifecycle::supervisor::UnitActivity;
use crate::package::{Millis, NodeName, PackageName, Resource};

/// Inspects processes and units.
pub trait Inspector: Send + Sync {
    /// The instances on this node, including those recorded by the previous agent.
    fn instances(&self) -> &Instances;

    /// CLOCK_MONOTONIC in microseconds.
    fn now_us(&self) -> u64;

    /// Sets whether a unit's stop command may outlast the lease.
    fn set_unfenced(&self, unit: &str, unfenced: bool);

    /// Whether a unit's last run ended with a signal, as it does when the lease is lost.
    fn was_killed<'a>(&'a self, unit: &'a str) -> BoxFuture<'a, bool>;

    /// What systemd is doing with a unit; none if it does not answer.
    fn unit_activity<'a>(&'a self, unit: &'a str) -> BoxFuture<'a, Option<UnitActivity>>;

    /// The same for a unit whose leash has closed. Unless a package manager is working, it is simply stopped.
    fn unit_activity_after_exit<'a>(&'a self, unit: &'a str) -> BoxFuture<'a, Option<UnitActivity>>;

    /// The result of the command that ended a unit's last run, if one failed.
    fn unit_failure<'a>(&'a self, _unit: &'a str) -> BoxFuture<'a, Option<String>> {
        Box::pin(std::future::ready(None))
    }

    /// A unit's own start timeout, unless it is infinite or unknown.
    fn unit_start_timeout<'a>(&'a self, unit: &'a str) -> BoxFuture<'a, Option<Millis>>;

    /// How long after the beginning of its stop a unit is killed, if that is known.
    fn unit_kill_delay<'a>(&'a self, _unit: &'a str, _stop_timeout: Millis) -> BoxFuture<'a, Option<Millis>> {
        Box::pin(async { None })
    }

    /// Inspects the given instances, and searches the host for copies of the given resources.
    fn inspect(&self, instances: Vec<Instance>, listed: Vec<Listed>) -> BoxFuture<'_, Result<Inspection, String>>;

    /// Whether the instance's leash still exists. This is much cheaper than an inspection.
    fn is_leash_open(&self, instance: &Instance) -> BoxFuture<'_, bool>;

    /// Stops the units and processes of an instance that run outside the lease. Returns whether that needed SIGKILL.
    fn stop_escaped(&self, instance: Instance) -> BoxFuture<'_, Result<bool, String>>;

    /// Records the instances for the next agent, in the background.
    fn save(&self);
}

/// A resource of a package that lists this node, whichever node owns it.
#[derive(Clone, Debug)]
pub struct Listed {
    pub package: PackageName,
    pub node: NodeName,
    pub resource: Resource,
    /// Checksums of the service's command lines on other nodes.
    pub fingerprints: BTreeSet<u32>,
}

/// The result of [`Inspector::inspect`].
#[derive(Debug, Default)]
pub struct Inspection {
    /// Each instance as it was given, with its observation.
    pub observations: Vec<(Instance, Observation)>,
    /// Copies and configuration problems of the listed resources.
    pub hazards: Vec<(PackageName, Hazard)>,
    /// The number of processes on the host, which determines the cost of an inspection.
    pub process_count: u32,
}

/// The instances on this node, shared between the agent's tasks and the inspector's threads.
#[derive(Clone, Default)]
pub struct Instances {
    all: Arc<Mutex<BTreeMap<Place, Instance>>>,
    cleanups: Arc<Mutex<BTreeMap<PackageName, Arc<futures::lock::Mutex<()>>>>>,
}

impl Instances {
    /// Accesses all instances. `access` must not block.
    pub fn with<T>(&self, access: impl FnOnce(&mut BTreeMap<Place, Instance>) -> T) -> T {
        access(&mut self.all.lock().unwrap_or_else(PoisonError::into_inner))
    }

    /// Accesses one instance, if it exists.
    pub fn update<T>(&self, place: &Place, access: impl FnOnce(&mut Instance) -> T) -> Option<T> {
        self.with(|all| all.get_mut(place).map(access))
    }

    /// Copies of the matching instances.
    pub fn select(&self, matches: impl Fn(&Instance) -> bool) -> Vec<Instance> {
        self.with(|all| all.values().filter(|instance| matches(instance)).cloned().collect())
    }

    /// Adds an observation and returns the result, unless the resource was started again during the inspection.
    pub fn observe(&self, inspected: &Instance, seen: Observation, now_us: u64) -> Option<Instance> {
        self.update(&inspected.place, |current| {
            (current.began_us == inspected.began_us).then(|| {
                current.observe(seen, now_us);
                current.clone()
            })
        })?
    }

    /// The lock that keeps a package's cleanups from overlapping each other or a new start.
    pub(crate) fn cleanup_lock(&self, package: &PackageName) -> Arc<futures::lock::Mutex<()>> {
        let mut locks = self.cleanups.lock().unwrap_or_else(PoisonError::into_inner);
        locks.retain(|_, lock| Arc::strong_count(lock) > 1);
        locks.entry(package.clone()).or_default().clone()
    }
}
