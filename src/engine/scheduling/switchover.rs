//! Replicated state that makes switchovers safe, from level 3 on: which nodes cannot start a package, where a package returns to
//! if its next start fails, and which targets have failed before. [`crate::engine::scheduling::preflight`] decides with it.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::engine::base::backoff::Backoff;
use crate::engine::model::state::{Eligibility, PackageEntry};
use crate::engine::scheduling::dependencies::{bases, colocated_bases, companions};
use crate::engine::scheduling::retry::{Failures, is_over};
use crate::engine::{Feature, NodeId, SessionId, State, WallMillis};
use crate::package::{Millis, NodeName, PackageName, Prerequisite, Requirement, needs};

/// After a failed switchover, automatic moves avoid the target for this long. The time doubles with each further failure.
pub(in crate::engine) const BACKOFF_MIN: Millis = Millis(5 * 60_000);
const BACKOFF_MAX: Millis = Millis(24 * 3_600_000);
const BACKOFF: Backoff = Backoff { first: BACKOFF_MIN.duration(), max: BACKOFF_MAX.duration() };

/// The switchover state of one package.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchovers {
    /// Nodes that have reported an unmet requirement, with the problem and its remedy.
    pub unready: BTreeMap<NodeId, String>,
    /// Set from a voluntary stop until the package runs again.
    pub origin: Option<Origin>,
    /// Failed switchovers by target.
    pub failed: BTreeMap<NodeName, Failures>,
}

/// Where a package ran before it was stopped voluntarily.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Origin {
    /// The previous owner's session. A node that has restarted since is no longer the origin.
    pub session: SessionId,
    /// When the package stopped.
    pub since: WallMillis,
}

impl Origin {
    /// Whether the package has failed on `node` since it stopped.
    pub(crate) fn has_failed_on(self, entry: &PackageEntry, node: &NodeName) -> bool {
        entry.failures.get(node).is_some_and(|failures| failures.last >= self.since)
    }
}

impl State {
    /// Why `node` cannot start the package, according to its latest report.
    pub fn unready(&self, package: &PackageName, node: NodeId) -> Option<&str> {
        self.switchovers.get(package)?.unready.get(&node).map(String::as_str)
    }

    /// Replaces the report of `node`.
    pub(crate) fn set_readiness(&mut self, package: &PackageName, node: NodeId, problem: Option<String>) {
        self.change_switchovers(package, |state| match problem {
            Some(problem) => drop(state.unready.insert(node, problem)),
            None => drop(state.unready.remove(&node)),
        });
    }

    /// The node to which the package returns if it cannot start elsewhere.
    pub(crate) fn origin(&self, entry: &PackageEntry) -> Option<(NodeId, Origin)> {
        let origin = self.switchovers.get(entry.name())?.origin?;
        let node = self.sessions.get(&origin.session)?.node;
        let eligibility = entry.eligibility.get(&self.nodes.get(&node)?.name)?;
        matches!(eligibility, Eligibility::Eligible | Eligibility::Failed { .. }).then_some((node, origin))
    }

    /// Whether the package has to stop because one that it depends on is being moved, updated or restarted.
    pub(crate) fn is_interrupted(&self, entry: &PackageEntry) -> bool {
        let interrupts = |base: &PackageEntry| {
            base.owner.as_ref().is_some_and(|owner| owner.moving_to.is_some())
                || self.rollout_progress(base.name()).is_some()
        };
        self.supports(Feature::CheckedSwitchovers) && bases(self, entry).into_iter().any(interrupts)
    }

    /// The package's origin, or else its current owner if it has to stop because of a package that it depends on.
    pub(in crate::engine) fn expected_origin(&self, entry: &PackageEntry) -> Option<NodeId> {
        if let Some((node, _)) = self.origin(entry) {
            return Some(node);
        }
        let owner = entry.owner.as_ref()?;
        self.is_interrupted(entry).then_some(owner.node)
    }

    /// Whether the node is being removed or is shutting down, so that no package can return to it.
    pub(crate) fn is_being_removed_or_stopping(&self, node: NodeId) -> bool {
        let ending = self.session_of(node).and_then(|session| self.ending.get(&session));
        self.leaving.contains(&node) || ending.is_some_and(|ending| ending.stops)
    }

    /// Whether the package may start on a drained node, because it or a colocated package has not run since it left there.
    pub(crate) fn may_return(&self, entry: &PackageEntry, node: NodeId) -> bool {
        if self.switchovers.is_empty() || self.is_being_removed_or_stopping(node) {
            return false;
        }
        let has_left = |member: &PackageEntry| self.origin(member).is_some_and(|(origin, _)| origin == node);
        for base in colocated_bases(self, entry).into_iter().chain([entry]) {
            if has_left(base) || companions(self, base).into_iter().any(has_left) {
                return true;
            }
        }
        false
    }

    /// Whether automatic moves still avoid `node` after a failed switchover. `pkgctl run` ends the wait by clearing the failures.
    pub(crate) fn is_backing_off(&self, entry: &PackageEntry, node: &NodeName, now: WallMillis) -> bool {
        // The entry counts every failure, and `run` clears that. The count of failed switchovers outlasts it.
        if !entry.failures.contains_key(node) {
            return false;
        }
        let Some(failed) = self.switchovers.get(entry.name()).and_then(|state| state.failed.get(node)) else {
            return false;
        };
        !is_over(backoff(failed), failed.last, now)
    }

    /// Changes a package's switchover state, and stores nothing if the result is empty.
    pub(crate) fn change_switchovers(&mut self, package: &PackageName, change: impl FnOnce(&mut Switchovers)) {
        let mut state = self.switchovers.remove(package).unwrap_or_default();
        change(&mut state);
        if state != Switchovers::default() {
            self.switchovers.insert(package.clone(), state);
        }
    }

    /// Requirements that a standby cannot meet in advance because a package named in `with` provides them, such as a
    /// program on that package's filesystem.
    pub(crate) fn provided_by_bases(&self, entry: &PackageEntry) -> Vec<Requirement> {
        let bases = colocated_bases(self, entry);
        if bases.is_empty() {
            return Vec::new();
        }
        let mut together = entry.definition.clone();
        together.resources.splice(0..0, bases.iter().rev().flat_map(|base| base.definition.resources.iter().cloned()));
        let remaining = needs(&together);
        let is_provided = |need: &Requirement| {
            !matches!(need.prerequisite(), Some(Prerequisite::Agent { .. })) && !remaining.contains(need)
        };
        needs(&entry.definition).into_iter().filter(is_provided).collect()
    }
}

fn backoff(failed: &Failures) -> Millis {
    BACKOFF.nth(failed.count.saturating_sub(1)).into()
}

/// Counts a failed switchover. The count starts over once the longest backoff has passed twice.
pub(in crate::engine) fn count_failure(before: Option<Failures>, now: WallMillis) -> Failures {
    let recent = before.filter(|failed| !is_over(Millis(2 * BACKOFF_MAX.0), failed.last, now));
    Failures { count: recent.map_or(1, |failed| failed.count.saturating_add(1)), last: now }
}
