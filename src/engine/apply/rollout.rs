//! The cluster's state machine for an update or restart of a running package, from level 3 on.
//!
//! A rollout works through a list of *targets*, one at a time. A target is one supervisor: that of the owner's resources, or
//! that of one node's every-node resources. It first stops what changes and then starts the replacement. Its agent reports
//! the end of each stage with `AdvanceRollout`. The supervisor's side is in `supervisor::update`.
//!
//! The stored [`Rollout`] encodes the state in flags, which [`Direction`] and [`TargetStage`] decode.
//!
//! | state | event | next state |
//! |---|---|---|
//! | ended | a new definition, or `restart` (see [`begin`]) | forward, stop stage of the first target |
//! | stop stage | the target has stopped its old resources | start stage of the same target |
//! | start stage | the target is up and verified | stop stage of the next target |
//! | forward, start stage | the start fails, and a rollback is possible (see [`rollback`]) | rolling back, stop stage of the failed target |
//! | forward, start stage | the start fails, and no rollback is possible | ended; the new definition stays |
//! | rolling back, start stage | the start fails | stop stage of the next target |
//! | any stage | the target is gone (see [`settle`]) | stop stage of the next target |
//! | any stage | no target is left (see [`settle`]) | ended |

mod begin;
mod rollback;

use std::collections::BTreeMap;

pub(super) use self::begin::{baseline, begin_update, restart};
use super::step::{NewEvent, Step, clip};
use crate::engine::lifecycle::rollout::{Progress, Rollout, Target};
use crate::engine::lifecycle::supervisor::Grounds;
use crate::engine::model::state::PackageEntry;
use crate::engine::reporting::event::EventKind;
use crate::engine::{LogIndex, NodeId, Rejected, Reply, State};
use crate::package::{NodeName, Package, PackageName};

/// Which definition the targets are moving to.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Direction {
    /// To the definition that the operator submitted. A restart is always in this direction.
    Forward,
    /// To the previous definition, which has been stored again.
    RollingBack,
}

impl Direction {
    fn of(rollout: &Rollout) -> Self {
        if rollout.restored { Self::RollingBack } else { Self::Forward }
    }
}

/// What the current target is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum TargetStage {
    /// Stopping the resources of [`Progress::from`] that change.
    Stop,
    /// Starting and verifying the resources of the stored definition.
    Start,
}

impl TargetStage {
    fn of(progress: &Progress) -> Self {
        if progress.is_stopped { Self::Start } else { Self::Stop }
    }

    /// Makes this the current stage, identified by the entry at `index`.
    fn enter(self, progress: &mut Progress, index: LogIndex) {
        progress.is_stopped = self == Self::Start;
        progress.stage = index;
    }
}

/// How a rollout proceeds after a stage has ended.
enum Outcome {
    /// It continues in the same direction.
    Continue(Progress),
    /// The previous definition is stored again, and `progress` takes the updated targets back to it.
    RollBack { progress: Progress, failure: String },
    /// It ends. The new definition stays, and the supervisor treats the failure like any other failed start.
    Abort { failure: String },
}

/// Applies `AdvanceRollout`: the current target has completed `stage`, or has failed to start.
pub(super) fn advance(
    step: &mut Step,
    package: &PackageName,
    stage: LogIndex,
    failure: Option<&str>,
) -> Result<Reply, Rejected> {
    let Some((direction, mut progress)) = rollout_at_stage(step.state, package, stage) else {
        return Err(Rejected::Invalid(format!("stage {stage} has ended")));
    };
    let entry = step.package(package)?;
    let node = progress.pending.first().and_then(|target| step.name(target.node(entry)?));
    // A target that has failed counts as done too, so that a rollback includes it.
    end_stage(entry, &mut progress, step.index);
    let outcome = match failure {
        None => Outcome::Continue(progress),
        Some(why) => {
            let failure = record_failure(step, package, &progress, node, why);
            handle_failure(step, direction, progress, failure)
        }
    };
    if let Some(rollout) = step.state.rollouts.get_mut(package) {
        store_outcome(rollout, outcome);
    }
    Ok(Reply::Done)
}

/// The package's rollout, if `stage` is still its current stage.
fn rollout_at_stage(state: &State, package: &PackageName, stage: LogIndex) -> Option<(Direction, Progress)> {
    let rollout = state.rollouts.get(package)?;
    let progress = rollout.progress.as_ref()?;
    if progress.stage != stage {
        return None;
    }
    Some((Direction::of(rollout), progress.clone()))
}

/// Moves from a target's stop to its start, or from its start to the next target's stop.
fn end_stage(entry: &PackageEntry, progress: &mut Progress, index: LogIndex) {
    match TargetStage::of(progress) {
        TargetStage::Stop => TargetStage::Start.enter(progress, index),
        TargetStage::Start => {
            if !progress.pending.is_empty() {
                let finished = progress.pending.remove(0);
                progress.done.push(finished);
                standbys_first(entry, &mut progress.pending);
            }
            TargetStage::Stop.enter(progress, index);
        }
    }
}

