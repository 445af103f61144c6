//! The capacity that switchovers in progress still need: a place to return to, and places for the dependents that restart.

use super::{current_node, is_in_service};
use crate::engine::model::state::PackageEntry;
use crate::engine::scheduling::dependencies::{bases, colocated_bases};
use crate::engine::scheduling::occupancy::{Occupancy, fits_anywhere};
use crate::engine::scheduling::retry::is_over;
use crate::engine::{NodeId, State, WallMillis};
use crate::package::Millis;

/// The longest time for which a package keeps its capacity on the node that it has left.
const RESERVATION_MAX: Millis = Millis(10 * 60_000);

/// Whether starting the package on `node` would take the place to which another one returns if its switchover fails.
pub(in crate::engine) fn is_reserved<'s>(
    state: &'s State,
    entry: &PackageEntry,
    node: NodeId,
    occupancy: &Occupancy<'s>,
    now: WallMillis,
) -> bool {
    if fits_anywhere(state, entry) {
        return false;
    }
    let returning: Vec<&PackageEntry> =
        state.packages.values().filter(|other| may_have_to_return(state, other, node, occupancy, now)).collect();
    if returning.is_empty() {
        return false;
    }
    let capacities = state.capacities.get(&node);
    let mut load = occupancy.on(node).clone();
    for other in returning {
        // A companion returns together with the packages that it must run with.
        for member in colocated_bases(state, other).into_iter().chain([other]) {
            if load.has_capacity_for(member, capacities).is_ok() {
                load.put(member);
            }
        }
    }
    load.has_capacity_for(entry, capacities).is_err()
}

/// Whether the package is moving off `node`, or has recently stopped there for a switchover that has not succeeded yet.
fn may_have_to_return(
    state: &State,
    entry: &PackageEntry,
    node: NodeId,
    occupancy: &Occupancy<'_>,
    now: WallMillis,
) -> bool {
    let is_moving_away = entry.owner.as_ref().is_some_and(|owner| owner.node == node && owner.gives_way.is_none())
        && occupancy.seat(entry.name()).is_some_and(|seat| seat != node);
    (is_moving_away || has_recently_left(state, entry, node, now)) && is_in_service(state, entry)
}

fn has_recently_left(state: &State, entry: &PackageEntry, node: NodeId, now: WallMillis) -> bool {
    state.origin(entry).is_some_and(|(left, origin)| left == node && !is_over(RESERVATION_MAX, origin.since, now))
}

/// The occupancy with capacity reserved for the dependents of switchovers in progress.
pub(in crate::engine) fn with_restarting<'s>(state: &'s State, occupancy: &Occupancy<'s>) -> Occupancy<'s> {
    // A package that has a place keeps it, unless it follows another one.
    let may_move = |entry: &&PackageEntry| {
        !entry.definition.constraints.with.is_empty() || (has_bases(entry) && occupancy.seat(entry.name()).is_none())
    };
    let mut dependents: Vec<&PackageEntry> =
        state.packages.values().filter(may_move).filter(|entry| is_in_service(state, entry)).collect();
    // Bases come first, so that a companion finds the node of its base.
    dependents.sort_by_cached_key(|entry| bases(state, entry).len());
    let mut occupancy = occupancy.clone();
    for entry in dependents {
        let node = match entry.definition.constraints.with.first() {
            Some(base) => occupancy.seat(base),
            None => occupancy.seat(entry.name()).or_else(|| current_node(state, entry)),
        };
        if let Some(node) = node
            && occupancy.seat(entry.name()) != Some(node)
        {
            occupancy.put(entry, node);
        }
    }
    occupancy
}

fn has_bases(entry: &PackageEntry) -> bool {
    entry.definition.constraints.bases().next().is_some()
}
