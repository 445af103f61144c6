//! The cluster itself, its join tokens and its nodes.

use std::collections::BTreeSet;
use std::net::SocketAddr;

use itertools::Itertools;

use super::step::{NewEvent, Step};
use super::{cleanup, keys};
use crate::engine::apply::backup::offset_above;
use crate::engine::apply::wording;
use crate::engine::lease::majority;
use crate::engine::model::command::{JOIN_TOKENS_MAX, LEASE_SET_MAX, NewNode};
use crate::engine::model::state::{Cluster, Desired, Node, PackageEntry, REMOVED_MAX};
use crate::engine::reporting::event::EventKind;
use crate::engine::scheduling::placement::{eligible, unranked};
use crate::engine::{
    FOUNDER, Feature, Level, NodeId, Nonce, Profile, Rejected, Reply, SessionId, State, Token, WallMillis,
};
use crate::package::{NodeName, PackageName};

/// Length of a SHA-256 digest in hex.
const DIGEST_CHARS: usize = 64;

/// First entry of a cluster's log. The founder's id is fixed, because Raft must name it before any entry exists.
pub(super) fn create(step: &mut Step, cluster: &Cluster, node: &NewNode) -> Result<Reply, Rejected> {
    if step.state.cluster.is_some() {
        return Err(Rejected::ClusterExists);
    }
    addresses_differ(node)?;
    step.state.cluster = Some(cluster.clone());
    step.state.nodes.insert(FOUNDER, member(node, Nonce(0)));
    let why = format!("cluster '{}' begins on {} at {}", cluster.name, node.name, node.address);
    step.record(NewEvent::new(EventKind::Created, why).node(Some(node.name.clone())));
    Ok(Reply::Node(FOUNDER))
}

/// Stores a join token and deletes the expired ones. Expiry relies on the proposers' timestamps, which affect only how
/// long a token is valid.
pub(super) fn issue_token(step: &mut Step, digest: &str, expires: WallMillis) -> Result<Reply, Rejected> {
    if digest.len() != DIGEST_CHARS || !digest.bytes().all(|b| b.is_ascii_hexdigit()) {
        return Err(Rejected::Invalid(format!("a join token digest must be {DIGEST_CHARS} hexadecimal characters")));
    }
    super::credentials::check_no_rotation(step.state)?;
    let wall = step.wall;
    let fresh = |until: &WallMillis| *until >= wall;
    if step.state.tokens_unexpired(wall) >= JOIN_TOKENS_MAX && !step.state.join_tokens.contains_key(digest) {
        let why = format!("{JOIN_TOKENS_MAX} join tokens are unused (the limit); use one or wait until one expires");
        return Err(Rejected::Invalid(why));
    }
    step.state.join_tokens.retain(|_, until| fresh(until));
    step.state.join_tokens.insert(digest.to_owned(), expires);
    step.record(NewEvent::new(EventKind::Token, wording::token_created(step.state.level)));
    Ok(Reply::Done)
}

/// Adds a member. A repeated request returns the same id although its token is used up. The founder is excluded from
/// that lookup because it never sent a request.
pub(super) fn add_node(step: &mut Step, node: &NewNode, token: &str, request: Nonce) -> Result<Reply, Rejected> {
    let mut joined = step.state.nodes.iter().filter(|(id, _)| **id != FOUNDER && step.state.may_repeat_join(**id));
    if let Some((id, _)) = joined.find(|(_, n)| n.request == request && n.name == node.name) {
        return Ok(Reply::Node(*id));
    }
    let until = *step.state.join_tokens.get(token).ok_or(Rejected::TokenUnknown)?;
    if step.wall > until {
        return Err(Rejected::TokenExpired);
    }
    addresses_differ(node)?;
    super::standalone::check_no_former(step, &node.name)?;
    check_unique(step, node)?;
    // Every member votes. Earlier levels admit the node, and the membership change then never completes.
    if step.state.supports(Feature::MemberLimit) && step.state.nodes.len() >= LEASE_SET_MAX {
        return Err(Rejected::Invalid(format!(
            "the cluster already has the maximum of {LEASE_SET_MAX} members; remove one with `pkgctl cluster remove` first"
        )));
    }
    let id = NodeId(step.index.0);
    step.state.join_tokens.remove(token);
    step.state.nodes.insert(id, member(node, request));
    if !node.witness {
        add_to_all_nodes_packages(step, &node.name);
    }
    let role = if node.witness { ", a witness" } else { "" };
    let why = format!("{} joined at {} as node {id}{role}", node.name, node.address);
    step.record(NewEvent::new(EventKind::Joined, why).node(Some(node.name.clone())));
    Ok(Reply::Node(id))
}

