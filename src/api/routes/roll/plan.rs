//! The order of a roll, and the switchovers that the planner would make for it.

use super::super::plan::observations;
use super::conditions::{need_of, unreadiness};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::Status;
use crate::api::types::roll::{RollMove, RollPlan, RollTurn};
use crate::engine::scheduling::forecast::pending;
use crate::engine::scheduling::maintenance::Directive;
use crate::engine::scheduling::planner::Observations;
use crate::engine::{NodeId, State};
use crate::package::NodeName;

/// Refuses a roll that would stop at some node as the cluster is now.
pub(super) fn plan<D: Backend>(backend: &D, status: &Status) -> Result<RollPlan, ApiError> {
    let local = backend.local();
    let wall = backend.wall();
    let plan = backend.read(|state| make(state, status, &observations(state, &local, wall)));
    plan.map_err(|why| ApiError::conflict(format!("cannot begin a roll: {why}; nothing was changed")))
}

fn make(state: &State, status: &Status, seen: &Observations) -> Result<RollPlan, String> {
    if state.roll.as_ref().is_some_and(|roll| !roll.is_over()) {
        return Err("another has not ended; see `pkgctl node roll --follow`".to_owned());
    }
    let witnesses = state.nodes.values().filter(|node| node.witness).map(|node| node.name.clone()).collect();
    let members = state.nodes.iter().filter(|(_, node)| !node.witness);
    let mut order: Vec<(NodeId, &NodeName)> = members.map(|(id, node)| (*id, &node.name)).collect();
    // Standbys first, so that a package moves to a node that is done.
    order.sort_by_cached_key(|(id, _)| state.packages.values().filter(|entry| entry.is_owned_by(*id)).count());
    let mut expected = state.clone();
    let mut nodes = Vec::new();
    for (id, name) in order {
        if let Some(why) = unreadiness(state, status, name).or_else(|| need_of(state, status, name)) {
            return Err(why);
        }
        if let Some(entry) = after_drain(state, seen, id).packages.values().find(|entry| entry.is_owned_by(id)) {
            let package = entry.name();
            return Err(match state.maintenance.of(package) {
                Some(_) => format!("package '{package}' cannot leave {name}, because it is in maintenance"),
                None => {
                    format!("package '{package}' cannot leave {name}; see `pkgctl plan --drain {name}`, or halt it")
                }
            });
        }
        let after = after_drain(&expected, seen, id);
        let moves = expected.packages.values().filter(|entry| entry.is_owned_by(id)).filter_map(|entry| {
            let owner = after.packages.get(entry.name())?.owner.as_ref().filter(|owner| owner.node != id)?;
            Some(RollMove { package: entry.name().clone(), to: after.nodes.get(&owner.node)?.name.clone() })
        });
        nodes.push(RollTurn { node: name.clone(), switchovers: moves.collect() });
        expected = after;
    }
    Ok(RollPlan { nodes, witnesses })
}

/// The state once the node has been emptied, with the drains as before.
fn after_drain(state: &State, seen: &Observations, node: NodeId) -> State {
    let mut drained = state.clone();
    drained.drained.insert(node, Directive::new(String::new(), seen.wall, None));
    let mut after = pending(&drained, seen);
    after.drained.clone_from(&state.drained);
    after
}
