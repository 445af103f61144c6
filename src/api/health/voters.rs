//! The cluster's failure tolerance, and findings about members that are down or cannot be reached.

use std::collections::BTreeSet;

use itertools::Itertools;

use super::{Inputs, names, pair};
use crate::api::local::Local;
use crate::api::types::health::{Finding, FindingKind, restore_or_remove};
use crate::engine::lease::majority;
use crate::engine::membership::tolerance::Tolerance;
use crate::engine::{NodeId, SessionId, State};
use crate::package::Millis;
use crate::raft::{PeerProgress, RaftStatus};

/// An agent that is unresponsive for this long counts as stopped. A restart takes less time.
pub(in crate::api) const AGENT_GONE_AFTER: Millis = Millis(4000);

/// How many voters can fail at once.
pub(in crate::api) fn survives(state: &State, Inputs { local, raft, leader, .. }: &Inputs) -> usize {
    let usable = usable_voters(state, local, leader.as_ref().unwrap_or(raft));
    if pair::tolerates_failure(state, raft, &usable) { 1 } else { Tolerance::of(state, usable).failures() }
}

/// Nodes with a responsive session, as far as this node knows.
pub(super) fn present(state: &State, local: &Local) -> BTreeSet<NodeId> {
    // This node never considers itself unresponsive.
    let own = |id: &SessionId| state.sessions.get(id).is_some_and(|session| session.node == local.node);
    let silent = local.silent.iter().filter(|id| !own(id)).copied().collect();
    state.present(&silent)
}

/// Raft's voters whose keepers are alive.
fn live_voters(state: &State, local: &Local) -> BTreeSet<NodeId> {
    state.raft_voters.intersection(&present(state, local)).copied().collect()
}

pub(in crate::api) fn tolerance<'a>(state: &'a State, local: &Local, raft: &RaftStatus) -> Tolerance<'a> {
    Tolerance::of(state, usable_voters(state, local, raft))
}

/// The voters whose keeper, agent and log all work. Only a leader's `raft` has the last two facts.
fn usable_voters(state: &State, local: &Local, raft: &RaftStatus) -> BTreeSet<NodeId> {
    let mut unusable = unresponsive_agents(state, local, raft);
    unusable.extend(raft.reverted());
    &live_voters(state, local) - &unusable
}

/// How long a peer's agent has been silent. If it has never answered this leader, the time counts from the previous leader's
/// last message.
pub(in crate::api) fn silence(leader: &RaftStatus, peer: &PeerProgress) -> Option<Millis> {
    peer.heard.or(leader.leader_heard)
}

/// Voters whose keeper responds but whose agent does not.
fn unresponsive_agents(state: &State, local: &Local, leader: &RaftStatus) -> BTreeSet<NodeId> {
    let silent = |id: &NodeId| {
        leader.peers.get(id).and_then(|peer| silence(leader, peer)).is_some_and(|ago| ago >= AGENT_GONE_AFTER)
    };
    live_voters(state, local).into_iter().filter(silent).collect()
}

/// The leader, and the nodes whose agents have responded to it within one lease duration.
fn answering(state: &State, leader: &RaftStatus) -> BTreeSet<NodeId> {
    let lately = state.cluster.as_ref().map(|cluster| cluster.profile.ttl());
    let heard = leader.peers.iter().filter(|(_, peer)| peer.heard.is_some_and(|ago| Some(ago) < lately));
    heard.map(|(id, _)| *id).chain(leader.leader.map(|(id, _)| id)).collect()
}

/// Findings about reduced failure tolerance.
pub(super) fn findings(state: &State, inputs: &Inputs) -> Vec<Finding> {
    let answering = inputs.leader.as_ref().map_or_default(|leader| answering(state, leader));
    too_few(state).into_iter().chain(absent_voters(state, &inputs.local, &answering)).collect()
}

fn too_few(state: &State) -> Option<Finding> {
    let (cause, remedy) = match state.raft_voters.len() {
        0 | 1 => ("one voter: the cluster cannot tolerate a failure", "add two nodes with `pkgctl cluster join`"),
        2 if state.raft_voters.iter().any(|id| state.nodes.get(id).is_some_and(|node| node.witness)) => (
            "one node and a witness: the cluster cannot tolerate a failure",
            "add a second node with `pkgctl cluster join`",
        ),
        2 => (
            "two voters: the cluster cannot tolerate a failure, because losing either node stops the other",
            "add a third node or a witness, a vote-only node that can be small and remote (run `pkgctl cluster token` here, \
             then `pkgctl cluster join TOKEN --witness` on the witness); without a third machine, run `pkgctl cluster \
             two-node on`",
        ),
        _ => return None,
    };
    Some(Finding::new(FindingKind::NoTolerance, cause).remedy(remedy))
}

