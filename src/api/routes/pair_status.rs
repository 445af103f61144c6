//! What `status` says about a cluster in two-node mode.

use std::collections::BTreeSet;

use crate::api::local::Local;
use crate::api::types::warning::WarningKind::VotersDown;
use crate::engine::replication::Group;
use crate::engine::{NodeId, State};
use crate::package::kind::ReplicationMode;
use crate::raft::RaftStatus;

/// Whether either node could fail now, and the other would take over unaided. `up` holds the voters that work.
pub(super) fn tolerates_failure(state: &State, up: &BTreeSet<NodeId>) -> bool {
    let can_fence = |node: &NodeId| {
        let mut probes = state.evidence.values().filter_map(|evidence| evidence.probed.get(node));
        state.fences_automatically(*node) && probes.all(|probed| probed.fence_failure.is_none())
    };
    up.len() == 2 && up.iter().all(can_fence) && !state.members_change()
}

/// Replaces the warnings about voters. `is_peer_up` is this node's own observation.
pub(super) fn warnings(state: &State, raft: &RaftStatus, local: &Local, peer: NodeId, is_peer_up: bool) -> Vec<String> {
    let (me, name) = (local.node, state.name_of(peer));
    let peer_votes = raft.voters.contains(&peer) || state.has_any_vote(peer);
    let first = match (is_peer_up, peer_votes) {
        (true, true) if state.has_any_vote(me) => manual_takeover(state),
        (true, true) => Some(format!("two-node mode: this node has no vote, and cannot take over if {name} fails")),
        (true, false) => Some(format!("two-node mode: {name} has no vote, and cannot take over if this node fails")),
        (false, false) => Some(format!(
            "two-node mode: {name} is absent, and this node continues alone, without failover. {name} rejoins \
             automatically when it starts"
        )),
        (false, true) => Some(format!("{VotersDown} {name}. {}", lost_peer(state, raft, local, &name))),
    };
    let waiting = if is_peer_up { Vec::new() } else { waiting_writes(state, peer) };
    first.into_iter().chain(waiting).collect()
}

/// The warning of a healthy pair whose takeover needs an operator.
fn manual_takeover(state: &State) -> Option<String> {
    let cause = match state.nodes.iter().find(|(id, _)| !state.fence_devices.contains_key(id)) {
        _ if state.two_node.fence_delay.is_none() => "automatic fencing is off".to_owned(),
        Some((_, node)) => format!("{} has no fence device", node.name),
        None => return None,
    };
    Some(format!(
        "two-node mode: {cause}, so the packages of a crashed node wait for `pkgctl fence confirm NODE` \
         (docs/guides/two-nodes.md)"
    ))
}

fn lost_peer(state: &State, raft: &RaftStatus, local: &Local, name: &str) -> String {
    if let Err(why) = state.check_current(local.node, local.lease.session, std::slice::from_ref(&raft.voters)) {
        return format!(
            "This node cannot run packages or take over: {why}. Bring {name} back; if it is lost for good, see \
             docs/guides/standalone.md"
        );
    }
    let own = if local.lease.is_live() { "keep running" } else { "have stopped" };
    let automatic = if state.fences_automatically(local.node) { " This node is trying to fence it." } else { "" };
    format!(
        "Packages on this node {own} (two-node mode), but nothing can fail over or be changed without {name}.\
         {automatic} Once you have verified that {name} is powered off, run `pkgctl fence confirm {name}` on this node"
    )
}

/// The synchronously replicated packages whose commits need the absent peer.
fn waiting_writes(state: &State, peer: NodeId) -> Vec<String> {
    let name = state.name_of(peer);
    let warning = |group: Group<'_>| {
        group.primary().filter(|claim| claim.node != peer && group.mode == ReplicationMode::Sync)?;
        let until = match group.min_copies {
            2.. => "until it returns, because of min_copies",
            _ if group.members().any(|node| node == peer) => "until it returns, is fenced or is confirmed off",
            _ => return None,
        };
        Some(format!("writes to '{}' wait for {name} {until}", group.entry.definition.name))
    };
    state.packages.values().filter_map(|entry| warning(Group::of(state, entry)?)).collect()
}
