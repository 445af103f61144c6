//! Two-node mode: a cluster of two that outlasts the loss of either node. The comments cite the rules P1 to P9 of
//! docs/internals/two-nodes.md.

use std::collections::BTreeSet;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::engine::membership::fence::turns::shortest_delay;
use crate::engine::model::state::{Desired, PackageEntry, Phase, Session, VoterLife};
use crate::engine::network::interfaces::DeadInterfaces;
use crate::engine::replication::Group;
use crate::engine::scheduling::dependencies::bases;
use crate::engine::scheduling::placement::{ExcludedNodes, Obstacle, place};
use crate::engine::{Feature, LogIndex, NodeId, SessionId, State, WallMillis};
use crate::package::Millis;
use crate::package::kind::ReplicationMode;

/// The default of `--fence-delay`. It must exceed the time that a device needs to cut the power.
pub(crate) const FENCE_DELAY_DEFAULT: Millis = Millis::from_secs(10);
/// Replaces that default until a power-off of each node has been timed.
const FENCE_DELAY_UNTIMED: Millis = Millis::from_secs(30);
/// The shortest silence after which the peer is fenced. A crashed keeper restarts sooner. A lease resumes only after a shorter
/// stall (P8).
pub(crate) const SILENCE_MIN: Duration = Duration::from_secs(5);

/// The settings of the mode.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct TwoNode {
    /// Remains set while a third node joins, until that node grants leases.
    pub on: bool,
    /// The entry that last changed the settings.
    pub changed: LogIndex,
    /// The least head start of the preferred node; none unless takeovers are automatic. [`State::fence_delay`] is the one in effect.
    pub fence_delay: Option<Millis>,
    #[serde(default, skip_serializing_if = "FencingChoices::is_default")]
    pub choices: FencingChoices,
}

/// What an operator has chosen explicitly for automatic fencing. It is stored from level 8 on.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct FencingChoices {
    /// The delay was set, even if it equals the default.
    pub is_delay_set: bool,
    /// The pair may lack a gateway that answers.
    pub without_gateway: bool,
}

impl FencingChoices {
    pub(crate) fn is_default(&self) -> bool {
        *self == Self::default()
    }
}

impl TwoNode {
    pub(crate) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

/// Why a node must not take over (P4).
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum NotCurrent {
    #[error("two-node mode is off, or the cluster does not have exactly two members")]
    NoPair,
    #[error("this node has booted, or its keeper has been down, since the two nodes were last in contact")]
    Unregistered,
    #[error("this node gave up its vote or was fenced, and has not regained its vote yet")]
    NoVote,
}

/// What a log says about the peer's keeper. Every `Register` of the peer changes it, even if that session has expired
/// since (P6).
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Registration {
    session: Option<(SessionId, Session)>,
    incarnation: Option<VoterLife>,
    down: Option<WallMillis>,
}

impl State {
    /// The other node, if the mode is on and these two are the only members.
    pub(crate) fn peer_of(&self, node: NodeId) -> Option<NodeId> {
        let is_pair = self.two_node.on && self.nodes.len() == 2 && self.nodes.contains_key(&node);
        self.nodes.keys().copied().find(|other| is_pair && *other != node)
    }

    /// Whether the node is a voter of a pair, whose peer can take nothing over while it runs.
    pub(crate) fn votes_in_pair(&self, node: NodeId) -> bool {
        self.peer_of(node).is_some() && self.raft_voters.contains(&node)
    }

    /// Whether the node counts towards the quorum of Raft or of a lease set.
    pub(crate) fn has_any_vote(&self, node: NodeId) -> bool {
        self.raft_voters.contains(&node) || self.lease_sets.values().any(|set| set.contains(&node))
    }

    /// The peer, if quorum depends on it. `raft_voters` can be newer than the state.
    pub(crate) fn voting_peer_of(&self, node: NodeId, raft_voters: &BTreeSet<NodeId>) -> Option<NodeId> {
        self.peer_of(node).filter(|peer| raft_voters.contains(peer) || self.has_any_vote(*peer))
    }

    /// Whether the node is in the newest lease set.
    pub(crate) fn grants_leases(&self, node: NodeId) -> bool {
        self.lease_sets.last_key_value().is_some_and(|(_, set)| set.contains(&node))
    }

    /// Whether the node has announced a shutdown.
    pub(crate) fn has_announced_shutdown(&self, node: NodeId) -> bool {
        self.session_of(node).is_some_and(|session| self.ending.contains_key(&session))
    }

    /// P2: whether the node is due to give up its vote. Never true for both nodes.
    pub(crate) fn is_departing(&self, node: NodeId) -> bool {
        let stays = |peer: &NodeId| self.raft_voters.contains(peer) && !self.leaving.contains(peer);
        let Some(peer) = self.peer_of(node).filter(stays) else { return false };
        let has_left_set = !self.grants_leases(node);
        if has_left_set && self.session_of(node).is_none() {
            return true;
        }
        let peer_continues = self.session_of(peer).is_some() && !self.has_announced_shutdown(peer);
        self.has_announced_shutdown(node) && self.has_finished_stopping(node) && (has_left_set || peer_continues)
    }

    /// Whether the node has released its packages, or is going down although a stop has failed.
    fn has_finished_stopping(&self, node: NodeId) -> bool {
        let owned = self.packages.values().filter(|entry| entry.is_owned_by(node));
        let mut reports = owned.filter_map(|entry| entry.report.as_ref());
        self.is_idle(node)
            || (self.is_being_removed_or_stopping(node) && reports.any(|report| report.phase == Phase::Held))
    }

