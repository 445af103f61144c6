//! Plans membership changes. A joined node becomes a learner, then a Raft voter, then a member of a lease set (rules
//! 14, 15 and 17). A node that is being removed first hands over its packages, then leaves the lease sets, Raft and the
//! state.
//!
//! Each step is planned only once the previous one is complete. The state alone therefore determines the progress, and
//! a new leader can continue from it.
//!
//! A removal takes the node's votes last, so a stalled removal costs no redundancy.
//!
//! In two-node mode, a node that shuts down takes the same steps, but remains a learner (P2 and P3).

use std::collections::BTreeSet;

use itertools::Itertools;

use super::{ChangeStep, Decision, Observations, Plan, Step, Waits};
use crate::engine::apply::check_removal;
use crate::engine::lease::may_add;
use crate::engine::model::state::{Desired, Phase};
use crate::engine::scheduling::preflight::targets;
use crate::engine::{Command, NodeId, SetId, State};
use crate::package::PackageName;

/// The next step of a membership change, if one is due.
pub(super) fn follow(state: &State, seen: &Observations, plan: &mut Plan) {
    let transfer =
        step_down(state, seen).or_else(|| witness_leads(state, seen)).or_else(|| leader_departs(state, seen));
    if let Some(first) = transfer.or_else(|| finish(seen)) {
        plan.decisions.push(first);
        return;
    }
    let step = match lease_sets(state) {
        Sets::Two { old, newer } => Some(retire(state, seen, old, newer)),
        Sets::Current => remove(state, seen).or_else(|| demote(state, seen)).or_else(|| grow(state, seen)),
        Sets::Behind => next_set(state, seen),
    };
    plan.waits = waits(state, seen);
    plan.decisions.extend(step);
    plan.decisions.extend(add_learners(state, seen));
}

/// Explains to the operator what a membership change is waiting for.
fn waits(state: &State, seen: &Observations) -> Option<Waits> {
    let names = |of: &BTreeSet<NodeId>| of.iter().map(|id| state.name_of(*id)).join(", ");
    let (step, why) = match lease_sets(state) {
        Sets::Two { old, .. } if seen.retirable != Some(old) => {
            let keepers = state.lease_sets.get(&old).map_or_default(names);
            let why = format!(
                "waiting until a majority of the previous lease voters ({keepers}) has learned of the change of \
                 voters and earlier leases have expired; check that their keepers are running and that UDP is open \
                 between them"
            );
            (ChangeStep::Retire, why)
        }
        Sets::Two { .. } => return None,
        Sets::Current | Sets::Behind if seen.raft_changing => {
            let why = format!(
                "the Raft membership change needs a majority of both the old and the new voters ({}); check that \
                 their agents are running and that TCP is open between them",
                names(&state.raft_voters)
            );
            (ChangeStep::Raft, why)
        }
        Sets::Current => return draining(state, seen),
        Sets::Behind => {
            let members = &staying(state);
            if members.is_empty() {
                return None;
            }
            let missing = may_add(state, members, &seen.ready, &seen.reach).err()?;
            (ChangeStep::Add, format!("cannot change the lease voters to {} yet: {missing}", names(members)))
        }
    };
    Some(Waits { step, why })
}

/// Describes the packages that block the removal of nodes.
fn draining(state: &State, seen: &Observations) -> Option<Waits> {
    let owned = state.packages.iter().filter_map(|(package, entry)| {
        let owner = entry.owner.as_ref().filter(|owner| state.leaving.contains(&owner.node))?;
        let from = state.name_of(owner.node);
        let placement = targets(state, entry, &seen.barred());
        Some(match entry.report.as_ref().map(|report| report.phase) {
            Some(Phase::Held) => {
                format!("{package} is held on {from}: `pkgctl status {package}` shows the cause and the remedy")
            }
            _ if matches!(entry.desired, Desired::Halted) => format!("{package} is being stopped on {from}"),
            _ if placement.candidates.is_empty() => format!(
                "{package} stays on {from} until another node can take it ({}), or until `pkgctl halt {package}`",
                placement.reasons()
            ),
            Some(Phase::Starting | Phase::Running | Phase::Stopping) | None => {
                format!("{package} is moving off {from}")
            }
        })
    });
    let fenced = state.leaving.iter().flat_map(|node| {
        let name = state.name_of(*node);
        let why = move |package: &PackageName| {
            format!("{package} cannot start until {name} is fenced or confirmed off with `pkgctl fence confirm {name}`")
        };
        state.waiting_for(*node).into_iter().map(why)
    });
    let last_copies = state.leaving.iter().filter_map(|node| {
        let why = check_removal(state, *node).err()?;
        Some(format!("{why}; to keep the node, run `pkgctl cluster remove {} --undo`", state.name_of(*node)))
    });
    let why = owned.chain(fenced).chain(last_copies).join("; ");
    (!why.is_empty()).then_some(Waits { step: ChangeStep::Drain, why })
}

