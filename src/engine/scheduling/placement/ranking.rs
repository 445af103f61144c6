//! Orders the eligible nodes of a package, best first. It rules none out.
//!
//! [`Rank`] lists the criteria. After recent failures, [`RankAfterFailures`] comes before them. The package's list breaks ties.

use std::cmp::Reverse;

use super::failure_order::RecentFailures;
use super::readiness::{Cause, Verdict, verdict};
use super::{Candidate, ExcludedNodes, stays};
use crate::engine::model::state::{PackageEntry, State};
use crate::engine::replication::Group;
use crate::engine::scheduling::dependencies::companions;
use crate::engine::scheduling::occupancy::{Occupancy, fits_anywhere};
use crate::engine::scheduling::preflight::with_restarting;
use crate::engine::{NodeId, WallMillis};
use crate::package::Preference;

/// The free share of a node that has nothing on it, in thousandths.
const ALL_FREE: u64 = 1000;

/// A candidate's sort key. The fields are compared in this order, and less is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    cannot_serve_clients: bool,
    readiness: Readiness,
    stranded_companions: usize,
    /// In thousandths. It is the same for all nodes unless the package is placed by free capacity.
    free_share: Reverse<u64>,
    /// It is the same for all nodes if the package is placed by its list.
    other_packages: usize,
}

/// The sort key that gives each node a turn after failures. The fields are compared in this order, and less is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct RankAfterFailures {
    cannot_serve_clients: bool,
    precedence: Precedence,
    /// Untried nodes come first, and then the oldest failure.
    last_failure: Option<WallMillis>,
}

/// How promising a start on a node is, best first. It only orders the candidates, so a failover tries all of them.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Readiness {
    /// The package ran here until a switchover or, with replicated data, a halt or a lost lease. Another node is untested, and may be
    /// the origin of another package.
    Origin,
    /// A node that has not probed a new definition yet also ranks here, so that timing does not change the order.
    Ready,
    /// A probe was inconclusive.
    Unverified,
    /// The package may return to this drained node.
    DrainedOrigin,
    /// Another package could not run as a result.
    HarmsOthers,
    /// The node reports an unmet requirement, or has failed during this switchover.
    Unready,
}

/// The criteria that outweigh a recent failure, best first. A probe's result is not among them, because only a start can refute it.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Precedence {
    Origin,
    Ordinary,
    /// The node is drained, or this many companions could not run there.
    Constrained(usize),
    /// The node's replica is not ready, or the switchover has already failed there.
    LastResort,
}

/// Sorts candidates that are in the order of the package's list.
pub(super) fn sort<'s>(
    state: &'s State,
    entry: &'s PackageEntry,
    barred: &ExcludedNodes,
    occupancy: &Occupancy<'s>,
    candidates: &mut [Candidate],
) {
    let origin = origin(state, entry);
    let ranking = Ranking {
        state,
        entry,
        occupancy,
        origin,
        restarting: origin.is_some().then(|| {
            if fits_anywhere(state, entry) { Occupancy::default() } else { with_restarting(state, occupancy) }
        }),
        is_failover: entry.owner.as_ref().is_none_or(|owner| barred.get(owner.session).is_some()),
    };
    candidates.sort_by_cached_key(|to| ranking.rank(to));
    if let Some(failures) = barred.now().and_then(|now| RecentFailures::at(entry, now)) {
        // The sort is stable, so the order above still applies among the untried nodes.
        candidates.sort_by_cached_key(|to| ranking.rank_after_failures(to, failures));
    }
}

/// Where the package ran until a switchover or, with replicated data, until a halt or a lost lease.
fn origin(state: &State, entry: &PackageEntry) -> Option<NodeId> {
    if let Some(node) = state.expected_origin(entry) {
        return Some(node);
    }
    let group = Group::of(state, entry)?;
    group.first_after_halt().or_else(|| group.first_after_lease_loss())
}

