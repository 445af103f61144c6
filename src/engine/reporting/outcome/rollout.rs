//! The progress and the outcome of a restart or an update.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::Outcome;
use crate::engine::lifecycle::rollout::{Progress, Target};
use crate::engine::model::state::PackageEntry;
use crate::engine::scheduling::maintenance::Directive;
use crate::engine::{Feature, LogIndex, State};
use crate::package::PackageName;

/// `GET /v1/packages/P/rollout`: the latest update or restart of the running package.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub struct RolloutStatus {
    /// False while the cluster is below level 3: updates are then neither ordered nor undone.
    pub supported: bool,
    /// The log entry that requested it.
    pub began: Option<LogIndex>,
    /// The current step, in words; none once it has ended.
    pub step: Option<String>,
    /// What did not start, and where.
    pub failure: Option<String>,
    /// The previous definition was stored again after the failure.
    pub restored: bool,
    /// Dependent packages that were running when it began.
    pub dependents: BTreeSet<PackageName>,
    /// The maintenance that suspends it.
    pub maintenance: Option<Directive>,
}

impl RolloutStatus {
    /// `None` if there is no such package.
    pub(crate) fn of(state: &State, package: &PackageName) -> Option<Self> {
        let entry = state.packages.get(package)?;
        let supported = state.supports(Feature::Rollouts);
        let maintenance = state.maintenance.of(package).cloned();
        let none = Self { supported, maintenance, ..Self::default() };
        let Some(rollout) = state.rollouts.get(package) else { return Some(none) };
        Some(Self {
            began: Some(rollout.began),
            step: rollout.progress.as_ref().map(|progress| describe(state, entry, progress, rollout.restored)),
            failure: rollout.failure.clone(),
            restored: rollout.restored,
            dependents: rollout.dependents.clone(),
            ..none
        })
    }

    /// The entry that requested the rollout, if maintenance suspends it.
    pub(crate) fn deferred(&self) -> Option<LogIndex> {
        self.began.filter(|_| self.step.is_some() && self.maintenance.is_some())
    }

    /// The outcome of the steps that the entry `index` requested. `action` is "restart" or "update". After a success or a
    /// rollback, the package and its dependents must also run again.
    pub(crate) fn outcome(&self, action: &str, name: &PackageName, index: LogIndex) -> Outcome {
        if self.deferred().is_some() {
            return Outcome::Suspended(format!("the {action} of package '{name}' continues when maintenance ends"));
        }
        if self.step.is_some() {
            return Outcome::InProgress;
        }
        if self.began != Some(index) {
            return Outcome::Failed(format!(
                "the {action} of package '{name}' was superseded by another change; see `pkgctl status {name}`"
            ));
        }
        let Some(why) = &self.failure else {
            return Outcome::Succeeded(format!("the {action} of package '{name}' is complete"));
        };
        let failure = format!("cannot {action} package '{name}': {why}");
        let advice = format!("see `pkgctl logs {name}` on that node");
        if self.restored {
            Outcome::RolledBack(format!("{failure}; the previous definition was restored; {advice}"))
        } else {
            Outcome::Failed(format!("{failure}; {advice}"))
        }
    }
}

fn describe(state: &State, entry: &PackageEntry, progress: &Progress, is_restoring: bool) -> String {
    let target = progress.pending.first().copied().unwrap_or(Target::Owner);
    let Some(node) = target.node(entry) else { return "waiting for an owner".to_owned() };
    let action = match (progress.is_restart, is_restoring) {
        (true, _) => "restarting",
        (false, true) => "restoring",
        (false, false) => "updating",
    };
    let what = if target == Target::Owner { "the package" } else { "the every-node resources" };
    format!("{action} {what} on {}", state.name_of(node))
}