fn absent_voters(state: &State, local: &Local, answering: &BTreeSet<NodeId>) -> Vec<Finding> {
    let voters = state.raft_voters.len();
    let absent: Vec<NodeId> = state.raft_voters.difference(&live_voters(state, local)).copied().collect();
    if absent.is_empty() {
        return Vec::new();
    }
    let is_running = |id: &NodeId| keeper_answers(local, *id);
    let unheard: Vec<NodeId> = absent.iter().filter(|id| answering.contains(id) && !is_running(id)).copied().collect();
    let left = voters - absent.len();
    let reachable = Tolerance::of(state, live_voters(state, local).into_iter().chain(unheard.clone()).collect());
    if left < majority(voters) && reachable.has_quorum() {
        let cause = format!(
            "this node's keeper cannot reach a majority of voters, although the cluster has quorum ({}: {}). No \
             package can run here until it does; other nodes are not affected",
            names(state, &unheard),
            keeper_diagnosis(state, &unheard)
        );
        return vec![Finding::new(FindingKind::Network, cause).members(state, [local.node])];
    }
    let name = |id: &NodeId| {
        if unheard.contains(id) {
            format!("{} ({})", state.name_of(*id), keeper_diagnosis(state, &[*id]))
        } else if is_running(id) {
            format!("{} ({})", state.name_of(*id), agent_diagnosis(state, *id))
        } else {
            state.name_of(*id)
        }
    };
    let down = absent.iter().map(name).join(", ");
    let who = names(state, &absent);
    let finding = |effect: &str| {
        let remedy = if absent.iter().all(is_running) {
            format!("check `systemctl status pkgctl-agent`, the firewall and the MTU on {who}")
        } else if unheard.is_empty() {
            restore_or_remove(&who)
        } else {
            format!("check the keeper and firewall of {who}")
        };
        Finding::new(FindingKind::VotersDown, format!("voters down: {down}{effect}"))
            .hint(remedy)
            .members(state, absent.clone())
    };
    let tolerance = Tolerance::of(state, live_voters(state, local));
    let lost = format!(". Quorum is lost ({left} of {voters} up): no changes are possible");
    let down = match (tolerance.has_quorum(), tolerance.failures()) {
        (false, _) if tolerance.lacks_only_lease_quorum() || reachable.lacks_only_lease_quorum() => finding(
            ". No package can fail over, because an unfinished change of voters needs a majority of both the old and the new \
             voters",
        )
        .remedy_within(". ", format!("Bring {who} back; if that is impossible, see docs/guides/standalone.md"), ""),
        (false, _) if state.coverage.is_on() => finding(&lost),
        (false, _) => finding(&format!("{lost}, and packages stop when their leases expire")),
        (true, 0) if !state.coverage.is_on() => finding(". One more failure will stop the cluster and its packages"),
        (true, _) => finding(""),
    };
    let mut all = vec![if tolerance.has_quorum() { down } else { down.critical() }];
    if state.nodes.keys().any(|id| !state.raft_voters.contains(id) && !state.leaving.contains(id)) {
        let remedy = format!("bring {who} back, or remove it with `pkgctl cluster remove`");
        let waiting =
            Finding::new(FindingKind::ClusterChange, "joining nodes cannot become voters while a voter is down");
        all.push(waiting.remedy_within(": ", remedy, ""));
    }
    all
}

/// Explains why the keepers of `nodes` may be unresponsive although their agents respond.
fn keeper_diagnosis(state: &State, nodes: &[NodeId]) -> String {
    let port = nodes.first().and_then(|id| state.nodes.get(id)).map_or(0, |node| node.address.port());
    let who = match nodes.len() {
        1 => "its agent responds but its keeper does not",
        _ => "their agents respond but their keepers do not",
    };
    format!("{who}: a firewall at either end is blocking UDP port {port}, or the keeper has stopped")
}

/// Whether the node's keeper answers this one over UDP. That is known only while this keeper renews its own lease.
pub(super) fn keeper_answers(local: &Local, node: NodeId) -> bool {
    local.lease.is_live() && local.lease.left > Millis(0) && local.lease.answering.contains(&node)
}

/// Explains why a node has no lease although its keeper answers. Only its agent can request one, over TCP.
fn agent_diagnosis(state: &State, node: NodeId) -> String {
    let port = state.nodes.get(&node).map_or(0, |node| node.address.port());
    format!(
        "it is running and answers over UDP, but has no lease: a resource of its previous lease cannot be stopped, \
         its agent has stopped, a firewall is blocking TCP port {port}, or the network drops full-size packets \
         because of an MTU mismatch"
    )
}

