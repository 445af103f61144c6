//! Records the history of a package's copies, and the events for data that pkgctl keeps. Nothing is stored before level 5.

use super::step::{NewEvent, Step, clip};
use crate::engine::replication::{Change, CopyHistory, Details, Group, outside_writes_advice};
use crate::engine::reporting::event::EventKind;
use crate::engine::{NodeId, State};
use crate::package::PackageName;

/// Called after `change` has changed the claim, or the copy on `node`.
pub(super) fn changed(state: &mut State, package: &PackageName, node: NodeId, change: &Change) {
    let group = state.packages.get(package).and_then(|entry| Group::of(state, entry));
    let is_database = group.is_some_and(|group| group.capabilities.manages_files);
    let protected = group.filter(|group| group.is_durable());
    let is_durable = protected.and_then(|group| group.appends(node)) == Some(true);
    let promoted_with = protected.and_then(|group| group.stream_end(node));
    state.change_copy_history(package, |history| match change {
        Change::Seed { accept_loss, .. } => {
            let is_timeline_abandoned = is_database && (*accept_loss || history.is_timeline_abandoned);
            *history = CopyHistory { timeline: history.timeline, is_timeline_abandoned, ..CopyHistory::default() };
        }
        Change::Claim { .. } | Change::Resume { .. } => {
            (history.final_position, history.graceful_stop) = (None, None);
            history.was_halted = false;
            history.is_durable = is_durable;
            history.was_stopped = false;
            history.promoted_with = promoted_with;
            history.conflicts.clear();
            history.successor = None;
        }
        // A controller of an earlier release reports no timeline.
        Change::Join { .. } => history.is_timeline_abandoned = false,
        Change::Rebuild { node, .. } => {
            history.conflicts.remove(node);
            history.adopted.remove(node);
        }
        Change::AdoptStandby { node } => drop(history.adopted.insert(*node)),
        Change::Admit { node } => drop(history.adopted.remove(node)),
        // The failure of a start on the moved copy no longer excuses a replica that lacks WAL (R15).
        Change::Adopt { .. } => history.final_position = history.graceful_stop.as_ref().map(|stop| stop.position),
        Change::HandOver { node } => history.successor = Some(*node),
        Change::Drop { node, .. } => drop(history.successor.take_if(|successor| successor == node)),
        Change::Progress { .. }
        | Change::Report { .. }
        | Change::Describe { .. }
        | Change::Demoted { .. }
        | Change::ForcedStop { .. } => {}
    });
}

/// Stores a copy's details.
pub(super) fn describe(step: &mut Step, package: &PackageName, node: NodeId, details: &Details) {
    let stored = step.state.copy_details.entry(package.clone()).or_default();
    let before = stored.insert(node, details.clone()).unwrap_or_default();
    let claimant = last_primary(step.state, package);
    let group = step.state.packages.get(package).and_then(|entry| Group::of(step.state, entry));
    let primary_appends = group.filter(|group| group.is_leading(node)).and_then(|group| group.appends(node));
    step.state.change_copy_history(package, |history| {
        if let Some(appends) = primary_appends {
            history.is_durable = appends;
        }
        if let Some(timeline) = details.timeline.filter(|timeline| *timeline > history.timeline) {
            history.timeline = timeline;
            history.is_timeline_abandoned &= claimant != Some(node);
        }
        if !details.has_outside_writes {
            history.conflicts.remove(&node);
        } else if !before.has_outside_writes && history.was_halted {
            history.conflicts.insert(node);
        }
    });
    let name = step.state.name_of(node);
    let mut events = Vec::new();
    if details.has_outside_writes && !before.has_outside_writes {
        let advice = outside_writes_advice(package.as_str(), &name);
        let why = format!("the copy on {name} has commits that were made outside pkgctl, and is kept; {advice}");
        events.push(NewEvent::new(EventKind::OutsideWrites, why));
    }
    if before.has_outside_writes && !details.has_outside_writes {
        events.push(NewEvent::new(EventKind::OutsideWritesGone, format!("the copy on {name} was adopted or replaced")));
    }
    for directory in details.kept.iter().filter(|directory| !before.kept.contains(directory)) {
        let why = format!("commits that the primary lacks are kept in {} on {name}", clip(directory));
        events.push(NewEvent::new(EventKind::Kept, why));
    }
    for event in events {
        step.record(event.package(package).node(step.name(node)));
    }
}

/// A halted package is told to run.
pub(super) fn restarted(state: &mut State, package: &PackageName) {
    if last_primary(state, package).is_some() {
        state.change_copy_history(package, |history| history.was_halted = true);
    }
}

/// Once the last primary has failed, any in-sync copy may take over (R15).
pub(super) fn failed(state: &mut State, package: &PackageName, node: NodeId) {
    if last_primary(state, package) == Some(node) {
        state.change_copy_history(package, |history| history.final_position = None);
    }
}

/// Called before an owner releases the package without a failure (R22).
pub(super) fn stopped(state: &mut State, package: &PackageName) {
    let group = state.packages.get(package).and_then(|entry| Group::of(state, entry));
    if group.is_some_and(|group| group.primary().is_some() && group.history().is_durable) {
        state.change_copy_history(package, |history| history.was_stopped = true);
    }
}

fn last_primary(state: &State, package: &PackageName) -> Option<NodeId> {
    Some(state.replication.get(package)?.claim?.node)
}