/// Adds the node to every package that lists all nodes. It becomes eligible only if `run` was issued for all the
/// others.
fn add_to_all_nodes_packages(step: &mut Step, node: &NodeName) {
    for entry in step.state.packages.values_mut().filter(|entry| entry.definition.constraints.all_nodes) {
        let eligibility = entry.eligibility_of_new();
        entry.definition.nodes.push(node.clone());
        entry.eligibility.insert(node.clone(), eligibility);
    }
}

/// Raises the cluster level. The new level's rules apply from this entry on.
pub(super) fn raise_level(step: &mut Step, to: Level) -> Result<Reply, Rejected> {
    if to <= step.state.level {
        return Ok(Reply::Already);
    }
    if !step.state.supports(Feature::Containment) && to.supports(Feature::Containment) {
        super::containment::exempt_existing(step.state);
    }
    step.state.level = to;
    step.record(NewEvent::new(
        EventKind::Level,
        format!("every member runs {} or later: the cluster's level is {to}", to.release()),
    ));
    Ok(Reply::Done)
}

/// Makes every later token larger than `above`. Current owners keep theirs.
pub(super) fn raise_tokens(step: &mut Step, above: Token) -> Result<Reply, Rejected> {
    if step.state.token_at(step.index) > above {
        return Ok(Reply::Already);
    }
    step.state.token_offset = Some(offset_above(above).map_err(Rejected::Invalid)?);
    step.record(NewEvent::new(
        EventKind::Restored,
        format!("restoring a backup: fencing tokens continue above {above}"),
    ));
    Ok(Reply::Done)
}

/// Starts removing a node. It receives no more packages, and its packages move before it loses its votes (rule 21a).
pub(super) fn remove_node(step: &mut Step, name: &NodeName) -> Result<Reply, Rejected> {
    let id = step.named(name)?;
    if step.state.leaving.contains(&id) {
        return Ok(Reply::Already);
    }
    let waiting: Vec<&str> = step.state.waiting_for(id).into_iter().map(PackageName::as_str).collect();
    if !waiting.is_empty() {
        return Err(Rejected::FenceFirst { node: name.clone(), packages: waiting.join(", ") });
    }
    if remaining_voters(step.state, id).next().is_none() {
        return Err(Rejected::LastVoter { name: name.clone() });
    }
    super::replication::check_removal(step.state, id).map_err(super::replication::refused)?;
    // A node that is down owns nothing, and removing it cannot cost quorum.
    if step.state.sessions.values().any(|session| session.node == id) {
        check_packages_can_move(step.state, id, name)?;
        check_remaining_quorum(step.state, id, name, &BTreeSet::new())?;
    }
    step.state.leaving.insert(id);
    let why = format!("{name} (node {id}) is being removed by {}", step.by);
    step.record(NewEvent::new(EventKind::Removing, why).node(Some(name.clone())));
    Ok(Reply::Node(id))
}

/// Cancels an unfinished removal. The node regains any lost votes in the same way as a new member. Its id stays valid
/// because it has kept its store (rule 18).
pub(super) fn keep_node(step: &mut Step, name: &NodeName) -> Result<Reply, Rejected> {
    let id = step.named(name)?;
    if !step.state.leaving.remove(&id) {
        return Ok(Reply::Already);
    }
    let why = wording::removal_cancelled(step.state.level, name, id, step.by);
    step.record(NewEvent::new(EventKind::Kept, why).node(Some(name.clone())));
    Ok(Reply::Node(id))
}

/// Checks that the node's packages can run elsewhere. Only the replicated state counts: if a target turns out to be
/// unresponsive or fails to start a package, the removal waits.
fn check_packages_can_move(state: &State, id: NodeId, name: &NodeName) -> Result<(), Rejected> {
    let keeps = |entry: &PackageEntry| {
        let owns = entry.is_owned_by(id);
        owns && matches!(entry.desired, Desired::Running) && eligible(entry, name).is_ok()
    };
    let stuck = |(package, entry): (&PackageName, &PackageEntry)| {
        let placement = unranked(state, entry);
        let taken = placement.candidates.iter().any(|candidate| candidate.node != id);
        let why =
            if placement.ruled_out.is_empty() { "it lists no other node".to_owned() } else { placement.reasons() };
        (keeps(entry) && !taken).then(|| format!("no other node can take {package} ({why})"))
    };
    let stuck: Vec<String> = state.packages.iter().filter_map(stuck).collect();
    if stuck.is_empty() { Ok(()) } else { Err(Rejected::NodeOwns { name: name.clone(), packages: stuck.join("; ") }) }
}

/// Changes the profile of a running cluster. Each node then retimes its own session.
pub(super) fn set_profile(step: &mut Step, profile: Profile) -> Result<Reply, Rejected> {
    let by = step.by.to_owned();
    let Some(cluster) = step.state.cluster.as_mut() else { return Err(Rejected::NoCluster) };
    let before = std::mem::replace(&mut cluster.profile, profile);
    if before == profile {
        return Ok(Reply::Already);
    }
    let before = before.word();
    let now = profile.word();
    step.record(NewEvent::new(EventKind::Profile, wording::profile_changed(step.state.level, before, now, by)));
    Ok(Reply::Done)
}

