//! Decides whether a node is a usable standby, with the filters that a failover applies.

use std::collections::BTreeMap;

use crate::engine::State;
use crate::engine::model::state::PackageEntry;
use crate::engine::scheduling::dependencies::colocated_bases;
use crate::engine::scheduling::occupancy::Occupancy;
use crate::engine::scheduling::placement::readiness::verdict;
use crate::engine::scheduling::placement::{ExcludedNodes, Obstacle, place_among};
use crate::package::NodeName;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Standby {
    Usable,
    /// A failover would try the node last, for this reason.
    Unready(String),
    /// The reason is a phrase that follows the node's name.
    RuledOut(String),
}

/// The verdict on each of the package's nodes other than its owner.
pub(crate) fn standbys<'s>(
    state: &'s State,
    entry: &'s PackageEntry,
    barred: &ExcludedNodes,
    occupancy: &Occupancy<'s>,
) -> BTreeMap<NodeName, Standby> {
    let mut all = BTreeMap::new();
    for name in &entry.definition.nodes {
        let node = state.node_named(name);
        if entry.owner.as_ref().is_none_or(|owner| Some(owner.node) != node) {
            let problem = node.and_then(|node| verdict(state, entry, node).last_resort());
            all.insert(name.clone(), problem.map_or(Standby::Usable, Standby::Unready));
        }
    }
    // A colocated package follows its bases, so it can use exactly those of its nodes that they can.
    for member in colocated_bases(state, entry).into_iter().chain([entry]) {
        let name = &member.definition.name;
        let is_base = *name != entry.definition.name;
        let ruled_out = place_among(state, member, barred, occupancy).ruled_out;
        for (node, standby) in &mut all {
            let obstacle = match ruled_out.iter().find(|ruled| ruled.name == *node) {
                Some(ruled) if matches!(ruled.obstacle, Obstacle::Parted { .. }) => continue,
                Some(ruled) => ruled.obstacle.to_string(),
                None if member.definition.nodes.contains(node) => continue,
                None => Obstacle::NotListed.to_string(),
            };
            let why = if is_base {
                format!("cannot run '{name}', which must be on the same node: it {obstacle}")
            } else {
                obstacle
            };
            *standby = Standby::RuledOut(why);
        }
    }
    all
}
