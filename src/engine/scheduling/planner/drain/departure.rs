//! Why a package has to leave its owner.

use std::collections::BTreeMap;

use crate::engine::NodeId;
use crate::engine::lifecycle::everywhere::{LocalHealth, awaits_update, condition, is_in_transition};
use crate::engine::model::state::{Eligibility, PackageEntry, State};
use crate::engine::reporting::marker::Marker;
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::dependencies::companions;
use crate::engine::scheduling::occupancy::Load;
use crate::engine::scheduling::placement::{Obstacle, cannot_serve, no_link, no_ping, stays};
use crate::engine::scheduling::planner::Draft;
use crate::package::{NodeName, PackageName};

/// Why a package has to leave its owner. If several apply, the first one counts.
pub(super) enum Departure {
    /// The owner has to be emptied: it is drained, being removed, shutting down, or a witness.
    Drained(Obstacle),
    /// The owner cannot serve the clients of the package or of a companion.
    Unreachable(String),
    /// The package no longer fits alongside more important ones.
    Crowded(Obstacle),
}

impl Departure {
    /// The reason that is stored with the move.
    pub(super) fn into_reason(self, owner: NodeName, next: NodeName) -> Reason {
        match self {
            Departure::Drained(obstacle) | Departure::Crowded(obstacle) => Reason::Leaves { owner, obstacle, next },
            Departure::Unreachable(why) => Reason::Unreached { owner, why, next },
        }
    }
}

/// Why the package has to leave `owner`, if it does. `crowded` is its entry in [`crowded_packages`].
pub(super) fn reason_to_leave(
    state: &State,
    entry: &PackageEntry,
    owner: NodeId,
    crowded: Option<&Obstacle>,
) -> Option<Departure> {
    if let Err(obstacle) = stays(state, owner) {
        return Some(Departure::Drained(obstacle));
    }
    if let Some(why) = package_unreachable(state, entry, owner) {
        return Some(Departure::Unreachable(why));
    }
    for companion in companions(state, entry) {
        if let Some(why) = companion_unreachable(state, companion, owner) {
            return Some(Departure::Unreachable(why));
        }
    }
    crowded.cloned().map(Departure::Crowded)
}

/// The packages that no longer fit alongside more important ones after a change of definition or capacity, each with
/// the violated constraint.
pub(super) fn crowded_packages<'s>(draft: &Draft<'s>) -> BTreeMap<&'s PackageName, Obstacle> {
    let mut loads: BTreeMap<NodeId, Load<'s>> = BTreeMap::new();
    let mut crowded = BTreeMap::new();
    for &(name, entry) in &draft.wanted {
        let Some(owner) = &entry.owner else { continue };
        if owner.moving_to.is_some() || owner.gives_way.is_some() {
            continue;
        }
        let load = loads.entry(owner.node).or_default();
        match load.has_capacity_for(entry, draft.state.capacities.get(&owner.node)) {
            Ok(()) => load.put(entry),
            Err(obstacle) => {
                crowded.insert(name, obstacle);
            }
        }
    }
    crowded
}

/// Why the package has to leave for the sake of its own clients.
fn package_unreachable(state: &State, entry: &PackageEntry, owner: NodeId) -> Option<String> {
    // An update moves a package away before it restarts every-node resources, but not when it only adds them.
    let is_adding_resources =
        condition(entry, owner) == Some(LocalHealth::Starting) && state.rollout_progress(entry.name()).is_some();
    if is_adding_resources {
        return network_fault(state, entry, owner);
    }
    any_fault(state, entry, owner)
}

/// Why a package has to leave for the sake of a companion's clients.
fn companion_unreachable(state: &State, companion: &PackageEntry, owner: NodeId) -> Option<String> {
    // `pkgctl stop` of a companion also stops its every-node resources, but says nothing about the base.
    let eligibility = state.nodes.get(&owner).and_then(|node| companion.eligibility.get(&node.name));
    if matches!(eligibility, Some(Eligibility::Withdrawn { .. })) {
        return None;
    }
    // An update of a companion may be its repair. It reaches the owner last, so a healthy standby is no reason to stop the base.
    if is_in_transition(state, companion, owner) || awaits_update(state, companion, owner) {
        return network_fault(state, companion, owner);
    }
    any_fault(state, companion, owner)
}

/// A lost link or unanswered pings. The state of the every-node resources is ignored.
fn network_fault(state: &State, entry: &PackageEntry, node: NodeId) -> Option<String> {
    no_link(state, entry, node).or_else(|| no_ping(state, entry, node))
}

/// Whatever keeps `node` from serving clients. If that is only an update or a restart, the text marks the move as planned.
fn any_fault(state: &State, entry: &PackageEntry, node: NodeId) -> Option<String> {
    let why = cannot_serve(state, entry, node)?;
    let is_restarting = awaits_update(state, entry, node) && is_in_transition(state, entry, node);
    if is_restarting && network_fault(state, entry, node).is_none() {
        return Some(Marker::PlannedRestart.to_string());
    }
    Some(why)
}
