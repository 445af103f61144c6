//! The filters that rule a node out for a package. The first one that fails gives the reason.

use super::{Candidate, ExcludedNodes, Obstacle, cannot_serve};
use crate::engine::NodeId;
use crate::engine::lifecycle::everywhere::{LocalHealth, condition};
use crate::engine::model::state::{Eligibility, PackageEntry, State};
use crate::engine::replication::Group;
use crate::engine::scheduling::dependencies::{parted, stranded};
use crate::engine::scheduling::occupancy::Occupancy;
use crate::package::NodeName;

/// Passes one listed node through all filters.
pub(super) fn candidate<'s>(
    state: &'s State,
    entry: &'s PackageEntry,
    barred: &ExcludedNodes,
    occupancy: &Occupancy<'s>,
    name: &NodeName,
) -> Result<Candidate, Obstacle> {
    eligible(entry, name)?;
    let node = state.node_named(name).ok_or(Obstacle::NoMember)?;
    accepts(state, entry, node)?;
    if let Some(maintenance) = state.maintenance.nodes.get(&node) {
        return Err(Obstacle::Maintained { by: maintenance.word.by.clone() });
    }
    if let Some(from) = parted(state, entry, node) {
        return Err(Obstacle::Parted { from: from.clone() });
    }
    let session = state.session_of(node).ok_or(Obstacle::NoSession)?;
    if let Some(obstacle) = barred.get(session) {
        return Err(obstacle);
    }
    // A running package is not stopped for a start that would be refused.
    let runs_elsewhere = entry.owner.as_ref().is_some_and(|owner| owner.node != node);
    if runs_elsewhere && let Some(why) = duplicate(state, entry) {
        return Err(Obstacle::Unfit { why: format!("could not start it: {why}") });
    }
    occupancy.on(node).has_capacity_for(entry, state.capacities.get(&node))?;
    Ok(Candidate {
        node,
        name: name.clone(),
        session,
        cannot_serve: cannot_serve(state, entry, node),
        is_coming: condition(entry, node) == Some(LocalHealth::Starting),
        stranded: stranded(state, entry, occupancy, node),
    })
}

/// Describes a resource of the package that also runs outside pkgctl's control.
fn duplicate(state: &State, entry: &PackageEntry) -> Option<String> {
    entry.definition.resources.iter().find_map(|resource| state.duplicate(entry.name(), resource))
}

/// Checks the node's stored eligibility for the package.
///
/// # Errors
/// Why the node is not eligible.
pub fn eligible(entry: &PackageEntry, name: &NodeName) -> Result<(), Obstacle> {
    match entry.eligibility.get(name) {
        Some(Eligibility::Eligible) => Ok(()),
        Some(Eligibility::NotRun) => Err(Obstacle::NotRun),
        Some(Eligibility::Withdrawn { by, .. }) => Err(Obstacle::Stopped { by: by.clone() }),
        Some(Eligibility::Failed { reason, .. }) => Err(Obstacle::Failed { reason: reason.clone() }),
        None => Err(Obstacle::NotListed),
    }
}

/// Checks that the node can receive packages: it is not a witness, being removed, drained or shutting down. Its current
/// ownerships remain valid either way.
///
/// # Errors
/// The first of these conditions that applies.
pub fn stays(state: &State, node: NodeId) -> Result<(), Obstacle> {
    if state.nodes.get(&node).is_some_and(|node| node.witness) {
        return Err(Obstacle::Witness);
    }
    if state.leaving.contains(&node) {
        return Err(Obstacle::Leaving);
    }
    if let Some(drain) = state.drained.get(&node) {
        return Err(Obstacle::Drained { by: drain.by.clone() });
    }
    if state.ending.keys().any(|id| state.sessions.get(id).is_some_and(|session| session.node == node)) {
        return Err(Obstacle::Ending);
    }
    Ok(())
}

/// Like [`stays`], except that a package may return to a drained node after a failed switchover, and that a
/// replicated resource requires a current copy. A node that owes a stop of the package cannot start it.
pub(crate) fn accepts(state: &State, entry: &PackageEntry, node: NodeId) -> Result<(), Obstacle> {
    if let Err(obstacle) = stays(state, node)
        && !state.may_return(entry, node)
    {
        return Err(obstacle);
    }
    if let Some(why) = state.unconfirmed_stop(entry.name(), node) {
        return Err(Obstacle::Unfit { why });
    }
    if let Some(why) = state.pending_power_off(node) {
        return Err(Obstacle::Unfit { why });
    }
    if let Some(why) = Group::of(state, entry).and_then(|group| group.obstacle(node)) {
        return Err(Obstacle::Unfit { why });
    }
    Ok(())
}
