//! Predicts where the dependents of a package would start again after it has stopped, and whether they could run there.

use super::{Preflight, check_copy, check_reachable, current_node, is_in_service};
use crate::engine::NodeId;
use crate::engine::model::state::PackageEntry;
use crate::engine::scheduling::dependencies::{bases, dependents};
use crate::engine::scheduling::occupancy::Occupancy;
use crate::engine::scheduling::placement::{Obstacle, eligible, place_among, stays};

impl<'s> Preflight<'_, 's> {
    /// Whether every dependent that stops with the package can start again once the package runs on `node`.
    pub(super) fn check_dependents(
        &self,
        entry: &'s PackageEntry,
        node: NodeId,
        mut occupancy: Occupancy<'s>,
        failed: Option<&PackageEntry>,
    ) -> Result<(), Obstacle> {
        let state = self.state;
        let failed = failed.map(|failed| &failed.definition.name);
        let mut affected = dependents(state, entry);
        affected.retain(|dependent| is_in_service(state, dependent) || failed == Some(dependent.name()));
        // A package has more bases than any of its bases, so this is the order in which they start.
        affected.sort_by_cached_key(|dependent| bases(state, dependent).len());
        occupancy.put(entry, node);
        // Each keeps its place until its turn: one that is displaced would have no node to return to if its start fails.
        for dependent in affected {
            let next = self.next_node(dependent, &occupancy).map_err(|why| Obstacle::Unfit {
                why: format!("would leave the dependent package '{}' down: {why}", dependent.definition.name),
            })?;
            occupancy.put(dependent, next);
        }
        Ok(())
    }

    /// Where the planner would restart a dependent package, or why it would not run.
    fn next_node(&self, entry: &'s PackageEntry, occupancy: &Occupancy<'s>) -> Result<NodeId, String> {
        let state = self.state;
        // A companion has no choice.
        if !entry.definition.constraints.with.is_empty() {
            let node = node_of_bases(entry, occupancy)
                .ok_or("the packages that it must run with would be on different nodes")?;
            return self.try_node(entry, node, occupancy);
        }
        let current = current_node(state, entry);
        // It restarts where it is, unless that node is drained.
        if let Some(node) = current
            && stays(state, node).is_ok()
            && self.can_run(entry, node, occupancy).is_ok()
        {
            return Ok(node);
        }
        let placement = place_among(state, entry, self.barred, occupancy);
        let best = match placement.candidates.first() {
            Some(to) => self.try_node(entry, to.node, occupancy),
            None => Err(placement.reasons()),
        };
        // It returns to a drained node if no other is ready.
        if best.is_err()
            && let Some(node) = current
            && stays(state, node).is_err()
            && self.can_run(entry, node, occupancy).is_ok()
        {
            return Ok(node);
        }
        best
    }

    /// Returns `node` if the dependent can run there, and otherwise the reason with the node's name.
    fn try_node(&self, entry: &PackageEntry, node: NodeId, occupancy: &Occupancy<'s>) -> Result<NodeId, String> {
        match self.can_run(entry, node, occupancy) {
            Ok(()) => Ok(node),
            Err(obstacle) => Err(format!("{} {obstacle}", self.state.name_of(node))),
        }
    }

    /// Whether the dependent could start on `node` and serve its clients there.
    fn can_run(&self, entry: &PackageEntry, node: NodeId, occupancy: &Occupancy<'s>) -> Result<(), Obstacle> {
        let state = self.state;
        let member = state.nodes.get(&node).ok_or(Obstacle::NoMember)?;
        eligible(entry, &member.name)?;
        let is_current = current_node(state, entry) == Some(node);
        // A package may start on a drained node that is its origin, or will be once it has stopped.
        let becomes_origin = is_current && !state.is_being_removed_or_stopping(node);
        if !becomes_origin && !state.may_return(entry, node) {
            stays(state, node)?;
        }
        occupancy.on(node).has_capacity_for(entry, state.capacities.get(&node))?;
        self.can_start(entry, node)?;
        if !is_current {
            check_copy(state, entry, node)?;
        }
        check_reachable(state, entry, node)
    }
}

/// The node of the packages that `entry` must run with, if they all have the same one.
fn node_of_bases(entry: &PackageEntry, occupancy: &Occupancy<'_>) -> Option<NodeId> {
    let (first, others) = entry.definition.constraints.with.split_first()?;
    let node = occupancy.seat(first)?;
    others.iter().all(|base| occupancy.seat(base) == Some(node)).then_some(node)
}
