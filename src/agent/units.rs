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

const KEY: &str = "units";
const RELOAD_KEY: &str = "unit reload";
/// Interval for verifying the bindings, which `systemctl revert` or configuration management can remove.
const POLL_INTERVAL: Duration = Duration::from_secs(5);
/// Retry delay if a unit was running outside pkgctl.
const RETRY_DELAY: Duration = Duration::from_secs(3);
/// Retry delay after a systemd error. It is long because each failure is logged.
const ERROR_RETRY_DELAY: Duration = Duration::from_secs(60);

impl<P: Platform> EventLoop<P> {
    /// Binds the units if the set has changed, or if a retry or periodic check is due.
    pub(super) fn bind_units(&mut self) {
        let now = self.platform.now();
        if self.units_due.is_some_and(|due| due <= now) {
            (self.units, self.units_checked_at, self.units_due) = (None, None, None);
        }
        let of = self.units_checked_at;
        let wanted = self.consensus.read(|state| {
            (Some(state.applied) != of).then(|| (state.applied, units(state, self.me, self.platform.inspector())))
        });
        let Some((applied, wanted)) = wanted else { return };
        if self.units.as_ref() == Some(&wanted) {
            self.units_checked_at = Some(applied);
            return;
        }
        if !self.in_flight.begin(KEY, now) {
            return;
        }
        self.units_due = (!wanted.is_empty()).then(|| now + POLL_INTERVAL);
        self.units = Some(wanted.clone());
        if !wanted.is_empty() {
            self.await_unit_reload();
        }
        let (platform, back) = (self.platform.clone(), self.to_self.clone());
        spawn::<P>(async move {
            let succeeded = match platform.bind_units(wanted).await {
                Ok(true) => true,
                Ok(false) => {
                    P::Rt::sleep(RETRY_DELAY).await;
                    false
                }
                Err(why) => {
                    tracing::warn!(
                        "cannot bind systemd services to their packages yet: {why}; check `systemctl status dbus`"
                    );
                    P::Rt::sleep(ERROR_RETRY_DELAY).await;
                    false
                }
            };
            let _ = back.send(AgentEvent::Finished { key: KEY.to_owned(), succeeded }).await;
        });
    }

    fn await_unit_reload(&mut self) {
        if !self.in_flight.begin(RELOAD_KEY, self.platform.now()) {
            return;
        }
        let platform = self.platform.clone();
        let back = self.to_self.clone();
        spawn::<P>(async move {
            let succeeded = platform.await_unit_reload().await.is_ok();
            let _ = back.send(AgentEvent::Finished { key: RELOAD_KEY.to_owned(), succeeded }).await;
        });
    }

    /// Has the units bound again after a failed attempt, or after a reload of systemd.
    pub(super) fn unit_task_finished(&mut self, key: &str, succeeded: bool) {
        if (key == KEY && !succeeded) || (key == RELOAD_KEY && succeeded) {
            self.units = None;
            self.units_checked_at = None;
        }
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
