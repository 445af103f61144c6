//! The facts that outlast a primary: where its WAL ended, which timelines exist, and which copies were stale. From level 5 on.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::{CopyId, Group, StreamEnd};
use crate::engine::lifecycle::supervisor::reason_to_stop;
use crate::engine::model::state::{Ownership, Phase};
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::placement::{accepts, eligible, no_link, no_ping};
use crate::engine::scheduling::retry::is_over;
use crate::engine::{Feature, NodeId, State, WallMillis};
use crate::package::kind::ReplicationMode;
use crate::package::{Millis, NodeName, PackageName};

/// The share of `stop_timeout` that one wait of a stopping copy may take.
const WAITS_PER_STOP: u64 = 5;
const SHUTDOWN_WAIT_MAX: Millis = Millis::from_secs(15);
const ARCHIVE_WAIT_MAX: Millis = Millis::from_secs(30);
/// How long a replica that is ready after a loss of quorum waits for the last primary.
const QUORUM_RETURNS_WITHIN: Millis = Millis::from_secs(2);

/// The final position of a primary that was killed. No other copy reaches it.
pub(crate) const UNKNOWN_POSITION: u64 = u64::MAX;

/// The history of one package's copies.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CopyHistory {
    /// The end of the last primary's WAL after a planned stop, until the next claim or a failure of that primary (R15).
    pub(crate) final_position: Option<u64>,
    /// The package was halted, and no copy has been promoted since.
    pub(crate) was_halted: bool,
    /// The copies that were found to have outside writes since then (R16).
    pub(crate) conflicts: BTreeSet<NodeId>,
    /// The highest timeline that a copy has had as a primary, even if it was promoted by hand.
    pub(crate) timeline: u32,
    /// A seed has abandoned that timeline, and its primary has not started a higher one yet.
    pub(crate) is_timeline_abandoned: bool,
    /// The nodes whose copies were not current at a force-standalone, until the next seed.
    pub(crate) stale: BTreeSet<NodeName>,
    /// From level 6 on, until the next claim. Unlike `final_position`, it outlasts a failed start.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) graceful_stop: Option<GracefulStop>,
    /// From level 7 on: the adopted standbys that have not been admitted yet (R21).
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub(crate) adopted: BTreeSet<NodeId>,
    /// From level 8 on: the port that clients used before the latest change, until the next seed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) client_port: Option<u16>,
    /// From level 8 on: the last Redis primary has written an append-only file (R23).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_durable: bool,
    /// From level 8 on: it has stopped without a failure, so a later failed start excuses no replica (R22).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) was_stopped: bool,
    /// From level 8 on: the data that it had when it was promoted, if that is known (R24).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) promoted_with: Option<StreamEnd>,
    /// From level 8 on: the replica that the last `HandOver` has chosen, until the next claim or its drop (R25).
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) successor: Option<NodeId>,
}

/// The state of a database when its primary stopped gracefully (R18).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct GracefulStop {
    pub position: u64,
    pub in_sync: BTreeMap<NodeId, CopyId>,
}

static NO_HISTORY: CopyHistory = CopyHistory {
    final_position: None,
    was_halted: false,
    conflicts: BTreeSet::new(),
    timeline: 0,
    is_timeline_abandoned: false,
    stale: BTreeSet::new(),
    graceful_stop: None,
    adopted: BTreeSet::new(),
    client_port: None,
    is_durable: false,
    was_stopped: false,
    promoted_with: None,
    successor: None,
};

/// How long a stopping copy waits for others. After a failure, it waits only briefly.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct StopPlan {
    /// The copy that takes over, if it has been chosen. Otherwise the primary waits for its whole wait set.
    pub target: Option<CopyId>,
    /// For the replicas to catch up, while clients are still served.
    pub catch_up: Millis,
    /// For a running `archive_command`.
    pub archive: Millis,
    /// The stop is known to be caused by a failure, which explains unsent commits (R16).
    pub is_failover: bool,
}

