//! Findings about a cluster in two-node mode.

use std::collections::BTreeSet;

use super::Inputs;
use super::voters::keeper_answers;
use crate::api::local::{Local, LocalFacts};
use crate::api::types::health::{Finding, FindingKind};
use crate::engine::replication::Group;
use crate::engine::{NodeId, State};
use crate::raft::RaftStatus;

/// Whether either node could fail now, and the other would take over unaided. `up` holds the voters that work.
pub(super) fn tolerates_failure(state: &State, raft: &RaftStatus, up: &BTreeSet<NodeId>) -> bool {
    let can_fence = |node: &NodeId| {
        let mut probes = state.evidence.values().filter_map(|evidence| evidence.probed.get(node));
        state.fences_automatically(*node) && probes.all(|probed| probed.fence_failure.is_none())
    };
    let has_contact = state.peer_of(raft.node).is_some_and(|peer| is_in_contact(state, raft, peer));
    has_contact && up.len() == 2 && up.iter().all(can_fence) && !state.members_change()
}

/// Whether the peer's agent has taken part in Raft within a lease duration.
fn is_in_contact(state: &State, raft: &RaftStatus, peer: NodeId) -> bool {
    state.cluster.as_ref().is_some_and(|cluster| raft.had_contact(peer, cluster.profile.ttl().duration()))
}

/// Replaces the findings about voters.
pub(super) fn findings(state: &State, Inputs { raft, local, facts, .. }: &Inputs, peer: NodeId) -> Vec<Finding> {
    let me = local.node;
    let name = state.name_of(peer);
    let is_peer_up = state.present(&local.silent).contains(&peer) && is_in_contact(state, raft, peer);
    let peer_votes = state.voting_peer_of(me, &raft.voters).is_some();
    let about =
        |node, cause: String| Finding::new(FindingKind::Pair, format!("two-node mode: {cause}")).members(state, [node]);
    let first = match (is_peer_up, peer_votes) {
        (true, true) if state.has_any_vote(me) => manual_takeover(state),
        (true, true) => Some(about(me, format!("this node has no vote, and cannot take over if {name} fails"))),
        (true, false) => Some(about(peer, format!("{name} has no vote, and cannot take over if this node fails"))),
        (false, false) if !local.lease.is_live() => Some(about(peer, format!("{name} is absent"))),
        (false, false) => {
            let finding = about(peer, format!("{name} is absent, and this node continues alone, without failover"));
            Some(finding.remedy_within(". ", format!("{name} rejoins automatically when it starts"), ""))
        }
        (false, true) => {
            let diagnosis = if keeper_answers(local, peer) && !facts.spares_peer && raft.fatal.is_none() {
                ". It is still running and answers over UDP, so check its agent, the TCP port and the MTU first"
            } else {
                ""
            };
            let cause = format!("voters down: {name}. {}{diagnosis}", lost_peer(state, raft, local, facts, &name));
            Some(
                Finding::new(FindingKind::VotersDown, cause)
                    .critical()
                    .hint("see docs/guides/two-nodes-recovery.md")
                    .members(state, [peer]),
            )
        }
    };
    let mut waiting = if is_peer_up { Vec::new() } else { waiting_writes(state, peer) };
    if !is_peer_up && !state.is_idle(peer) && !facts.spares_peer {
        let owned = state.packages.iter().filter(|(_, it)| it.is_owned_by(peer));
        let finding = Finding::new(FindingKind::Degraded, format!("the packages of {name} may be down"));
        waiting.push(finding.packages(owned.map(|(package, _)| package)));
    }
    first.into_iter().chain(waiting.into_iter().map(|finding| finding.members(state, [peer]))).collect()
}

/// Concerns a healthy pair whose takeover needs an operator.
fn manual_takeover(state: &State) -> Option<Finding> {
    let (kind, cause) = match state.nodes.iter().find(|(id, _)| !state.has_fence_device(**id)) {
        _ if state.two_node.fence_delay.is_none() => {
            (FindingKind::ManualTakeover, "automatic fencing is off".to_owned())
        }
        Some((_, node)) => (FindingKind::FenceUnready, format!("{} has no fence device", node.name)),
        None => return None,
    };
    let cause =
        format!("two-node mode: {cause}, so the packages of a crashed node wait for `pkgctl fence confirm NODE`");
    Some(Finding::new(kind, cause).aside("docs/guides/two-nodes.md").hint("see docs/guides/two-nodes.md"))
}

fn lost_peer(state: &State, raft: &RaftStatus, local: &Local, facts: &LocalFacts, name: &str) -> String {
    let registered = local.lease.session.or(facts.registered);
    if let Err(why) = state.check_current(local.node, registered, std::slice::from_ref(&raft.voters)) {
        return format!(
            "This node cannot run packages or take over: {why}. It waits for {name}; if that node cannot return, see \
             docs/guides/standalone.md"
        );
    }
    if raft.fatal.is_some() {
        return format!(
            "Nothing can fail over or be changed, because this node cannot write the log that it shares with {name}"
        );
    }
    if facts.spares_peer {
        return format!(
            "The state disk of {name} is stalled, so nothing can be changed. Its packages are healthy, and it is not fenced \
             while they are. Check the disk on {name} (dmesg)"
        );
    }
    let own = match local.lease.session {
        None => "has a restarted keeper, and starts no packages by itself",
        Some(_) if local.lease.over => "has lost its lease, and its packages have stopped",
        Some(_) => "keeps its lease",
    };
    let is_automatic = local.lease.session.is_some() && state.fences_automatically(local.node);
    let automatic = if is_automatic { " If this lasts, this node tries to fence it." } else { "" };
    format!(
        "This node {own} (two-node mode). Nothing can fail over or be changed without {name}.\
         {automatic} Once you have verified that {name} is powered off, run `pkgctl fence confirm {name}` on this node"
    )
}

/// The synchronously replicated packages whose commits need the absent peer.
fn waiting_writes(state: &State, peer: NodeId) -> Vec<Finding> {
    let name = state.name_of(peer);
    let finding = |group: Group<'_>| {
        let until = match group.capabilities.min_copies {
            _ if !group.waits_for(peer) => return None,
            2.. => "until it returns, because of min_copies",
            _ => "until it returns, is fenced or is confirmed off",
        };
        let package = group.entry.name();
        Some(
            Finding::new(FindingKind::Degraded, format!("writes to '{package}' wait for {name} {until}"))
                .packages([package]),
        )
    };
    state.packages.values().filter_map(|entry| finding(Group::of(state, entry)?)).collect()
}