enum Sets {
    /// There is one set, and it equals the remaining voters.
    Current,
    /// There is no set, or it differs from the remaining voters.
    Behind,
    /// Two are unretired.
    Two { old: SetId, newer: SetId },
}

fn lease_sets(state: &State) -> Sets {
    let mut newest_first = state.lease_sets.iter().rev();
    match (newest_first.next(), newest_first.next()) {
        (Some((newer, _)), Some((old, _))) => Sets::Two { old: *old, newer: *newer },
        (Some((_, members)), None) if *members == staying(state) => Sets::Current,
        (Some(_), None) | (None, _) => Sets::Behind,
    }
}

/// A leader that is being removed or has lost its vote must step down. Otherwise it would leave Raft and still prevent
/// the voters from electing a successor.
fn step_down(state: &State, seen: &Observations) -> Option<Decision> {
    let me = seen.me?;
    let others = state.raft_voters.difference(&state.leaving).any(|id| *id != me);
    let leaves = state.leaving.contains(&me) || !state.raft_voters.contains(&me);
    let name = state.name_of(me);
    let why = || format!("the leader {name} is being removed or is no longer a voter");
    (others && leaves).then(|| Decision { step: Step::StepDown, why: why() })
}

/// Transfers leadership away from a witness, because every entry would have to cross the link to it.
fn witness_leads(state: &State, seen: &Observations) -> Option<Decision> {
    let is_witness = |id: &NodeId| state.nodes.get(id).is_some_and(|node| node.witness);
    let me = seen.me.filter(is_witness)?;
    // Finish a pending failover first, because the next leader would have to restart it.
    let is_lost = |id: &NodeId| *id != me && state.session_of(*id).is_some() && !seen.answering.contains(id);
    if state.raft_voters.iter().any(is_lost) {
        return None;
    }
    // A node with an unresponsive keeper would transfer leadership back.
    let present = state.present(&seen.silent);
    let staying = staying(state);
    let fit = |id: &&NodeId| !is_witness(id) && present.contains(id) && seen.answering.contains(id);
    let other = staying.iter().find(fit)?;
    let why = format!("{} is a witness, and {} can lead", state.name_of(me), state.name_of(*other));
    Some(Decision { step: Step::StepDown, why })
}

/// P2: a leader that shuts down hands over before it gives up its vote.
fn leader_departs(state: &State, seen: &Observations) -> Option<Decision> {
    let me = seen.me.filter(|me| state.is_departing(*me) && !seen.raft_changing)?;
    state.peer_of(me).filter(|peer| is_responsive(state, seen, *peer))?;
    Some(Decision { step: Step::StepDown, why: format!("the leader {} is shutting down", state.name_of(me)) })
}

/// P2: once a node that shuts down is in no lease set, it becomes a learner.
fn demote(state: &State, seen: &Observations) -> Option<Decision> {
    let is_due = |peer: &NodeId| state.raft_voters.contains(peer) && state.is_departing(*peer) && !seen.raft_changing;
    let peer = state.peer_of(seen.me?).filter(is_due)?;
    Some(Decision { step: Step::Demote(peer), why: format!("{} is shutting down", state.name_of(peer)) })
}

/// Whether both the node's keeper and its agent respond.
fn is_responsive(state: &State, seen: &Observations, node: NodeId) -> bool {
    state.present(&seen.presumed_down()).contains(&node) && seen.answering.contains(&node)
}

/// P3: a single voter would lose its quorum by promoting a node that is down, or is about to be.
fn stays_up(state: &State, seen: &Observations, node: NodeId) -> bool {
    let has_lease = state.session_of(node).is_some_and(|session| seen.barred().get(session).is_none());
    has_lease
        && is_responsive(state, seen, node)
        && !state.has_announced_shutdown(node)
        && !state.to_be_fenced().contains(&node)
}

