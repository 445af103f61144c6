//! What the replicated state requires of one node's copy.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Binding, CopyId, Group, Password, Rebuild, Role, SyncState};
use crate::engine::lifecycle::everywhere::{LocalHealth, condition};
use crate::engine::{LogIndex, NodeId, State};
use crate::package::kind::ReplicationMode;
use crate::package::{NodeName, PackageName};

/// The state that a copy's controller converges to. It ignores orders of an older revision (R8).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Orders {
    /// The revision from which the orders derive.
    pub revision: LogIndex,
    /// The state of the copy; none if the log does not know it, in which case its data must not be touched.
    pub state: Option<SyncState>,
    /// Create the data set, because no node has any data.
    pub initialize: bool,
    /// Data of any other set is foreign.
    pub dataset: Option<u64>,
    /// Authenticates replicas to the primary.
    pub password: Option<Password>,
    /// The addresses of all listed nodes.
    pub peers: Vec<IpAddr>,
    /// The copy to follow (R9).
    pub upstream: Option<Upstream>,
    /// The permission to overwrite the copy (R11).
    pub rebuild: Option<Rebuild>,
    /// Be the primary under this binding (R3).
    pub promote: Option<Binding>,
    /// Commits wait for all of these (R4).
    pub wait_for: Vec<Member>,
    /// Commits wait while there are fewer copies, including the primary.
    pub min_copies: u32,
    /// A script or OCF agent must not start its service: it may come up empty, and a promotable replica could copy it.
    pub is_followed: bool,
}

/// The newest claimant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upstream {
    /// The entry of its claim.
    pub claim: LogIndex,
    pub node: NodeName,
    /// Its own address, never the floating one.
    pub address: IpAddr,
    /// The port that it has reported.
    pub port: Option<u16>,
}

/// A copy in the wait set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub node: NodeName,
    /// The copy that the log names.
    pub id: CopyId,
}

impl Orders {
    /// Whether this copy has been chosen as the origin, and has not been promoted yet.
    pub(crate) fn is_seed(&self) -> bool {
        self.dataset.is_none() && self.state == Some(SyncState::InSync)
    }
}

/// The orders for a node; none if the package has no replicated resource.
pub fn orders(state: &State, package: &PackageName, me: NodeId) -> Option<Orders> {
    let group = Group::of(state, state.packages.get(package)?)?;
    let stored = group.stored;
    let copy = group.stored.copies.get(&me);
    let promote = group.primary().filter(|claim| claim.node == me).map(|claim| claim.binding);
    let is_sync = group.capabilities.mode == ReplicationMode::Sync;
    let member = |node: NodeId| {
        // The name only labels the copy, which stays in the wait set until it is dropped (R5).
        let name = state.member_or_former(node).or(group.entry.definition.nodes.first())?.clone();
        Some(Member { node: name, id: group.copy(node).id? })
    };
    let wait_for = group.members().filter(|node| *node != me && is_sync && promote.is_some()).filter_map(member);
    // Scripts and OCF agents overwrite their data without a permission (R11).
    let resyncs_itself = !group.capabilities.can_rebuild;
    // PostgreSQL can safely fetch the rest of the log from a former primary. Other services might copy an empty one.
    let source = if group.capabilities.manages_files {
        stored.claim
    } else {
        group.primary().filter(|claim| !group.is_replaced(claim.node, group.content(claim.node)))
    };
    let source = source.filter(|claim| !resyncs_itself || group.reported_role(claim.node) == Role::Primary);
    let upstream = source.filter(|claim| claim.node != me).and_then(|claim| {
        let node = state.nodes.get(&claim.node)?;
        let port = stored.reports.get(&claim.node).and_then(|report| report.port);
        Some(Upstream { claim: claim.index, node: node.name.clone(), address: node.address.ip(), port })
    });
    Some(Orders {
        revision: stored.revision,
        state: copy.map(|copy| copy.state),
        initialize: copy.is_some_and(|copy| copy.state == SyncState::InSync) && group.is_new(),
        dataset: stored.dataset,
        password: stored.password.clone(),
        peers: group.listed().filter_map(|node| Some(state.nodes.get(&node)?.address.ip())).collect(),
        upstream,
        rebuild: copy.and_then(|copy| copy.rebuild),
        promote,
        wait_for: wait_for.collect(),
        min_copies: group.capabilities.min_copies,
        is_followed: resyncs_itself && (source.is_some_and(|claim| claim.node == me) || group.forbids_start(me)),
    })
}

