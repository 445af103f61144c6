//! Replicated facts about a package's failures and its recovery from them, from level 7 on. Only reports use them, so they never
//! stop or move a package.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::engine::model::state::{Cause, PackageEntry};
use crate::engine::{Feature, State, WallMillis};
use crate::package::{NodeName, PackageName, ResourceName};

/// The recovery state of one package. Nothing is stored for a package that has never failed and is running.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Recovery {
    /// Set from a failure until the package runs again: the time of the first failure, and the cause of the latest.
    pub(crate) failure: Option<Cause>,
    /// The current ownership has not reached `running` yet.
    pub(crate) is_first_start: bool,
    /// What is known about the failures in [`PackageEntry::failures`].
    pub(crate) failed_nodes: BTreeMap<NodeName, PastFailure>,
    /// The report of the current or last owner.
    pub(crate) restarts: RestartReport,
}

/// What a package's last failure on a node says about its next start there.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum PastFailure {
    /// The package did not start there, so the node probably still lacks something.
    StartFailed,
    /// The package had been running, or it also failed on a node where it has run since.
    Inconclusive,
    /// The package has run there since.
    Resolved,
}

/// An owner's report on restarts in place.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct RestartReport {
    /// The resources that were restarted within their restart window.
    pub(crate) counts: Vec<RestartCount>,
    pub(crate) kill: Option<PendingKill>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RestartCount {
    pub resource: ResourceName,
    pub recent: u32,
    /// How many more restarts are allowed. The failure after them causes a failover.
    pub remaining: u32,
}

/// An unhealthy resource that was asked to stop, and has not stopped yet.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct PendingKill {
    pub resource: ResourceName,
    /// The end of its stop timeout, by the owner's clock.
    pub at: WallMillis,
}

impl State {
    /// The failure from which the package has not recovered yet.
    pub(crate) fn failure(&self, entry: &PackageEntry) -> Option<&Cause> {
        self.recoveries.get(entry.name())?.failure.as_ref()
    }

    /// The current owner's report on restarts in place.
    pub(crate) fn restarts(&self, entry: &PackageEntry) -> Option<&RestartReport> {
        entry.owner.as_ref()?;
        Some(&self.recoveries.get(entry.name())?.restarts)
    }

    /// The package's last failure on a node, unless `pkgctl run` has cleared it. One from before level 7 counts as a failed start.
    pub(crate) fn past_failure(&self, entry: &PackageEntry, node: &NodeName) -> Option<PastFailure> {
        entry.failures.get(node)?;
        let known = self.recoveries.get(entry.name()).and_then(|recovery| recovery.failed_nodes.get(node));
        Some(known.copied().unwrap_or(PastFailure::StartFailed))
    }

    /// Changes a package's recovery state. Stores nothing below level 7, or if the result is empty.
    pub(in crate::engine) fn change_recovery(&mut self, package: &PackageName, change: impl FnOnce(&mut Recovery)) {
        if !self.supports(Feature::RecoveryRecords) {
            return;
        }
        let mut recovery = self.recoveries.remove(package).unwrap_or_default();
        change(&mut recovery);
        if recovery != Recovery::default() {
            self.recoveries.insert(package.clone(), recovery);
        }
    }
}
