//! Chooses a package's node: filters rule nodes out, each with a reason, and the remaining ones are ranked.
//!
//! - `filters`: what rules a node out. `obstacle`: the reasons. `barred`: those that only observations show.
//! - `ranking`: the order of the remaining nodes. `failure_order`: the part that recent failures play in it.
//! - `reachability`: whether a node could serve clients. `readiness` and `hook_failures`: whether it could take over.
//! - `move_target`: the target of a move that an operator has requested.

mod barred;
pub(crate) mod failure_order;
mod filters;
pub(crate) mod hook_failures;
pub(crate) mod move_target;
mod obstacle;
mod ranking;
mod reachability;
pub(crate) mod readiness;
pub(crate) mod requirements;

use itertools::Itertools;

pub use self::barred::ExcludedNodes;
pub(crate) use self::filters::accepts;
pub use self::filters::{eligible, stays};
pub use self::obstacle::Obstacle;
pub(crate) use self::reachability::no_ping;
pub(crate) use self::reachability::{cannot_serve, no_link};
use crate::engine::model::state::{Eligibility, PackageEntry, State};
use crate::engine::scheduling::occupancy::Occupancy;
use crate::engine::{NodeId, SessionId};
use crate::package::NodeName;

/// A node that may take a package.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Candidate {
    pub node: NodeId,
    pub name: NodeName,
    /// The node's live session.
    pub session: SessionId,
    /// Why clients could not be served there, such as `its eth1 has no link`.
    pub cannot_serve: Option<String>,
    /// The every-node resources are starting there for the first time.
    pub is_coming: bool,
    /// The number of colocated dependents that could not run there.
    pub stranded: usize,
}

/// A listed node that is ruled out.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Ruled {
    pub name: NodeName,
    pub obstacle: Obstacle,
}

/// The outcome of the filters over a package's list, in its order of preference.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Placement {
    /// The eligible nodes, best first. Those that cannot serve clients come last.
    pub candidates: Vec<Candidate>,
    /// The other listed nodes, each with the reason.
    pub ruled_out: Vec<Ruled>,
}

/// Passes every node of the package's list through the filters.
pub fn place(state: &State, entry: &PackageEntry, barred: &ExcludedNodes) -> Placement {
    place_among(state, entry, barred, &Occupancy::of(state))
}

/// Like [`place`], but with an occupancy that includes decisions not yet in the state.
pub(crate) fn place_among<'s>(
    state: &'s State,
    entry: &'s PackageEntry,
    barred: &ExcludedNodes,
    occupancy: &Occupancy<'s>,
) -> Placement {
    let mut placement = filter(state, entry, barred, occupancy);
    ranking::sort(state, entry, barred, occupancy, &mut placement.candidates);
    placement
}

/// Which nodes the replicated state permits, without the cost of ranking them. The candidates' order and `stranded` mean nothing.
pub(crate) fn unranked(state: &State, entry: &PackageEntry) -> Placement {
    filter(state, entry, &ExcludedNodes::default(), &Occupancy::against(state, entry))
}

fn filter<'s>(
    state: &'s State,
    entry: &'s PackageEntry,
    barred: &ExcludedNodes,
    occupancy: &Occupancy<'s>,
) -> Placement {
    let mut placement = Placement::default();
    for name in &entry.definition.nodes {
        match filters::candidate(state, entry, barred, occupancy, name) {
            Ok(candidate) => placement.candidates.push(candidate),
            Err(obstacle) => placement.ruled_out.push(Ruled { name: name.clone(), obstacle }),
        }
    }
    placement
}

impl Placement {
    /// A node that is preferred to every candidate, and is ruled out only because it has just come up.
    pub(crate) fn awaited(&self, order: &[NodeName]) -> Option<&NodeName> {
        let best = self.candidates.first().and_then(|candidate| position(order, &candidate.name));
        let arriving = self.ruled_out.iter().filter(|ruled| ruled.obstacle == Obstacle::Arriving);
        arriving.map(|ruled| &ruled.name).find(|name| best.is_none() || position(order, name) < best)
    }

    /// Rules out the candidates that cannot serve clients, because a working package gains nothing by moving there.
    #[must_use]
    pub(crate) fn answered_only(self) -> Self {
        let mut candidates = Vec::new();
        let mut ruled_out = self.ruled_out;
        for candidate in self.candidates {
            let Some(fault) = &candidate.cannot_serve else {
                candidates.push(candidate);
                continue;
            };
            let why = if candidate.is_coming {
                "is still starting the every-node resources".to_owned()
            } else {
                format!("cannot serve clients: {fault}")
            };
            ruled_out.push(Ruled { name: candidate.name, obstacle: Obstacle::Unfit { why } });
        }
        Self { candidates, ruled_out }
    }

    /// The message for a package without an eligible node. It mentions that failed nodes are retried.
    pub fn nobody(&self, entry: &PackageEntry) -> String {
        let mut message = format!("no eligible node: {}", self.reasons());
        if entry.eligibility.values().any(|eligibility| matches!(eligibility, Eligibility::Failed { .. })) {
            message.push_str("; retrying automatically");
        }
        // Enabling one node may not help a companion, which needs the node of its base.
        if self.disabled(None).is_some() {
            message.push_str(&format!("; `pkgctl run {}` enables all nodes", entry.definition.name));
        }
        message
    }

    /// The first node that only `pkgctl run` enables, among those that match `to`.
    pub(crate) fn disabled(&self, to: Option<&NodeName>) -> Option<&NodeName> {
        let mut matching = self.ruled_out.iter().filter(|ruled| to.is_none_or(|to| *to == ruled.name));
        let disabled = matching.find(|ruled| matches!(ruled.obstacle, Obstacle::NotRun | Obstacle::Stopped { .. }))?;
        Some(&disabled.name)
    }

    /// Lists why nodes are ruled out: `n1 failed (…), n2 is unresponsive`.
    pub(crate) fn reasons(&self) -> String {
        if self.ruled_out.is_empty() {
            return "all listed nodes are eligible".to_owned();
        }
        self.ruled_out.iter().map(|ruled| format!("{} {}", ruled.name, ruled.obstacle)).join(", ")
    }
}

fn position(order: &[NodeName], name: &NodeName) -> Option<usize> {
    order.iter().position(|other| other == name)
}
