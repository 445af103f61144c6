//! Adds and retires lease sets (rules 14 and 15). Only conditions on the replicated state are checked here; the
//! proposer is responsible for the waits of rules 14 and 17.

use std::collections::BTreeSet;

use itertools::Itertools;

use super::step::{NewEvent, Step};
use crate::engine::apply::wording;
use crate::engine::lease::Fact;
use crate::engine::model::command::LEASE_SET_MAX;
use crate::engine::reporting::event::EventKind;
use crate::engine::{NodeId, Rejected, Reply, SetId};

/// Adds a lease set. Each member must be a Raft voter that has committed a `VoterUp` (rule 14), and at most one other
/// set may be unretired (rule 15).
pub(super) fn add(step: &mut Step, members: &BTreeSet<NodeId>, after: Option<SetId>) -> Result<Reply, Rejected> {
    let newest = step.state.lease_sets.last_key_value().map(|(id, of)| (*id, of.clone()));
    if let Some((id, of)) = &newest
        && of == members
    {
        return Ok(Reply::Set(*id));
    }
    let newest = newest.map(|(id, _)| id);
    if newest != after {
        return Err(Rejected::SetMoved { newest, given: after });
    }
    if step.state.lease_sets.len() >= 2 {
        return Err(Rejected::TooManySets);
    }
    check_members(step, members)?;
    let set = SetId::from(step.index);
    step.state.lease_sets.insert(set, members.clone());
    step.fact(Fact::SetAdded { set, members: members.clone() });
    let why = wording::lease_voters_added(step.state.level, names(step, members));
    step.record(NewEvent::new(EventKind::LeaseSet, why));
    Ok(Reply::Set(set))
}

fn check_members(step: &Step, members: &BTreeSet<NodeId>) -> Result<(), Rejected> {
    if members.is_empty() || members.len() > LEASE_SET_MAX {
        let why = format!("there must be 1 to {LEASE_SET_MAX} lease voters, not {}", members.len());
        return Err(Rejected::Invalid(why));
    }
    for member in members {
        let name = step.member(*member)?;
        if !step.state.raft_voters.contains(member) {
            return Err(Rejected::Invalid(format!("{name} cannot grant leases: it is not a Raft voter yet")));
        }
        if !step.state.voter_lives.contains_key(member) {
            return Err(Rejected::Invalid(format!(
                "{name} cannot grant leases yet: its keeper has not run since the node became a voter"
            )));
        }
    }
    Ok(())
}

/// Retires a lease set other than the newest.
pub(super) fn retire(step: &mut Step, set: SetId) -> Result<Reply, Rejected> {
    let newest = step.state.lease_sets.last_key_value().map(|(id, _)| *id);
    if newest.is_none_or(|newest| set >= newest) {
        return Err(Rejected::SetMoved { newest, given: Some(set) });
    }
    let Some(members) = step.state.lease_sets.remove(&set) else { return Ok(Reply::Already) };
    step.fact(Fact::SetRetired { set });
    let why = wording::lease_voters_retired(step.state.level, names(step, &members));
    step.record(NewEvent::new(EventKind::LeaseSet, why));
    super::two_node::end_if_obsolete(step);
    Ok(Reply::Done)
}

fn names(step: &Step, members: &BTreeSet<NodeId>) -> String {
    members.iter().map(|id| step.state.name_of(*id)).join(", ")
}
