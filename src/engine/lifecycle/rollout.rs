//! Updates and restarts of a running package, carried out by one supervisor at a time.
//!
//! Each supervisor first stops what changes, then starts its replacement. Both stages are in the replicated state, so a
//! restarted agent knows which definition its running resources came from. This file has the stored types, and derives
//! each supervisor's stage. `apply::rollout` has the transitions and the rollback, and `supervisor::update` carries out a stage.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::engine::model::state::{Eligibility, PackageEntry};
use crate::engine::scheduling::dependencies::stops_first;
use crate::engine::scheduling::placement::unranked;
use crate::engine::{LogIndex, NodeId, State};
use crate::package::text::unchanged_prefix;
use crate::package::{NodeName, On, Package, PackageName, ResourceName};

/// A package's latest update or restart. It is kept when it has ended, for its outcome.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rollout {
    /// The entry that requested it.
    pub began: LogIndex,
    /// None once it has ended.
    pub progress: Option<Progress>,
    /// Describes the failed start and its node.
    pub failure: Option<String>,
    /// The previous definition was stored again after the failure.
    pub restored: bool,
    /// Dependent packages that were running when it began.
    pub dependents: BTreeSet<PackageName>,
    /// For nodes that were down at their turn, the definition that their every-node resources may still be running.
    pub missed: BTreeMap<NodeId, Package>,
}

/// A rollout in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Progress {
    /// The definition that pending targets run.
    pub from: Package,
    /// Unchanged resources restart too.
    pub is_restart: bool,
    /// Present if `from` worked when the rollout began, so that any failure restores it.
    pub undo: Option<Undo>,
    /// The targets that remain. The first one is being updated.
    pub pending: Vec<Target>,
    /// Targets that run the stored definition, in the order in which they were updated.
    pub done: Vec<Target>,
    /// The first target has stopped its old resources.
    pub is_stopped: bool,
    /// The entry that began the current stage, which identifies it.
    pub stage: LogIndex,
}

/// The state that an update discards and a rollback must restore, besides the definition.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Undo {
    /// Includes nodes that the new definition no longer lists.
    pub eligibility: BTreeMap<NodeName, Eligibility>,
    /// Exemptions from containment checks.
    pub exempt: BTreeSet<ResourceName>,
}

/// One of a package's supervisors.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Target {
    /// The supervisor of the owner's resources, on whichever node owns them at its turn.
    Owner,
    /// The supervisor of the every-node resources on a node.
    Node(NodeId),
}

impl Target {
    pub(crate) fn of(node: NodeId, on: On) -> Self {
        if on.is_owner() { Self::Owner } else { Self::Node(node) }
    }

    fn on(self) -> On {
        match self {
            Self::Owner => On::Owner,
            Self::Node(_) => On::EveryNode,
        }
    }

    /// The node, if there is one.
    pub(crate) fn node(self, entry: &PackageEntry) -> Option<NodeId> {
        match self {
            Self::Owner => entry.owner.as_ref().map(|owner| owner.node),
            Self::Node(node) => Some(node),
        }
    }
}

/// What a rollout requires of one supervisor.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum Stage {
    #[default]
    Idle,
    /// Keep running the previous definition.
    Queued,
    /// Stop all but the first `keep` resources. `interrupts`: replacements will start, so the service is down
    /// meanwhile.
    Stop { id: LogIndex, keep: usize, interrupts: bool, wait: Wait },
    /// Start the stored definition, and report a failure instead of releasing the package. `watches`: a failure would
    /// restore the previous definition, so the stage lasts for `update_watch`.
    Start { id: LogIndex, watches: bool },
}

/// What a stop waits for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Wait {
    Nothing,
    /// For the leader to move the package to a healthy node. It may decide not to, so this wait is limited.
    Switchover,
    /// For dependent packages, or the owner's resources, to stop.
    Dependents,
}

impl State {
    /// A package's unfinished update or restart.
    pub(crate) fn rollout_progress(&self, package: &PackageName) -> Option<&Progress> {
        self.rollouts.get(package)?.progress.as_ref()
    }
}

/// The definition that a supervisor is to run now.
pub(crate) fn definition<'s>(state: &'s State, entry: &'s PackageEntry, target: Target) -> &'s Package {
    let is_behind = |progress: &&Progress| {
        let waiting = &progress.pending[usize::from(progress.is_stopped).min(progress.pending.len())..];
        // The first every-node resources of a package replace nothing, and start on all nodes at once.
        waiting.contains(&target) && (target == Target::Owner || progress.from.on(On::EveryNode).next().is_some())
    };
    let progress = state.rollout_progress(entry.name()).filter(is_behind);
    progress.map_or(&entry.definition, |progress| &progress.from)
}

pub(in crate::engine) fn stage(state: &State, entry: &PackageEntry, target: Target) -> Stage {
    let Some(progress) = state.rollout_progress(entry.name()) else { return Stage::Idle };
    match progress.pending.iter().position(|pending| *pending == target) {
        None => return Stage::Idle,
        Some(0) if progress.is_stopped => return Stage::Start { id: progress.stage, watches: progress.undo.is_some() },
        Some(0) => {}
        Some(_) => return Stage::Queued,
    }
    let old = definition(state, entry, target).part(target.on());
    let new = entry.definition.part(target.on());
    let keep = if progress.is_restart { 0 } else { unchanged_prefix(&old.resources, &new.resources) };
    let interrupts = keep < old.resources.len() && keep < new.resources.len();
    let wait = if interrupts { wait(state, entry, target) } else { Wait::Nothing };
    Stage::Stop { id: progress.stage, keep, interrupts, wait }
}

fn wait(state: &State, entry: &PackageEntry, target: Target) -> Wait {
    let Some(owner) = entry.owner.as_ref().filter(|owner| target.node(entry) == Some(owner.node)) else {
        return Wait::Nothing;
    };
    let has_standby = || {
        let placement = unranked(state, entry).answered_only();
        placement.candidates.iter().any(|candidate| candidate.node != owner.node)
    };
    match target {
        Target::Owner if stops_first(state, entry).is_some() => Wait::Dependents,
        Target::Node(_) if owner.moving_to.is_some() => Wait::Dependents,
        Target::Node(_) if has_standby() => Wait::Switchover,
        Target::Owner | Target::Node(_) => Wait::Nothing,
    }
}
