//! What the replicated state requires of one node's copy.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::{Binding, CopyId, Group, Password, Rebuild, SyncState};
use crate::engine::{LogIndex, NodeId, State};
use crate::package::kind::ReplicationMode;
use crate::package::{NodeName, PackageName};

/// The state that a copy's controller converges to. It ignores orders of an older revision (R8).
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Orders {
    /// The revision that they follow from.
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
    /// Asynchronous replicas still follow this node, and would copy a service that restarts empty.
    pub is_followed: bool,
}

/// The newest claimant.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Upstream {
    /// The entry of its claim.
    pub claim: LogIndex,
    /// Its name.
    pub node: NodeName,
    /// Its own address, never the floating one.
    pub address: IpAddr,
    /// The port that it has reported.
    pub port: Option<u16>,
}

/// A copy in the wait set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    /// Its node.
    pub node: NodeName,
    /// The copy that the log names.
    pub id: CopyId,
}

/// The orders for a node; none if the package has no replicated resource.
pub fn orders(state: &State, package: &PackageName, me: NodeId) -> Option<Orders> {
    let group = Group::of(state, state.packages.get(package)?)?;
    let (stored, copy) = (group.stored, group.stored.copies.get(&me));
    let promote = group.primary().filter(|claim| claim.node == me).map(|claim| claim.binding);
    let is_sync = group.mode == ReplicationMode::Sync;
    let member = |node: NodeId| {
        // The name only labels the copy, which stays in the wait set until it is dropped (R5).
        let name = state.member_or_former(node).or(group.entry.definition.nodes.first())?.clone();
        Some(Member { node: name, id: group.copy(node).id? })
    };
    let wait_for = group.members().filter(|node| *node != me && is_sync && promote.is_some()).filter_map(member);
    // PostgreSQL can safely fetch the rest of the log from a former primary. Other services might copy an empty one.
    let source = match group.manages_files {
        true => stored.claim,
        false => group.primary().filter(|claim| !group.is_replaced(claim.node, group.content(claim.node))),
    };
    let upstream = source.filter(|claim| claim.node != me).and_then(|claim| {
        let node = state.nodes.get(&claim.node)?;
        let port = stored.reports.get(&claim.node).and_then(|report| report.port);
        Some(Upstream { claim: claim.index, node: node.name.clone(), address: node.address.ip(), port })
    });
    let follows = |node: NodeId| node != me && stored.reports.get(&node).is_some_and(|report| report.is_following);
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
        min_copies: group.min_copies,
        is_followed: !is_sync
            && stored.claim.is_some_and(|claim| claim.node == me)
            && group.members().any(|node| follows(node) && group.is_up(node) && group.runs_copy(node)),
    })
}

impl Group<'_> {
    /// Whether the node's controller runs, so that its report is current.
    pub(super) fn runs_copy(self, node: NodeId) -> bool {
        self.entry.every_node.contains_key(&node)
    }
}