/// Checks that removing the node would not have to wait for unresponsive voters. `apply` cannot know which sessions are
/// unresponsive (`silent`), so the proposer calls this first.
///
/// # Errors
/// [`Rejected::NodeNeeded`], which names the unresponsive voters.
pub(crate) fn removal_waits_for_nobody(
    state: &State,
    name: &NodeName,
    silent: &BTreeSet<SessionId>,
) -> Result<(), Rejected> {
    let named = state.nodes.iter().find(|(_, node)| node.name == *name).map(|(id, _)| *id);
    // `apply` reports all other problems.
    let waits = |id: &NodeId| {
        !state.leaving.contains(id)
            && state.present(silent).contains(id)
            && remaining_voters(state, *id).next().is_some()
    };
    match named.filter(waits) {
        Some(id) => check_remaining_quorum(state, id, name, silent),
        None => Ok(()),
    }
}

/// The voters that remain once node `id` is removed.
fn remaining_voters(state: &State, id: NodeId) -> impl Iterator<Item = NodeId> {
    state.raft_voters.iter().copied().filter(move |voter| *voter != id && !state.leaving.contains(voter))
}

/// Checks that a majority of the remaining voters is up; otherwise the membership change could not complete.
fn check_remaining_quorum(
    state: &State,
    id: NodeId,
    name: &NodeName,
    silent: &BTreeSet<SessionId>,
) -> Result<(), Rejected> {
    let present = state.present(silent);
    let (there, absent): (Vec<NodeId>, Vec<NodeId>) =
        remaining_voters(state, id).partition(|voter| present.contains(voter));
    let voters = there.len() + absent.len();
    if there.len() >= majority(voters) {
        return Ok(());
    }
    let absent = absent.into_iter().map(|id| state.name_of(id)).join(", ");
    Err(Rejected::NodeNeeded { name: name.clone(), voters, there: there.len(), absent })
}

/// Completes a removal by deleting the node's state.
pub(super) fn forget_node(step: &mut Step, node: NodeId) -> Result<Reply, Rejected> {
    if !step.state.leaving.contains(&node) {
        return Ok(Reply::Already);
    }
    let name = step.member(node)?;
    if step.state.has_any_vote(node) || !step.state.is_idle(node) {
        return Err(Rejected::Invalid(format!("{name} is still a voter or owns a package")));
    }
    // Rule 21a: the session owns nothing and can receive nothing, so it ends without agreements.
    let live = step.state.sessions.iter().filter(|(_, session)| session.node == node).map(|(id, _)| *id);
    for session in live.collect::<Vec<_>>() {
        step.end_session(session, "its node is removed");
    }
    cleanup::remove_node(step.state, node, &name);
    remember_removal(step, node);
    keys::request_rotation(step, &wording::key_exposed(step.state.level, &name));
    let why = wording::node_removed(step.state.level, &name, node);
    step.record(NewEvent::new(EventKind::Removed, why).node(Some(name)));
    super::two_node::end_if_obsolete(step);
    Ok(Reply::Done)
}

/// Stores the index of the removal. A node that is evicted from this map still learns that it was removed, but not when.
fn remember_removal(step: &mut Step, node: NodeId) {
    let removed = &mut step.state.removed;
    removed.insert(node, step.index);
    while removed.len() > REMOVED_MAX
        && let Some(oldest) = removed.iter().min_by_key(|(_, index)| **index).map(|(id, _)| *id)
    {
        removed.remove(&oldest);
    }
}

fn check_unique(step: &Step, node: &NewNode) -> Result<(), Rejected> {
    for (id, member) in &step.state.nodes {
        if member.name == node.name {
            let name = node.name.clone();
            let leaving = step.state.leaving.contains(id);
            return Err(if leaving { Rejected::NodeLeaving { name } } else { Rejected::NameTaken { name } });
        }
        let taken = |address: &&SocketAddr| member.address == **address || member.links.contains(address);
        if let Some(address) = addresses(node).find(taken) {
            return Err(Rejected::AddressTaken { name: member.name.clone(), address: *address });
        }
    }
    Ok(())
}

fn addresses_differ(node: &NewNode) -> Result<(), Rejected> {
    for (at, address) in addresses(node).enumerate() {
        if addresses(node).skip(at + 1).any(|other| other == address) {
            return Err(Rejected::Invalid(format!("node '{}' lists the address {address} twice", node.name)));
        }
    }
    Ok(())
}

fn addresses(node: &NewNode) -> impl Iterator<Item = &SocketAddr> {
    std::iter::once(&node.address).chain(&node.links)
}

fn member(node: &NewNode, request: Nonce) -> Node {
    Node { name: node.name.clone(), address: node.address, links: node.links.clone(), request, witness: node.witness }
}
