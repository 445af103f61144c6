//! The state of this node's packages while it has no leader, and so cannot report them in the log.

use super::LocalPackages;
use super::duties::Part;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::api::local::{LivePackage, LiveState};
use crate::engine::model::state::{PackageEntry, Phase, ResourceState};
use crate::package::{On, PackageName};

impl<P: Platform> LocalPackages<P> {
    /// The packages that this node owns.
    pub(crate) fn live(&self, keeper: &KeeperConnection<P>) -> Vec<LivePackage> {
        let has_lease = keeper.present().is_some() && keeper.session().is_some();
        let is_owned = |entry: &&PackageEntry| entry.is_owned_by(self.cx.me);
        self.cx.read(|state| {
            let owned = state.packages.values().filter(is_owned);
            owned.map(|entry| self.live_package(entry.name().clone(), has_lease)).collect()
        })
    }

    pub(crate) fn is_any_down(&self, keeper: &KeeperConnection<P>) -> bool {
        self.live(keeper).iter().any(LivePackage::is_down)
    }

    fn live_package(&self, name: PackageName, has_lease: bool) -> LivePackage {
        if !has_lease {
            return without_report(name, LiveState::Stopped, "this node holds no lease");
        }
        let runner = self.runners.get(&Part::new(&name, On::Owner));
        let Some((runner, report)) = runner.and_then(|runner| Some((runner, runner.supervisor.current_report()?)))
        else {
            let reason = "the agent has restarted, and does not monitor the package yet";
            return without_report(name, LiveState::Unknown, reason);
        };
        let is_up = report.resources.iter().all(|resource| resource.state == ResourceState::Up);
        let state = match report.phase {
            Phase::Running if is_up => LiveState::Running,
            Phase::Running | Phase::Starting => LiveState::Starting,
            Phase::Stopping if runner.supervisor.has_stopped() => LiveState::Stopped,
            Phase::Stopping => LiveState::Stopping,
            Phase::Held => LiveState::Held,
        };
        LivePackage { name, state, reason: runner.reports.last_note.clone(), resources: report.resources }
    }
}

/// A package whose resources are not known.
fn without_report(name: PackageName, state: LiveState, reason: &str) -> LivePackage {
    LivePackage { name, state, reason: reason.to_owned(), resources: Vec::new() }
}