/// Findings about members that run, but do not take part in Raft.
pub(super) fn members(state: &State, Inputs { local, raft, leader, facts, stale, .. }: &Inputs) -> Vec<Finding> {
    let apart: Vec<NodeId> = local.lease.apart.keys().copied().collect();
    let reverted: BTreeSet<NodeId> = leader.as_ref().unwrap_or(raft).reverted().collect();
    let mut all = Vec::new();
    if !apart.is_empty() {
        let cause = format!(
            "{}: reachable only over `links` (the backup networks); the `listen` network is down there or on this node. \
             Packages leave a node that alone has lost the `listen` network",
            names(state, &apart)
        );
        all.push(Finding::new(FindingKind::Network, cause).members(state, apart.clone()));
    }
    let refused: Vec<NodeId> = facts.refusals.keys().copied().filter(|id| state.nodes.contains_key(id)).collect();
    if let Some(why) = refused.first().and_then(|id| facts.refusals.get(id)) {
        let who = names(state, &refused);
        // Both sides see the refusal. The side without a leader is the one that has to rejoin.
        let outsider = if *stale { "the node without quorum" } else { &who };
        let remedy = format!(
            "check the clocks; if {outsider} was restored from before a CA rotation or is in another cluster, run `pkgctl \
             cluster leave` there and `pkgctl cluster remove` on a member, and join it again"
        );
        let cause = format!("TLS refuses the connections to {who}, although an agent runs there: {why}");
        all.push(Finding::new(FindingKind::TlsRefused, cause).remedy(remedy).members(state, refused.clone()));
    }
    let unresponsive = leader.iter().flat_map(|leader| unresponsive_agents(state, local, leader));
    let is_explained = |id: &NodeId| apart.contains(id) || reverted.contains(id) || refused.contains(id);
    all.extend(unresponsive.filter(|id| !is_explained(id)).map(|id| {
        let name = state.name_of(id);
        let cause = format!(
            "{name}'s agent is not responding: its packages keep running for a limited time (`agent_grace`), but the \
             node cannot vote or start packages"
        );
        let remedy =
            format!("run `systemctl status pkgctl-agent` on {name}; if it runs, check the TCP port and the MTU");
        // Their health checks have no results meanwhile.
        let owned = state.packages.iter().filter(|(_, it)| it.is_owned_by(id));
        Finding::new(FindingKind::Agent, cause)
            .aside(remedy)
            .packages(owned.map(|(package, _)| package))
            .members(state, [id])
    }));
    all.extend(reverted.iter().map(|id| {
        let cause = format!(
            "{} has lost log entries, probably by booting from an older disk snapshot, and does not count as a voter. It \
             catches up automatically while a majority of the voters is up without it",
            state.name_of(*id)
        );
        Finding::new(FindingKind::Agent, cause).members(state, [*id])
    }));
    all
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::Nonce;
    use crate::engine::model::state::Session;
    use crate::raft::Role;

    fn warnings(state: &State, local: &Local, answering: &BTreeSet<NodeId>) -> String {
        absent_voters(state, local, answering).into_iter().filter_map(|finding| finding.warning).collect()
    }

    /// Three voters as seen by node 1, which receives no heartbeats from the others.
    fn isolated_node() -> (State, Local) {
        let mut state = State::default();
        for id in 1..=3 {
            let session = Session { node: NodeId(id), nonce: Nonce(id), ttl: Millis(1500) };
            state.sessions.insert(SessionId(id), session);
            state.raft_voters.insert(NodeId(id));
        }
        let silent = [SessionId(2), SessionId(3)].into();
        (state, Local { node: NodeId(1), silent, ..Local::default() })
    }

    #[test]
    fn isolated_keeper_does_not_report_the_others_as_down() {
        let (state, local) = isolated_node();
        let alone = warnings(&state, &local, &BTreeSet::new());
        assert!(alone.contains("Quorum is lost"), "{alone}");
        let answered = warnings(&state, &local, &[NodeId(2), NodeId(3)].into());
        assert!(
            answered.contains("although the cluster has quorum") && !answered.contains("voters down"),
            "{answered}"
        );
    }

    #[test]
    fn an_agent_that_has_never_answered_a_new_leader_stops_counting() {
        let (state, _) = isolated_node();
        let mut leader = RaftStatus::empty(NodeId(1), Role::Leader);
        leader.peers.insert(NodeId(2), PeerProgress { matched: None, heard: None });
        for (elected, failures) in [(Millis(500), 1), (AGENT_GONE_AFTER, 0)] {
            leader.leader_heard = Some(elected);
            assert_eq!(tolerance(&state, &Local::default(), &leader).failures(), failures);
        }
    }

    #[test]
    fn a_failure_that_blocks_a_change_of_voters_is_reported() {
        let (mut state, mut local) = isolated_node();
        local.silent.remove(&SessionId(3));
        state.lease_sets.insert(crate::engine::SetId(1), [NodeId(1), NodeId(2)].into());
        let warning = warnings(&state, &local, &BTreeSet::new());
        assert!(warning.contains("No package can fail over"), "{warning}");
    }
}