/// What the ranks of all candidates of one package depend on.
struct Ranking<'a, 's> {
    state: &'s State,
    entry: &'s PackageEntry,
    occupancy: &'a Occupancy<'s>,
    origin: Option<NodeId>,
    /// The occupancy once the dependents of switchovers have restarted. It is computed only for a package with an origin.
    restarting: Option<Occupancy<'s>>,
    /// The package has no owner, or its owner is barred.
    is_failover: bool,
}

impl Ranking<'_, '_> {
    fn rank(&self, to: &Candidate) -> Rank {
        let definition = &self.entry.definition;
        let load = self.occupancy.on(to.node);
        let free_share = match definition.constraints.placement {
            Preference::Listed | Preference::Fewest => ALL_FREE,
            Preference::Free => load.room(self.entry, self.state.capacities.get(&to.node)).min(ALL_FREE),
        };
        let other_packages = match definition.constraints.placement {
            Preference::Listed => 0,
            Preference::Fewest | Preference::Free => load.count(&definition.name),
        };
        Rank {
            cannot_serve_clients: to.cannot_serve.is_some(),
            readiness: self.readiness(to),
            stranded_companions: to.stranded,
            free_share: Reverse(free_share),
            other_packages,
        }
    }

    fn rank_after_failures(&self, to: &Candidate, failures: RecentFailures<'_>) -> RankAfterFailures {
        RankAfterFailures {
            cannot_serve_clients: to.cannot_serve.is_some(),
            precedence: self.precedence(to),
            last_failure: failures.on(&to.name),
        }
    }

    fn readiness(&self, to: &Candidate) -> Readiness {
        let verdict = verdict(self.state, self.entry, to.node);
        let is_failing = matches!(verdict, Verdict::Failing { cause: Cause::Probe | Cause::Replica, .. });
        if is_failing || self.has_failed_in_switchover(to) {
            return Readiness::Unready;
        }
        let is_drained = stays(self.state, to.node).is_err();
        // A drained origin comes first only once the package has failed.
        if self.origin == Some(to.node) && (!is_drained || self.entry.failing_since.is_some()) {
            return Readiness::Origin;
        }
        if is_drained {
            return Readiness::DrainedOrigin;
        }
        if self.strands_others(to) || self.has_unready_companion(to) {
            return Readiness::HarmsOthers;
        }
        // Some probes are conclusive only on the owner, which must not keep the package from moving.
        if self.is_failover && matches!(verdict, Verdict::Unknown { cause: Cause::Probe, .. }) {
            return Readiness::Unverified;
        }
        Readiness::Ready
    }

    fn precedence(&self, to: &Candidate) -> Precedence {
        match self.readiness(to) {
            Readiness::Origin => Precedence::Origin,
            Readiness::Unready if self.is_replica_unready(to) || self.has_failed_in_switchover(to) => {
                Precedence::LastResort
            }
            Readiness::Ready | Readiness::Unverified | Readiness::Unready if to.stranded == 0 => Precedence::Ordinary,
            Readiness::Ready | Readiness::Unverified | Readiness::Unready => Precedence::Constrained(to.stranded),
            Readiness::DrainedOrigin | Readiness::HarmsOthers => Precedence::Constrained(to.stranded),
        }
    }

    /// Whether a switchover to this node would leave a companion, or another restarting package, without its place.
    fn strands_others(&self, to: &Candidate) -> bool {
        let Some(restarting) = &self.restarting else { return false };
        to.stranded > 0
            || restarting.on(to.node).has_capacity_for(self.entry, self.state.capacities.get(&to.node)).is_err()
    }

    fn has_unready_companion(&self, to: &Candidate) -> bool {
        let companions = companions(self.state, self.entry);
        companions.iter().any(|companion| self.state.unready(companion.name(), to.node).is_some())
    }

    fn is_replica_unready(&self, to: &Candidate) -> bool {
        matches!(verdict(self.state, self.entry, to.node), Verdict::Failing { cause: Cause::Replica, .. })
    }

    fn has_failed_in_switchover(&self, to: &Candidate) -> bool {
        self.state.origin(self.entry).is_some_and(|(_, origin)| origin.has_failed_on(self.entry, &to.name))
    }
}
