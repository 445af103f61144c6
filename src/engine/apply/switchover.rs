//! Tracks where a package returns to if its switchover fails, and which targets have failed. Nothing is stored before level 3.
//!
//! A package is *in transit* while it has an [`Origin`]: the node on which it last ran, and to which it may return.
//!
//! | state | event | next state |
//! |---|---|---|
//! | settled | it stops for a switchover, its own or that of a dependency ([`releasing`]) | in transit |
//! | in transit | it stops again before it has run, and is to restart ([`releasing`]) | in transit, with the same origin |
//! | in transit | its start fails ([`releasing`]) | in transit; automatic moves avoid the target for a while |
//! | in transit | it stops and is not to restart ([`releasing`]) | settled |
//! | in transit | it runs ([`running`]) | settled |
//! | in transit | it or a dependency is halted ([`halted`]) | settled |
//! | in transit | its origin is drained while it is down ([`draining`]) | settled |

use super::step::Step;
use crate::engine::lifecycle::supervisor::reason_to_stop;
use crate::engine::model::command::ReleaseOutcome;
use crate::engine::model::state::{Ownership, PackageEntry};
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::dependencies::{bases, dependents, is_halted_with};
use crate::engine::scheduling::retry::is_over;
use crate::engine::scheduling::switchover::{BACKOFF_MIN, Origin, count_failure};
use crate::engine::{Feature, NodeId, State, WallMillis};
use crate::package::{NodeName, PackageName};

/// Called before the ownership of `holder` ends: remembers the origin of a voluntary stop, or counts a failed switchover.
pub(super) fn releasing(step: &mut Step, package: &PackageName, holder: &NodeName, outcome: &ReleaseOutcome) {
    let state = &mut *step.state;
    let now = step.wall;
    if !state.supports(Feature::CheckedSwitchovers) {
        return;
    }
    let Some(entry) = state.packages.get(package) else { return };
    let Some(owner) = &entry.owner else { return };
    match outcome {
        ReleaseOutcome::Stopped => {
            let origin = origin_after_stop(state, entry, owner, now);
            state.change_switchovers(package, |switchovers| switchovers.origin = origin);
        }
        ReleaseOutcome::Failed { .. } => {
            if is_failed_switchover(state, entry, owner, holder, now) {
                // `pkgctl run` clears the package's failures on the node, which also restarts this count.
                let continues_count = entry.failures.contains_key(holder);
                state.change_switchovers(package, |switchovers| {
                    let before = if continues_count { switchovers.failed.get(holder).copied() } else { None };
                    switchovers.failed.insert(holder.clone(), count_failure(before, now));
                });
            }
        }
    }
}

/// Where the package may return to after `owner` has stopped it. `None` unless the stop is part of a switchover.
fn origin_after_stop(state: &State, entry: &PackageEntry, owner: &Ownership, now: WallMillis) -> Option<Origin> {
    let earlier = state.origin(entry).map(|(_, origin)| origin);
    let is_switchover = earlier.is_some() || owner.moving_to.is_some() || state.is_interrupted(entry);
    if !is_switchover || !is_to_restart(state, entry, owner) {
        return None;
    }
    Some(earlier.unwrap_or(Origin { session: owner.session, since: now }))
}

/// Whether the package is meant to start again after this stop.
fn is_to_restart(state: &State, entry: &PackageEntry, owner: &Ownership) -> bool {
    // An owner that stops without a reason in the state is shutting down.
    let is_shutting_down = reason_to_stop(state, owner.node, entry).is_none();
    let is_preempted = owner.gives_way.is_some();
    let is_halted = entry.halted.is_some() || is_halted_with(state, entry);
    !is_shutting_down && !is_preempted && !is_halted
}

/// Whether the package's failure on `holder` counts against that node as a target of switchovers.
fn is_failed_switchover(
    state: &State,
    entry: &PackageEntry,
    owner: &Ownership,
    holder: &NodeName,
    now: WallMillis,
) -> bool {
    let is_first_start_on_target =
        state.origin(entry).is_some_and(|(node, origin)| node != owner.node && !origin.has_failed_on(entry, holder));
    let is_soon_after_failback = matches!(owner.why, Reason::Home { .. }) && !is_over(BACKOFF_MIN, owner.since, now);
    is_first_start_on_target || is_soon_after_failback
}

/// The package runs on `node`, so its switchover is complete.
pub(super) fn running(state: &mut State, package: &PackageName, node: NodeId) {
    if state.supports(Feature::ProbeResults)
        && let Some(entry) = state.packages.get(package)
    {
        state.evidence.entry(package.clone()).or_default().ran.insert(node, entry.revision);
    }
    clear_origin(state, package);
}

/// The package is halted. A later start of it or its dependents is not part of a switchover.
pub(super) fn halted(state: &mut State, package: &PackageName) {
    let Some(entry) = state.packages.get(package) else { return };
    let affected = dependents(state, entry).into_iter().chain([entry]);
    let names: Vec<PackageName> = affected.map(|entry| entry.name().clone()).collect();
    for name in &names {
        clear_origin(state, name);
    }
}

/// An operator drains `node`: its packages retry their standbys immediately, and packages that are down do not return to it.
/// Returns whether that changed anything.
pub(super) fn draining(state: &mut State, node: NodeId) -> bool {
    let before = state.switchovers.clone();
    for package in before.keys() {
        let Some(entry) = state.packages.get(package) else { continue };
        let is_owned_here = entry.is_owned_by(node);
        let is_abandoned = state.origin(entry).is_some_and(|(origin, _)| origin == node) && is_down(state, entry);
        state.change_switchovers(package, |switchovers| {
            if is_owned_here {
                switchovers.failed.clear();
            }
            if is_abandoned {
                switchovers.origin = None;
            }
        });
    }
    before != state.switchovers
}

/// Whether the package has no owner, and is not merely waiting for the packages that it depends on to restart.
fn is_down(state: &State, entry: &PackageEntry) -> bool {
    if entry.owner.is_some() {
        return false;
    }
    let bases = bases(state, entry);
    bases.is_empty() || bases.iter().any(|base| base.owner.is_none())
}

fn clear_origin(state: &mut State, package: &PackageName) {
    state.change_switchovers(package, |switchovers| switchovers.origin = None);
}
