//! Tells a fault of one node's network, which a move repairs, from a fault that all nodes share.

use crate::engine::model::state::{PackageEntry, State};
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::dependencies::companions;
use crate::engine::scheduling::placement::{no_link, no_ping};
use crate::engine::scheduling::planner::Draft;
use crate::engine::scheduling::retry::is_over;
use crate::engine::{NodeId, WallMillis};
use crate::package::{Millis, NodeName};

/// Longer than a node takes to change its verdict on a `ping` address.
const PINGS_SETTLE: Millis = Millis::from_secs(4);

/// Moves off unreachable nodes are suspended only if at least this many happened within [`MOVE_STORM_WINDOW`].
const MOVE_STORM_MIN: usize = 4;
const MOVE_STORM_WINDOW: Millis = Millis(60_000);

/// Whether more than half of all packages have recently left a node because of its network. On a flapping network, further
/// moves only prolong the outage.
pub(super) fn is_move_storm(draft: &Draft<'_>) -> bool {
    let now = draft.seen.wall;
    let moved = draft.wanted.iter().filter(|(_, entry)| has_just_left_network_fault(draft.state, entry, now)).count();
    moved >= MOVE_STORM_MIN && moved * 2 > draft.wanted.len()
}

fn has_just_left_network_fault(state: &State, entry: &PackageEntry, now: WallMillis) -> bool {
    let Some(owner) = &entry.owner else { return false };
    let Reason::Unreached { owner: previous, .. } = &owner.why else { return false };
    // A node whose network has worked since before the move was left because of an unhealthy every-node resource.
    !is_over(MOVE_STORM_WINDOW, owner.since, now) && !has_had_network_since(state, previous, owner.since)
}

/// Whether the node's network works, and had already settled at `time`.
fn has_had_network_since(state: &State, name: &NodeName, time: WallMillis) -> bool {
    let Some(node) = state.node_named(name) else { return false };
    if state.interfaces.contains_key(&node) {
        return false;
    }
    state.well_since.get(&node).is_some_and(|since| since.0 + PINGS_SETTLE.0 <= time.0)
}

/// Whether the node recovered so recently that the reports on `ping` may still change. When a gateway fails or returns, the
/// nodes report that one after the other.
pub(super) fn are_pings_settling(state: &State, node: NodeId, now: WallMillis) -> bool {
    state.well_since.get(&node).is_some_and(|since| !is_over(PINGS_SETTLE, *since, now))
}

/// Whether the links that the package itself needs are up on `node`.
pub(super) fn has_link(state: &State, entry: &PackageEntry, node: NodeId) -> bool {
    no_link(state, entry, node).is_none()
}

/// Whether the pings of the package or a companion get no reply on `node`.
pub(super) fn has_lost_pings(state: &State, entry: &PackageEntry, node: NodeId) -> bool {
    with_companions(state, entry).any(|member| no_ping(state, member, node).is_some())
}

/// Whether the network keeps the package or a companion from serving clients on `node`.
pub(super) fn is_cut_off(state: &State, entry: &PackageEntry, node: NodeId) -> bool {
    with_companions(state, entry).any(|member| !has_link(state, member, node) || no_ping(state, member, node).is_some())
}

fn with_companions<'s>(state: &'s State, entry: &'s PackageEntry) -> impl Iterator<Item = &'s PackageEntry> {
    std::iter::once(entry).chain(companions(state, entry))
}
