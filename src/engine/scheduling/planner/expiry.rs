//! Expires unresponsive sessions. The same command hands over their packages, except those that have to wait: `assignment` places
//! these later.

use super::assignment::awaited_primary;
use super::{Decision, Draft, Observations, Plan, Step};
use crate::engine::model::command::Takeover;
use crate::engine::model::state::{Ownership, PackageEntry, State};
use crate::engine::reporting::reason::{Reason, unheard};
use crate::engine::scheduling::dependencies::survives;
use crate::engine::scheduling::occupancy::Owners;
use crate::engine::{Command, NodeId, SessionId};

/// Collects agreements for each unresponsive session, and then proposes its expiry together with the takeovers.
pub(super) fn expire_unresponsive(draft: &mut Draft<'_>, plan: &mut Plan) {
    let state = draft.state;
    let seen = draft.seen;
    for (&id, session) in &state.sessions {
        if !seen.silent.contains(&id) || state.keeps_running(id) {
            continue;
        }
        let silence = describe_silence(state, seen, session.node);
        let Some(agreement) = seen.agreed.get(&id) else {
            plan.decisions.push(Decision { step: Step::Collect(id), why: silence });
            continue;
        };
        let command = Command::ExpireSession {
            session: id,
            agreed: agreement.agreed.clone(),
            moves: takeovers(draft, id),
            timeline: agreement.timeline,
        };
        plan.propose(command, format!("{silence} and a majority of voters agreed that its lease expired"));
    }
}

/// The packages of an expiring session that can start on another node immediately.
fn takeovers(draft: &mut Draft<'_>, session: SessionId) -> Vec<Takeover> {
    if draft.state.standalone_wait().is_some() {
        return Vec::new();
    }
    let owners = Owners::of(draft.state);
    let mut takeovers = Vec::new();
    for (_, entry) in draft.wanted() {
        if let Some(owner) = &entry.owner
            && owner.session == session
        {
            takeovers.extend(take_over(draft, &owners, entry, owner));
        }
    }
    takeovers
}

/// Chooses the next owner of one package. `None` leaves it without an owner for now.
fn take_over<'s>(
    draft: &mut Draft<'s>,
    owners: &Owners<'_>,
    entry: &'s PackageEntry,
    owner: &Ownership,
) -> Option<Takeover> {
    let state = draft.state;
    let name = entry.name();
    draft.occupancy.take(name);
    // It waits until its node is fenced, or has stopped it.
    if state.takeover_wait(name, owner.node, owner.session).is_some() {
        return None;
    }
    // It waits until its dependencies run again.
    if !survives(state, entry, owner.session) {
        draft.reserve(entry);
        return None;
    }
    let to = draft.place(entry).candidates.into_iter().next()?;
    draft.occupancy.put(entry, to.node);
    // It waits until a package from which it must be apart has stopped there.
    if !owners.is_separate(entry, to.node) {
        return None;
    }
    // It waits briefly for its last primary.
    if awaited_primary(draft, entry, &to).is_some() {
        return None;
    }
    let from = state.nodes.get(&owner.node)?.name.clone();
    let why = match blocked_heartbeat_port(state, draft.seen, owner.node) {
        Some(port) => Reason::Unheard { owner: from, port, next: to.name },
        None => Reason::Silent { owner: from, next: to.name },
    };
    Some(Takeover { package: name.clone(), token: owner.token, to: to.session, why })
}

/// Describes a node whose keeper is unresponsive.
fn describe_silence(state: &State, seen: &Observations, node: NodeId) -> String {
    let name = state.name_of(node);
    match blocked_heartbeat_port(state, seen, node) {
        Some(port) => unheard(&name, port),
        None => format!("{name} is unresponsive"),
    }
}

/// The port of an unresponsive node whose agent still responds, so that only its datagrams are missing.
fn blocked_heartbeat_port(state: &State, seen: &Observations, node: NodeId) -> Option<u16> {
    if !seen.answering.contains(&node) {
        return None;
    }
    Some(state.nodes.get(&node)?.address.port())
}