/// The orders as they are sent. A script or OCF agent gets only the peers whose next report its start should await.
pub(crate) fn controller_orders(state: &State, package: &PackageName, me: NodeId) -> Option<Orders> {
    let group = Group::of(state, state.packages.get(package)?)?;
    let peers = group.listed().filter(|node| group.capabilities.can_rebuild || group.delays_start(*node, me));
    let peers = peers.filter_map(|node| Some(state.nodes.get(&node)?.address.ip())).collect();
    Some(Orders { peers, ..orders(state, package, me)? })
}

impl Group<'_> {
    pub(super) fn reported_role(self, node: NodeId) -> Role {
        self.stored.reports.get(&node).map_or_default(|report| report.role)
    }

    /// Whether the service on `node` may still replicate from `me`. A report does not name the upstream.
    fn may_follow(self, node: NodeId, me: NodeId) -> bool {
        if node == me {
            return false;
        }
        let Some(report) = self.stored.reports.get(&node) else { return false };
        match self.stored.claim.map(|claim| claim.node) {
            Some(claimant) if claimant == me => {
                // The only activity of a running replica is connecting.
                report.is_following || (report.role == Role::Replica && report.activity.is_some())
            }
            // A copy that has joined follows the claimant.
            Some(claimant) if claimant != node && self.copy(node).state != SyncState::Stale => false,
            _ => report.is_following,
        }
    }

    /// Whether a start on `me` endangers a copy that can take over. The wait needs no limit, because the takeover ends it.
    fn forbids_start(self, me: NodeId) -> bool {
        // An OCF agent's `demote` need not detach a replica, so the successor is safe only once it has been promoted.
        let needs_successor = self.capabilities.mode == ReplicationMode::Async
            && self.stored.claim.is_some_and(|claim| claim.node == me)
            && (self.obstacle(me).is_some() || self.restart_causes_refusal(me));
        let is_promoting =
            self.primary().is_some_and(|claim| claim.node != me && self.reported_role(claim.node) == Role::Replica);
        let can_take_over = |node: NodeId| {
            self.is_up(node)
                && condition(self.entry, node) == Some(LocalHealth::Healthy)
                && self.obstacle(node).is_none()
        };
        needs_successor || is_promoting || self.members().any(|node| self.may_follow(node, me) && can_take_over(node))
    }

    /// Whether a stopped asynchronous copy will be refused once its next controller has reported a new id. The controller of an
    /// unhealthy copy reports the stop under the old id.
    fn restart_causes_refusal(self, me: NodeId) -> bool {
        self.reported_role(me) == Role::Stopped && (self.has_better_copy(me) || self.has_survivor(me))
    }

    /// Whether a start on `me` should await a report from `node`, which may never come.
    fn delays_start(self, node: NodeId, me: NodeId) -> bool {
        if node == me {
            // Its own report shows that this state is recent, and releases the copies that wait for it.
            return self.stored.claim.is_some() && self.reported_role(me) != Role::Stopped;
        }
        // A service outlives its node's session, for example during a loss of quorum.
        self.may_follow(node, me) && (self.runs_copy(node) || self.copy(node).state != SyncState::Stale)
    }

    /// Whether the node's controller runs, so that its report is current.
    pub(super) fn runs_copy(self, node: NodeId) -> bool {
        self.entry.every_node.contains_key(&node)
    }
}
