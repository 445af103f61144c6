//! Reports the stops that have failed on this node, and abandons those that an operator has cleared.

use std::collections::BTreeMap;

use super::LocalPackages;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::lifecycle::containment::OwedStop;
use crate::engine::{Command, Feature, State};
use crate::package::PackageName;
use crate::resource::instance::Instance;

impl<P: Platform> LocalPackages<P> {
    pub(super) fn report_owed_stops(&self, keeper: &KeeperConnection<P>) {
        let Some(inspector) = self.cx.platform.inspector() else { return };
        let node = self.cx.me;
        let session = keeper.session();
        let changes = self.cx.read(|state| {
            let mut failures: BTreeMap<PackageName, String> = BTreeMap::new();
            inspector.instances().with(|all| {
                all.retain(|place, instance| {
                    let Some(why) = &instance.evidence.stop_failure else { return true };
                    // Below level 4, nothing could clear a failed stop command or keep the package off this node.
                    let holds_package = instance.resource.is_unfenced() && Some(place.session) == session;
                    let is_owed = (state.supports(Feature::OwedStops) || holds_package || instance.escape().is_some())
                        && state.packages.contains_key(&place.package)
                        && state.owed_stop(&place.package, node) != Some(&OwedStop::Waived);
                    failures.extend(is_owed.then(|| (place.package.clone(), why.clone())));
                    is_owed
                });
            });
            let is_recorded = |package: &PackageName| is_recorded(state.owed_stop(package, node));
            let settled = state.owed_stops.keys().filter(|name| is_recorded(name) && !failures.contains_key(*name));
            let mut changes: Vec<_> = settled.map(|package| (package.clone(), None)).collect();
            failures.retain(|package, _| !is_recorded(package));
            changes.extend(failures.into_iter().map(|(package, why)| (package, Some(OwedStop::Failed(why)))));
            changes
        });
        for (package, owed) in changes {
            self.cx.propose(Task::Package("owed stop", package.clone()), Command::ReportStop { package, node, owed });
        }
    }

    /// Whether the node must not register yet. A new session confirms its stops, and ends the wait for fencing.
    pub(crate) fn has_unstopped_services(&self) -> bool {
        let Some(inspector) = self.cx.platform.inspector() else { return false };
        let unstopped = inspector.instances().select(Instance::outlives_leash);
        let may_remain = |state: &State, instance: &Instance| {
            let awaits_fencing = state.has_fence_device(self.cx.me) && !state.is_idle(self.cx.me);
            let is_known = is_recorded(state.owed_stop(&instance.place.package, self.cx.me));
            instance.evidence.stop_failure.is_some() && is_known && !awaits_fencing
        };
        self.cx.read(|state| !unstopped.iter().all(|instance| may_remain(state, instance)))
    }
}

/// Whether the log has the node's report of a failure.
fn is_recorded(owed: Option<&OwedStop>) -> bool {
    matches!(owed, Some(OwedStop::Failed(_) | OwedStop::Waived))
}
