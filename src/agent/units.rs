//! Binds the systemd units of this node's packages to the lease, before they have to start.

use std::collections::BTreeSet;
use std::time::Duration;

use openraft::AsyncRuntime;

use super::containment::packages_of;
use super::event_loop::{AgentEvent, EventLoop};
use super::platform::Platform;
use super::spawn;
use crate::engine::{NodeId, State};
use crate::resource::inspector::Inspector;

pub(super) const KEY: &str = "units";
/// Interval for verifying the bindings, which `systemctl revert` or configuration management can remove.
const LOOK_EVERY: Duration = Duration::from_secs(5);
/// Retry delay if a unit was running outside pkgctl.
const AGAIN: Duration = Duration::from_secs(3);
/// Retry delay after a systemd error. It is long because each failure is logged.
const AGAIN_AFTER_FAILURE: Duration = Duration::from_secs(60);

impl<P: Platform> EventLoop<P> {
    /// Binds the units if the set has changed, or if a retry or periodic check is due.
    pub(super) fn bind_units(&mut self) {
        let now = self.platform.now();
        if self.units_due.is_some_and(|due| due <= now) {
            (self.units, self.units_of, self.units_due) = (None, None, None);
        }
        let of = self.units_of;
        let wanted = self.consensus.read(|state| {
            (Some(state.applied) != of).then(|| (state.applied, units(state, self.me, self.platform.inspector())))
        });
        let Some((applied, wanted)) = wanted else { return };
        if self.units.as_ref() == Some(&wanted) {
            self.units_of = Some(applied);
            return;
        }
        if !self.in_flight.begin(KEY, now) {
            return;
        }
        self.units_due = (!wanted.is_empty()).then(|| now + LOOK_EVERY);
        self.units = Some(wanted.clone());
        let (platform, back) = (self.platform.clone(), self.to_self.clone());
        spawn::<P>(async move {
            let well = match platform.bind_units(wanted).await {
                Ok(true) => true,
                Ok(false) => {
                    P::Rt::sleep(AGAIN).await;
                    false
                }
                Err(why) => {
                    tracing::warn!(
                        "cannot bind systemd services to their packages yet: {why}; check `systemctl status dbus`"
                    );
                    P::Rt::sleep(AGAIN_AFTER_FAILURE).await;
                    false
                }
            };
            let _ = back.send(AgentEvent::Finished { key: KEY.to_owned(), well }).await;
        });
    }
}

/// The units of this node's packages. The inspector learns which of them are unfenced.
fn units(state: &State, me: NodeId, inspector: Option<&dyn Inspector>) -> BTreeSet<String> {
    let mut units = BTreeSet::new();
    // The units of a replaced definition stay bound until its update can no longer be undone.
    let definitions = packages_of(state, me).flat_map(|entry| {
        let replaced = state.rollout_progress(&entry.definition.name).map(|progress| &progress.from);
        replaced.into_iter().chain([&entry.definition])
    });
    for resource in definitions.flat_map(|definition| &definition.resources) {
        let Some(unit) = resource.kind.hold().unit() else { continue };
        inspector.inspect(|inspector| inspector.set_unfenced(unit, resource.is_unfenced()));
        units.insert(unit.to_owned());
    }
    units
}
