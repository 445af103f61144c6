//! The containment inspector of a simulated machine, on which no process escapes. An agent runs hooks only if it has one.

use std::collections::BTreeMap;
use std::sync::Arc;

use futures::FutureExt;
use futures::future::{BoxFuture, ready};
use pkgctl::engine::lifecycle::supervisor::UnitActivity;
use pkgctl::package::Millis;
use pkgctl::resource::inspector::{Inspection, Inspector, Instances, Listed};
use pkgctl::resource::instance::{Instance, Observation};

use crate::machine::Machine;
use crate::world::now;

pub struct SimInspector {
    machine: Arc<Machine>,
    instances: Instances,
}

impl SimInspector {
    /// Begins with the instances that the previous agent has saved.
    pub fn new(machine: Arc<Machine>) -> Self {
        let instances = Instances::default();
        let saved = machine.kernel().saved_instances.clone();
        instances.with(|all| *all = BTreeMap::from_iter(saved.into_iter().map(|one| (one.place.clone(), one))));
        Self { machine, instances }
    }

    fn has_leash(&self, instance: &Instance) -> bool {
        self.machine.kernel().leashes.contains_key(&instance.place)
    }
}

impl Inspector for SimInspector {
    fn instances(&self) -> &Instances {
        &self.instances
    }

    fn now_us(&self) -> u64 {
        now() / 1_000
    }

    fn set_unfenced(&self, _unit: &str, _unfenced: bool) {}

    fn was_killed<'a>(&'a self, _unit: &'a str) -> BoxFuture<'a, bool> {
        ready(false).boxed()
    }

    fn unit_activity<'a>(&'a self, _unit: &'a str) -> BoxFuture<'a, Option<UnitActivity>> {
        ready(None).boxed()
    }

    fn unit_activity_after_exit<'a>(&'a self, _unit: &'a str) -> BoxFuture<'a, Option<UnitActivity>> {
        ready(None).boxed()
    }

    fn unit_start_timeout<'a>(&'a self, _unit: &'a str) -> BoxFuture<'a, Option<Millis>> {
        ready(None).boxed()
    }

    fn inspect(&self, instances: Vec<Instance>, _listed: Vec<Listed>) -> BoxFuture<'_, Result<Inspection, String>> {
        let observe = |instance: Instance| {
            let is_leash_open = self.has_leash(&instance);
            let has_processes = (is_leash_open && instance.started_us.is_some()).then_some(true);
            (instance, Observation { is_leash_open, has_processes, ..Observation::default() })
        };
        ready(Ok(Inspection { observations: instances.into_iter().map(observe).collect(), ..Inspection::default() }))
            .boxed()
    }

    fn is_leash_open(&self, instance: &Instance) -> BoxFuture<'_, bool> {
        ready(self.has_leash(instance)).boxed()
    }

    fn stop_escaped(&self, _instance: Instance) -> BoxFuture<'_, Result<bool, String>> {
        ready(Ok(false)).boxed()
    }

    fn save(&self) {
        let saved = self.instances.select(|_| true).into_iter().map(|one| Instance { operation: None, ..one });
        self.machine.kernel().saved_instances = saved.collect();
    }
}
