//! Rolls back an update whose new definition fails to start.
//!
//! 1. Before the new definition is stored, [`capture_undo`] decides whether the old one is worth returning to. It is if it
//!    works at that moment. Otherwise the update is rolled back only to spare healthy every-node resources that it has not
//!    reached yet. A restart is never rolled back.
//! 2. A supervisor fails in its start stage: a resource does not start, exits, or becomes unhealthy, at any time until
//!    `update_watch` has passed. It keeps the package and reports the failure instead of releasing it.
//! 3. [`roll_back`] stores the old definition again, as a new revision, unless the cluster has changed so that it is no
//!    longer valid.
//! 4. The same rollout then runs in reverse: the failed target first, then the ones that were updated before it, latest
//!    first. Each stops the new resources and starts the old ones. Targets that were never updated are left alone.
//! 5. A failure during the rollback is recorded, and the remaining targets continue. There is no second rollback.
//!    When no target is left, the event `restored` is recorded.
//!
//! During a switchover or a failover, an update or a rollback waits for the next owner.

use super::begin::is_running;
use crate::engine::Feature;
use crate::engine::State;
use crate::engine::apply::definition::store;
use crate::engine::apply::step::Step;
use crate::engine::apply::validation::check_definition;
use crate::engine::lifecycle::everywhere::LocalHealth;
use crate::engine::lifecycle::rollout::{Progress, Target, Undo};
use crate::engine::model::state::{Desired, Eligibility, PackageEntry};
use crate::engine::scheduling::dependencies::{bases, unmet_dependency};
use crate::engine::scheduling::placement::unranked;
use crate::package::{On, Package};

/// Saves what a rollback must restore besides the definition. `None` if the stored definition is not known to work.
pub(super) fn capture_undo(state: &State, entry: &PackageEntry) -> Option<Undo> {
    is_healthy(state, entry).then(|| current_undo(state, entry))
}

fn current_undo(state: &State, entry: &PackageEntry) -> Undo {
    let containment = state.containment.get(entry.name());
    let exempt = containment.map_or_default(|containment| containment.exempt.clone());
    Undo { eligibility: entry.eligibility.clone(), exempt }
}

/// Whether a node that the update has not reached yet is healthy with the previous definition. If the rollout just ended, all
/// such nodes would switch to the failed definition at once.
fn has_healthy_instance(state: &State, entry: &PackageEntry, progress: &Progress) -> bool {
    if !state.supports(Feature::InstanceRollback) || progress.is_restart {
        return false;
    }
    let is_healthy = |target: &Target| match target {
        Target::Owner => false,
        Target::Node(node) => entry.every_node.get(node).is_some_and(|report| report.condition == LocalHealth::Healthy),
    };
    progress.from.on(On::EveryNode).next().is_some() && progress.pending.iter().any(is_healthy)
}

/// Stores the previous definition again, and returns the reversed rollout. Returns `None`, and changes nothing, if the
/// update cannot be rolled back. `progress.done` must end with the target that failed.
pub(super) fn roll_back(step: &mut Step, progress: Progress) -> Option<Progress> {
    let entry = step.state.packages.get(&progress.from.name)?;
    let undo = match progress.undo.clone() {
        Some(undo) => undo,
        None if has_healthy_instance(step.state, entry, &progress) => current_undo(step.state, entry),
        None => return None,
    };
    let failed = entry.definition.clone();
    let previous = step.state.with_members(&progress.from);
    // For example, another package may have taken one of its addresses.
    if check_definition(step, &previous).is_err() {
        return None;
    }
    store(step, &previous);
    apply_undo(step.state, &previous, &failed, undo);
    let pending = progress.done.into_iter().rev().collect();
    Some(Progress { from: failed, undo: None, pending, done: Vec::new(), ..progress })
}

/// Restores what the failed definition discarded: the eligibility of the nodes that it dropped, and the exemptions
/// from containment checks.
fn apply_undo(state: &mut State, previous: &Package, failed: &Package, undo: Undo) {
    if let Some(entry) = state.packages.get_mut(&previous.name) {
        for (node, eligibility) in undo.eligibility {
            if previous.nodes.contains(&node) && !failed.nodes.contains(&node) {
                entry.eligibility.insert(node, eligibility);
            }
        }
    }
    if let Some(containment) = state.containment.get_mut(&previous.name) {
        containment.exempt = undo.exempt;
    }
}

/// Whether the stored definition works: on the owner, and on at least one node if it has every-node resources.
fn is_healthy(state: &State, entry: &PackageEntry) -> bool {
    if !is_running(entry) && !is_between_owners(state, entry) {
        return false;
    }
    if entry.definition.on(On::EveryNode).next().is_none() {
        return true;
    }
    entry.every_node.values().any(|report| report.condition == LocalHealth::Healthy)
}

/// Whether a package that has run is down only for a switchover or a failover, its own or that of a dependency. From level 5 on.
fn is_between_owners(state: &State, entry: &PackageEntry) -> bool {
    if !state.supports(Feature::UpdateBeforeStart) || state.standalone_wait().is_some() {
        return false;
    }
    let has_run = state.evidence.get(entry.name()).is_some_and(|evidence| !evidence.ran.is_empty());
    has_run && bases(state, entry).into_iter().all(|base| will_run(state, base)) && will_run(state, entry)
}

/// Whether the package runs, or is expected to start without an operator's help.
fn will_run(state: &State, entry: &PackageEntry) -> bool {
    if entry.desired != Desired::Running || entry.failing_since.is_some() {
        return false;
    }
    entry.owner.is_some() || is_placeable(state, entry)
}

/// Whether an unowned package can get an owner, now or as soon as its dependencies run.
fn is_placeable(state: &State, entry: &PackageEntry) -> bool {
    let name = entry.name();
    if state.maintenance.of(name).is_some() || state.fence_wait(name).is_some() {
        return false;
    }
    let has_eligible_node = entry.eligibility.values().any(|eligibility| *eligibility == Eligibility::Eligible);
    if has_eligible_node && unmet_dependency(state, entry).is_some() {
        return true;
    }
    !unranked(state, entry).candidates.is_empty()
}