/// Records a failed start as an event, and returns its description.
fn record_failure(
    step: &mut Step,
    package: &PackageName,
    progress: &Progress,
    node: Option<NodeName>,
    why: &str,
) -> String {
    let failure = match &node {
        Some(node) => format!("on {node}, {why}"),
        None => why.to_owned(),
    };
    let kind = if progress.is_restart { EventKind::RestartFailed } else { EventKind::UpdateFailed };
    step.record(NewEvent::new(kind, failure.as_str()).package(package).node(node));
    failure
}

/// Decides what follows a failed start, and begins the rollback if there is one.
fn handle_failure(step: &mut Step, direction: Direction, progress: Progress, failure: String) -> Outcome {
    match direction {
        Direction::Forward => match rollback::roll_back(step, progress) {
            Some(progress) => Outcome::RollBack { progress, failure },
            None => Outcome::Abort { failure },
        },
        // The other targets return to the previous definition even if one of them cannot.
        Direction::RollingBack => Outcome::Continue(progress),
    }
}

/// Encodes the outcome in the stored rollout.
fn store_outcome(rollout: &mut Rollout, outcome: Outcome) {
    match outcome {
        Outcome::Continue(progress) => rollout.progress = Some(progress),
        Outcome::RollBack { progress, failure } => {
            rollout.progress = Some(progress);
            rollout.failure = Some(clip(&failure));
            rollout.restored = true;
        }
        Outcome::Abort { failure } => {
            rollout.progress = None;
            rollout.failure = Some(clip(&failure));
        }
    }
}

/// Called after every accepted command: skips targets that are gone, and ends rollouts that have none left.
pub(super) fn settle(step: &mut Step) {
    let open = step.state.rollouts.iter().filter(|(_, rollout)| is_open(rollout));
    let packages: Vec<PackageName> = open.map(|(package, _)| package.clone()).collect();
    for package in packages {
        settle_package(step, package);
    }
}

/// Whether the rollout is in progress, or still remembers the definition of a node that it skipped.
fn is_open(rollout: &Rollout) -> bool {
    rollout.progress.is_some() || !rollout.missed.is_empty()
}

/// [`settle`] for one package.
fn settle_package(step: &mut Step, package: PackageName) {
    let Some(mut rollout) = step.state.rollouts.remove(&package) else { return };
    let state = &*step.state;
    let Some(entry) = state.packages.get(&package) else { return };
    // A node that reports again has adopted its resources, so its old definition is no longer needed.
    rollout.missed.retain(|node, _| state.nodes.contains_key(node) && !entry.every_node.contains_key(node));
    if let Some(progress) = &mut rollout.progress {
        let current = progress.pending.first().copied();
        skip_absent_targets(state, entry, progress, &mut rollout.missed);
        if progress.pending.first().copied() != current {
            TargetStage::Stop.enter(progress, step.index);
            standbys_first(entry, &mut progress.pending);
        }
        if owner_runs_unenforced(entry, progress) {
            let token = entry.last_token;
            step.state.was_unenforced.insert(package.clone(), token);
        }
        if progress.pending.is_empty() {
            finish(step, &package, &mut rollout);
        }
    }
    step.state.rollouts.insert(package, rollout);
}

/// Drops the targets that have nothing left to update. A node that is down may still run the old definition, so
/// `missed` keeps that for its return.
fn skip_absent_targets(
    state: &State,
    entry: &PackageEntry,
    progress: &mut Progress,
    missed: &mut BTreeMap<NodeId, Package>,
) {
    progress.pending.retain(|target| match *target {
        // An unowned package waits for its next owner, unless it is halted.
        Target::Owner => entry.owner.is_some() || entry.halted.is_none(),
        Target::Node(node) if state.session_of(node).is_none() => {
            missed.entry(node).or_insert_with(|| progress.from.clone());
            false
        }
        Target::Node(node) => runs_copy(state, entry, node),
    });
}

/// Whether the owner may run a replaced definition that needs fencing, for which a takeover must still wait. Until the
/// rollout reaches [`Target::Owner`], even a new owner starts that definition.
fn owner_runs_unenforced(entry: &PackageEntry, progress: &Progress) -> bool {
    entry.owner.is_some() && progress.pending.contains(&Target::Owner) && progress.from.unenforced().is_some()
}

/// Ends a rollout that has no target left.
fn finish(step: &mut Step, package: &PackageName, rollout: &mut Rollout) {
    rollout.progress = None;
    match Direction::of(rollout) {
        Direction::Forward => {}
        Direction::RollingBack => {
            step.record(NewEvent::new(EventKind::Restored, "the previous definition is restored").package(package));
        }
    }
}

/// Whether `node` is meant to run the package's every-node resources.
fn runs_copy(state: &State, entry: &PackageEntry, node: NodeId) -> bool {
    Grounds::everywhere(state, node, entry).is_some_and(|grounds| !grounds.yields())
}

/// Orders the standbys before the owner's node. Called again after each target, because the owner can change.
fn standbys_first(entry: &PackageEntry, pending: &mut [Target]) {
    let owner = Target::Owner.node(entry);
    for nodes in pending.split_mut(|target| *target == Target::Owner) {
        nodes.sort_by_key(|target| target.node(entry) == owner);
    }
}