/// The operator's choices for a copy that has outside writes.
pub(crate) fn outside_writes_advice(package: &str, node: &str) -> String {
    format!(
        "to adopt it, run `pkgctl halt {package}` and `pkgctl replica seed {package} --from {node} --accept-loss`, \
         which sets the other copies aside; to set this copy aside, run `pkgctl replica rebuild {package} --node {node}`"
    )
}

impl State {
    /// Changes a package's history, and stores nothing if the result is empty.
    pub(crate) fn change_copy_history(&mut self, package: &PackageName, change: impl FnOnce(&mut CopyHistory)) {
        let mut history = self.copy_history.remove(package).unwrap_or_default();
        change(&mut history);
        if self.supports(Feature::CopyHistory) && history != NO_HISTORY {
            self.copy_history.insert(package.clone(), history);
        }
    }
}

impl<'s> Group<'s> {
    pub(crate) fn history(self) -> &'s CopyHistory {
        self.state.copy_history.get(self.entry.name()).unwrap_or(&NO_HISTORY)
    }

    /// The history that a standalone cluster starts with. It has no record of the copies themselves.
    pub(crate) fn standalone_history(self) -> CopyHistory {
        let is_current = |node: NodeId| match self.capabilities.mode {
            ReplicationMode::Sync => self.in_sync().any(|other| other == node),
            ReplicationMode::Async => self.members().any(|other| other == node),
        };
        let mut stale = self.history().stale.clone();
        if self.stored.claim.is_some() {
            let nodes = self.listed().filter(|node| !is_current(*node));
            stale.extend(nodes.filter_map(|node| Some(self.state.nodes.get(&node)?.name.clone())));
        }
        CopyHistory { stale, timeline: self.history().timeline, ..CopyHistory::default() }
    }

    pub(crate) fn was_stale(self, node: NodeId) -> bool {
        self.state.nodes.get(&node).is_some_and(|node| self.history().stale.contains(&node.name))
    }

    /// Whether the owner stops on request, as opposed to a failure or a shutdown.
    pub(crate) fn is_stop_planned(self) -> bool {
        let Some(owner) = &self.entry.owner else { return false };
        let is_unreached = owner.moving_to.as_ref().is_some_and(|it| matches!(it.why, Reason::Unreached { .. }));
        !is_unreached
            && !self.state.is_being_removed_or_stopping(owner.node)
            && reason_to_stop(self.state, owner.node, self.entry).is_some()
    }

    pub(super) fn stop_plan(self, me: NodeId, is_leaving: bool) -> StopPlan {
        let stop_timeout = self.entry.definition.replicated().map_or(0, |(resource, _)| resource.stop_timeout.0);
        let share = Millis(stop_timeout / WAITS_PER_STOP);
        let owner = self.entry.owner.as_ref().filter(|owner| owner.node == me);
        let catch_up = match owner {
            Some(_) if is_leaving || self.state.is_being_removed_or_stopping(me) => share.min(SHUTDOWN_WAIT_MAX),
            Some(_) if self.is_stop_planned() => share,
            // Such a primary also leaves its node for a restart, or because it cannot save, and can then still feed its replica.
            Some(owner) if self.capabilities.promotes_by_position && self.is_moving_with_network(owner) => share,
            Some(_) | None => Millis(0),
        };
        let target = owner.and_then(|owner| self.copy(owner.moving_to.as_ref()?.to).id);
        let is_stopping = owner.is_some_and(|owner| {
            owner.moving_to.is_some() || self.entry.report.as_ref().is_some_and(|it| it.phase == Phase::Stopping)
        });
        StopPlan { target, catch_up, archive: share.min(ARCHIVE_WAIT_MAX), is_failover: is_stopping && catch_up.0 == 0 }
    }

    fn is_moving_with_network(self, owner: &Ownership) -> bool {
        owner.moving_to.is_some() && no_link(self.state, self.entry, owner.node).is_none()
    }

    /// The last primary, if it has stopped and nothing keeps it from starting again.
    fn resumable_primary(self) -> Option<NodeId> {
        if self.primary().is_some() {
            return None;
        }
        let node = self.stored.claim?.node;
        (self.is_up(node) && self.may_resume(node)).then_some(node)
    }

    /// Whether the package could start on this node.
    pub(super) fn may_resume(self, node: NodeId) -> bool {
        let state = self.state;
        let entry = self.entry;
        !state.is_being_removed_or_stopping(node)
            && !state.maintenance.nodes.contains_key(&node)
            && state.nodes.get(&node).is_some_and(|it| eligible(entry, &it.name).is_ok())
            && accepts(state, entry, node).is_ok()
            && no_link(state, entry, node).or_else(|| no_ping(state, entry, node)).is_none()
    }

    /// The last primary, and the position that `node` needs in order to be promoted instead of it (R15).
    pub(super) fn required_handover(self, node: NodeId) -> Option<(NodeId, u64)> {
        let position = self.history().final_position?;
        Some((self.resumable_primary().filter(|primary| *primary != node)?, position))
    }

    /// After a halt, the last primary starts first: it has the final WAL, and an administrator may have worked on it.
    pub(crate) fn first_after_halt(self) -> Option<NodeId> {
        if !self.history().was_halted || !self.capabilities.resumes_after_halt {
            return None;
        }
        let has_failed =
            |node: &NodeId| self.state.nodes.get(node).is_some_and(|it| self.entry.failures.contains_key(&it.name));
        self.resumable_primary().filter(|node| !has_failed(node))
    }

    /// The last primary of a database, once it is back after losing its lease. A promotion would lose its replication slots.
    pub(crate) fn first_after_lease_loss(self) -> Option<NodeId> {
        if !self.capabilities.manages_files {
            return None;
        }
        let claim = self.stored.claim?;
        let node = self.resumable_primary()?;
        let failure = self.entry.failures.get(&self.state.nodes.get(&node)?.name);
        let has_failed_since = failure.is_some_and(|it| Some(&it.last) >= self.state.well_since.get(&node));
        (self.state.session_of(node)?.0 > claim.index.0 && !has_failed_since).then_some(node)
    }

    /// The last primary of a database, if `candidate` should wait for it after a loss of quorum.
    ///
    /// The sign of that loss is a replica that has got a new lease without being dropped. In a pair, a takeover leaves the same sign.
    pub(crate) fn awaited_primary(self, candidate: NodeId, now: WallMillis) -> Option<NodeId> {
        let state = self.state;
        if !self.capabilities.manages_files || state.two_node.on {
            return None;
        }
        let node = self.stored.claim?.node;
        let has_lost_lease = state.session_of(candidate)?.0 > self.stored.revision.0;
        let healthy_since = self.entry.every_node.get(&candidate).map(|report| report.since);
        let ready_since = healthy_since.max(state.well_since.get(&candidate).copied())?;
        let is_recent = !is_over(QUORUM_RETURNS_WITHIN, ready_since, now);
        (node != candidate && has_lost_lease && is_recent && self.may_resume(node)).then_some(node)
    }

    /// The adoption of a copy by a seed ends its outside writes.
    pub(super) fn has_outside_writes(self, node: NodeId) -> bool {
        self.stored.dataset.is_some() && self.details(node).is_some_and(|details| details.has_outside_writes)
    }

    /// Why no copy starts after a halt. A start would fork the data, so that adopting the outside writes would lose others (R16).
    pub(super) fn conflict(self) -> Option<String> {
        let node = self.listed().find(|node| self.history().conflicts.contains(node))?;
        let package = self.entry.name();
        let name = self.state.name_of(node);
        Some(format!(
            "the copy on {name} has commits that were made outside pkgctl; adopt it with `pkgctl replica seed {package} \
             --from {name} --accept-loss`, or set it aside with `pkgctl replica rebuild {package} --node {name}`"
        ))
    }
}