    /// Whether a node that shuts down should wait, because it has a vote and can still give it up. A peer that has only
    /// just returned is promoted first.
    pub(crate) fn awaits_demotion(&self, node: NodeId, silent: &BTreeSet<SessionId>) -> bool {
        let Some(peer) = self.peer_of(node) else { return false };
        self.has_any_vote(node)
            && self.present(silent).contains(&peer)
            && (!self.has_announced_shutdown(peer) || self.is_departing(node))
    }

    /// P4. Returns the peer. `self` and `voter_sets` must result from the whole log, committed or not. `registered` is
    /// the latest session of a keeper of this boot. A keeper learns only of applied entries.
    pub(crate) fn check_current(
        &self,
        me: NodeId,
        registered: Option<SessionId>,
        voter_sets: &[BTreeSet<NodeId>],
    ) -> Result<NodeId, NotCurrent> {
        let peer = self.peer_of(me).ok_or(NotCurrent::NoPair)?;
        let sets = || voter_sets.iter().chain(self.lease_sets.values());
        if sets().flatten().any(|voter| ![me, peer].contains(voter)) {
            return Err(NotCurrent::NoPair);
        }
        if !sets().all(|set| set.contains(&me)) {
            return Err(NotCurrent::NoVote);
        }
        registered.map(|_| peer).ok_or(NotCurrent::Unregistered)
    }

    pub(crate) fn registration_of(&self, node: NodeId) -> Registration {
        Registration {
            session: self.session_of(node).and_then(|id| Some((id, *self.sessions.get(&id)?))),
            incarnation: self.voter_lives.get(&node).copied(),
            down: self.down.get(&node).copied(),
        }
    }

    /// Whether `node` would fence its peer without an operator.
    pub(crate) fn fences_automatically(&self, node: NodeId) -> bool {
        let has_device = self.peer_of(node).is_some_and(|peer| self.has_fence_device(peer));
        has_device
            && self.two_node.fence_delay.is_some()
            && !self.coverage.is_on()
            && !self.has_announced_shutdown(node)
    }

    /// Whether powering off the peer costs no package, or lets `me` run or unblock one. `dead` and `has_lease` are local facts,
    /// which cannot reach the log without the peer.
    pub(crate) fn fencing_helps(&self, me: NodeId, peer: NodeId, dead: &DeadInterfaces, has_lease: bool) -> bool {
        let runs_here = |entry: &PackageEntry| has_lease && entry.is_owned_by(me);
        let can_start = |entry: &PackageEntry| {
            let placement = place(self, entry, &ExcludedNodes::default());
            let mut obstacles = placement.ruled_out.iter().filter(|ruled| self.node_named(&ruled.name) == Some(me));
            // A leader overcomes both of these by itself.
            let is_temporary =
                obstacles.any(|ruled| matches!(ruled.obstacle, Obstacle::Failed { .. } | Obstacle::NoSession));
            entry.desired == Desired::Running
                && self.maintenance.of(entry.name()).is_none()
                && dead.needed_by(&entry.definition).is_none()
                && (is_temporary || placement.candidates.iter().any(|to| to.node == me))
        };
        let gains = |entry: &PackageEntry| {
            if runs_here(entry) {
                return Group::of(self, entry).is_some_and(|group| group.waits_for(peer) && group.can_spare(peer));
            }
            can_start(entry) && bases(self, entry).into_iter().all(|base| runs_here(base) || can_start(base))
        };
        self.is_idle(peer) || self.packages.values().any(gains)
    }

    /// Whether the peer would fence `node` and start a package, once `node` stops renewing its lease.
    pub(crate) fn would_be_taken_over(&self, node: NodeId) -> bool {
        let helps = |peer| self.fencing_helps(peer, node, &DeadInterfaces::default(), true);
        self.peer_of(node).is_some_and(|peer| self.fences_automatically(peer) && helps(peer))
    }

    /// The fence delay in effect, if takeovers are automatic. It follows from the log, so both nodes have the same.
    pub fn fence_delay(&self) -> Option<Millis> {
        let configured = self.two_node.fence_delay?;
        if !self.supports(Feature::MeasuredFenceDelay) {
            return Some(configured);
        }
        // Before level 8, the default was stored as if it had been set.
        let is_set = self.two_node.choices.is_delay_set || configured != FENCE_DELAY_DEFAULT;
        let is_timed = self.nodes.keys().all(|node| self.power_off_times.contains_key(node));
        let least = if is_set || is_timed { configured } else { FENCE_DELAY_UNTIMED };
        let slowest = self.power_off_times.values().max().copied().unwrap_or_default();
        Some(least.max(shortest_delay(slowest)))
    }

    /// How long `me` lets its peer fence first, so that a partition does not power off both nodes. The node with more
    /// packages goes first, and on a tie the one with the lower id.
    pub(crate) fn fence_delay_of(&self, me: NodeId, peer: NodeId) -> Duration {
        let owners = || self.packages.values().filter_map(|entry| entry.owner.as_ref());
        let rank = |node: NodeId| (owners().filter(|owner| owner.node == node).count(), std::cmp::Reverse(node));
        self.fence_delay().unwrap_or_default().duration() * u32::from(rank(me) < rank(peer))
    }
}

impl Group<'_> {
    /// Whether commits on another node's primary cannot complete while this node is absent.
    pub(crate) fn waits_for(self, node: NodeId) -> bool {
        let is_sync =
            self.capabilities.mode == ReplicationMode::Sync && self.primary().is_some_and(|claim| claim.node != node);
        is_sync && (self.capabilities.min_copies >= 2 || self.members().any(|member| member == node))
    }
}