/// A change of voters takes two steps, and the leader may have failed between them.
fn finish(seen: &Observations) -> Option<Decision> {
    let why = "a previous leader left a Raft membership change unfinished".to_owned();
    seen.raft_half_changed.then_some(Decision { step: Step::FinishChange, why })
}

/// Raft's voters, except those that are ready for removal or demotion. A node keeps its votes while it owns packages,
/// so that a stalled removal costs no redundancy.
fn staying(state: &State) -> BTreeSet<NodeId> {
    state.raft_voters.iter().filter(|id| !is_removable(state, **id) && !state.is_departing(**id)).copied().collect()
}

/// The copies are checked again, because another one can fail after the removal was accepted.
fn is_removable(state: &State, node: NodeId) -> bool {
    state.leaving.contains(&node) && state.is_idle(node) && check_removal(state, node).is_ok()
}

/// Rule 14: once a node is in no lease set, removes it from Raft and then from the state.
fn remove(state: &State, seen: &Observations) -> Option<Decision> {
    if seen.raft_changing {
        return None;
    }
    let node = *state.leaving.iter().find(|node| is_removable(state, **node))?;
    let name = state.name_of(node);
    if state.raft_voters.contains(&node) || seen.learners.contains(&node) {
        let why = format!("{name} is being removed and is no longer needed to grant leases");
        return Some(Decision { step: Step::Remove(node), why });
    }
    let why = format!("{name} is being removed and is no longer a voter");
    Some(Decision { step: Step::Propose(Command::ForgetNode { node }), why })
}

fn retire(state: &State, seen: &Observations, old: SetId, newer: SetId) -> Decision {
    if seen.retirable == Some(old) {
        let why = format!("a majority of its keepers has known lease set {newer} for the longest lease time");
        return Decision { step: Step::Propose(Command::RetireLeaseSet { set: old }), why };
    }
    let keepers = state.lease_sets.get(&old).cloned().unwrap_or_default();
    let why = format!("lease set {old} may be retired once a majority of its keepers knows {newer}");
    Decision { step: Step::Confirm { old, newer, keepers }, why }
}

/// Rule 14: proposes a lease set of the remaining Raft voters, once it could grant leases.
fn next_set(state: &State, seen: &Observations) -> Option<Decision> {
    let members = &staying(state);
    if seen.raft_changing || members.is_empty() {
        return None;
    }
    match may_add(state, members, &seen.ready, &seen.reach) {
        Ok(()) => {
            let why = "lease voters follow the Raft voters; the new voters are ready, and every node reaches a ready \
                 majority";
            let after = state.lease_sets.last_key_value().map(|(id, _)| *id);
            let command = Command::AddLeaseSet { members: members.clone(), after };
            Some(Decision { step: Step::Propose(command), why: why.to_owned() })
        }
        Err(_) => {
            // Ask the members too: in a new cluster no host has a session, so no other node would report them as ready.
            let hosts = state.sessions.values().map(|s| s.node).chain(members.iter().copied()).collect();
            let why = "the new lease voters must be ready and reachable first".to_owned();
            Some(Decision { step: Step::AskReach { members: members.clone(), hosts }, why })
        }
    }
}

/// Promotes one caught-up learner, provided that the lease sets are current and all voters are up. With a voter down, a
/// promotion would only raise the required majority, and no lease set could follow.
fn grow(state: &State, seen: &Observations) -> Option<Decision> {
    if seen.raft_changing || !staying(state).is_subset(&state.present(&seen.presumed_down())) {
        return None;
    }
    let joined = |node: &&NodeId| {
        state.nodes.contains_key(node) && !state.raft_voters.contains(node) && !state.leaving.contains(node)
    };
    let node =
        *seen.caught_up.iter().filter(joined).find(|node| !state.two_node.on || stays_up(state, seen, **node))?;
    let why = format!("{} has joined and its log has caught up", state.name_of(node));
    Some(Decision { step: Step::Promote(node), why })
}

fn add_learners(state: &State, seen: &Observations) -> Option<Decision> {
    if seen.raft_changing {
        return None;
    }
    let unknown =
        |id: &NodeId| !state.raft_voters.contains(id) && !seen.learners.contains(id) && !state.leaving.contains(id);
    let (node, member) = state.nodes.iter().find(|(id, _)| unknown(id))?;
    let why = format!("{} has joined", member.name);
    Some(Decision { step: Step::AddLearner { node: *node, address: member.address }, why })
}
