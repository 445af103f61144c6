//! Binds the systemd units of this node's packages to the lease, before they have to start.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::AsyncRuntime;

use super::LocalPackages;
use crate::agent::context::{Pass, packages_of};
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::{NodeId, State, VoterTime};
use crate::resource::inspector::Inspector;

/// Interval for verifying the bindings, which `systemctl revert` or configuration management can remove.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Retry delay if a unit was running outside pkgctl.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// Retry delay after a systemd error. It is long because each failure is logged.
const ERROR_RETRY_DELAY: Duration = Duration::from_secs(60);

#[derive(Default)]
pub(super) struct Bindings {
    wanted: BTreeSet<String>,
    /// The units that were last bound; none if systemd may have lost or refused a binding.
    bound: Option<BTreeSet<String>>,
    verify_at: Option<VoterTime>,
}

impl Bindings {
    /// Has the units bound again after a failed attempt, or after a reload of systemd.
    pub(super) fn task_finished(&mut self, task: &Task, succeeded: bool) {
        if matches!((task, succeeded), (Task::BindUnits, false) | (Task::AwaitUnitReload, true)) {
            self.bound = None;
        }
    }
}

impl<P: Platform> LocalPackages<P> {
    /// Binds the units if the set has changed, or if a retry or periodic check is due.
    pub(super) fn bind_units(&mut self, pass: &Pass) {
        let bindings = &mut self.bindings;
        if bindings.verify_at.take_if(|at| *at <= pass.now).is_some() {
            bindings.bound = None;
        }
        if pass.changed.affects_configuration() || bindings.bound.is_none() {
            bindings.wanted = self.cx.read(|state| units(state, self.cx.me, self.cx.platform.inspector()));
        }
        if bindings.bound.as_ref() == Some(&bindings.wanted) {
            return;
        }
        let wanted = bindings.wanted.clone();
        if !self.cx.run(Task::BindUnits, |cx| async move { bind(&cx.platform, wanted).await }) {
            return;
        }
        bindings.bound = Some(bindings.wanted.clone());
        bindings.verify_at = (!bindings.wanted.is_empty()).then(|| pass.now + POLL_INTERVAL);
        if !bindings.wanted.is_empty() {
            self.cx.run(Task::AwaitUnitReload, |cx| async move { cx.platform.await_unit_reload().await.is_ok() });
        }
    }
}

/// Returns whether all units are bound, after the retry delay if not.
async fn bind<P: Platform>(platform: &P, units: BTreeSet<String>) -> bool {
    let delay = match platform.bind_units(units).await {
        Ok(true) => return true,
        Ok(false) => RETRY_DELAY,
        Err(why) => {
            tracing::warn!("cannot bind systemd services to their packages yet: {why}; check `systemctl status dbus`");
            ERROR_RETRY_DELAY
        }
    };
    P::Rt::sleep(delay).await;
    false
}

/// The units of this node's packages. The inspector learns which of them are unfenced.
fn units(state: &State, me: NodeId, inspector: Option<&dyn Inspector>) -> BTreeSet<String> {
    let mut units = BTreeSet::new();
    // The units of a replaced definition stay bound until its update can no longer be undone.
    let definitions = packages_of(state, me).flat_map(|entry| {
        let replaced = state.rollout_progress(entry.name()).map(|progress| &progress.from);
        replaced.into_iter().chain([&entry.definition])
    });
    for resource in definitions.flat_map(|definition| &definition.resources) {
        let Some(unit) = resource.hold().unit() else { continue };
        inspector.inspect(|inspector| inspector.set_unfenced(unit, resource.is_unfenced()));
        units.insert(unit.to_owned());
    }
    units
}
