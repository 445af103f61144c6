//! Computes the leader's decisions from the state and its observations. It is pure, so operators can preview decisions.
//!
//! A decision is a command, which `apply` rejects if it has become stale, or a step that only the leader can take. The
//! planner is stateless: the results of its steps come back as observations.
//!
//! The steps, in the order in which [`plan`] runs them:
//!
//! - `expiry`: expires unresponsive sessions, and hands over their packages.
//! - `timeouts`: ends failures, shutdown announcements, maintenance and drains when their time is over.
//! - `drain`: moves packages off nodes that are drained, crowded, or cannot serve clients.
//! - `companions`: moves a package when one that must run with it fails on its node.
//! - `assignment`: gives unowned packages an owner.
//! - `constraints`: failback. It also has preemption, which `drain` and `assignment` use.
//! - `fencing`: fences the nodes that packages wait for.
//! - `membership`: joined nodes become voters, lease sets follow voters (rules 14, 15, 17).
//! - `keys`: rotates the datagram key. `level`: raises the cluster level.

mod assignment;
mod companions;
mod constraints;
mod decision;
mod drain;
mod expiry;
mod fencing;
mod keys;
mod level;
mod membership;
mod timeouts;

pub(crate) use constraints::displacement;
pub use decision::{ChangeStep, Decision, Note, Plan, Step, Waits};
pub(crate) use level::outdated_members;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use crate::engine::model::level::ProgramVersion;
use crate::engine::model::state::{Desired, Ownership, PackageEntry, State};
use crate::engine::reporting::event::Timeline;
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::dependencies::{bases, priority};
use crate::engine::scheduling::occupancy::Occupancy;
use crate::engine::scheduling::placement::{ExcludedNodes, Placement, place_among, stays};
use crate::engine::scheduling::preflight::Preflight;
use crate::engine::scheduling::retry::is_over;
use crate::engine::{Command, Incarnation, NodeId, SessionId, SetId, WallMillis};
use crate::package::{Millis, PackageName};

/// How long a failure makes a node ineligible at level 1, where failures are not counted.
pub(in crate::engine) const FAILURE_LASTS: Millis = Millis(10 * 60 * 1000);
/// How long the preferred node or the owner is awaited after every-node resources became healthy on another node.
const HEALTH_GRACE: Millis = Millis(1000);

/// The leader's local observations, which are not in the replicated state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observations {
    /// The leader's wall clock. It is used only for backoff and similar delays, on which safety does not depend.
    pub wall: WallMillis,
    /// Sessions from which this node has received no recent renewal.
    pub silent: BTreeSet<SessionId>,
    /// Sessions that are too new for a failure to have been detected.
    pub arriving: BTreeSet<SessionId>,
    /// The newest session that these observations cover; `None` if they cover all.
    pub newest: Option<SessionId>,
    /// This node's own session, if it has no lease.
    pub unleased: BTreeSet<SessionId>,
    /// A keeper has just reported on its interfaces, and others may be about to report the same change.
    pub links_settle: bool,
    /// Nodes whose agents have responded recently, regardless of their keepers.
    pub answering: BTreeSet<NodeId>,
    /// This node is in no lease set, so it receives no renewals and every session appears in `silent`. It still asks
    /// the voters to expire each one, but rules a node out only once they agree.
    pub deaf: bool,
    /// Expiries that enough voters agreed to.
    pub agreed: BTreeMap<SessionId, Agreement>,
    /// Raft's learners.
    pub learners: BTreeSet<NodeId>,
    /// Learners whose log is close behind the leader's.
    pub caught_up: BTreeSet<NodeId>,
    /// A Raft membership change is in progress.
    pub raft_changing: bool,
    /// That change is abandoned: this leader did not begin it, or its attempt has ended.
    pub raft_half_changed: bool,
    /// Keepers that reported being ready (rule 9).
    pub ready: BTreeSet<NodeId>,
    /// Which keepers each node's keeper has reached.
    pub reach: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// The version that each member's agent last reported.
    pub programs: BTreeMap<NodeId, ProgramVersion>,
    /// This node, which runs fence agents itself where it can.
    pub me: Option<NodeId>,
    /// Nodes that this leader is fencing now.
    pub fencing: BTreeSet<NodeId>,
    /// The old lease set whose retirement has been confirmed and waited for (rule 17).
    pub retirable: Option<SetId>,
}

/// Enough voters agreed that a session may expire.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Agreement {
    /// The voters, each with its incarnation.
    pub agreed: Vec<(NodeId, Incarnation)>,
    /// The failover timings so far.
    pub timeline: Timeline,
}

impl Observations {
    /// The sessions whose nodes are presumed down.
    fn presumed_down(&self) -> BTreeSet<SessionId> {
        if self.deaf { self.agreed.keys().copied().collect() } else { self.silent.clone() }
    }

    /// The sessions that must not receive packages.
    fn barred(&self) -> ExcludedNodes {
        ExcludedNodes::new(self.newest, &self.arriving, &self.unleased, &self.presumed_down()).at(self.wall)
    }
}

/// Plans the leader's next actions, in execution order.
pub fn plan(state: &State, seen: &Observations) -> Plan {
    let mut plan = Plan::default();
    if state.cluster.is_some() {
        let mut draft = Draft::of(state, seen);
        expiry::expire_unresponsive(&mut draft, &mut plan);
        timeouts::clear_old_failures(state, seen, &mut plan);
        timeouts::cancel_stale_shutdowns(state, seen, &mut plan);
        timeouts::end_directives(state, seen, &mut plan);
        timeouts::end_stop_waits(state, seen, &mut plan);
        drain::drain(&mut draft, &mut plan);
        companions::rescue(&mut draft, &mut plan);
        assignment::assign_unowned(&mut draft, &mut plan);
        constraints::fail_back(&mut draft, &mut plan);
        fencing::fence(state, seen, &mut plan);
        membership::follow(state, seen, &mut plan);
        keys::rotate(state, &mut plan);
        level::raise(state, seen, &mut plan);
    }
    plan
}

/// Whether the every-node resources on `node` became healthy so recently that other nodes may be about to follow.
fn is_newly_healthy(entry: &PackageEntry, node: NodeId, now: WallMillis) -> bool {
    entry.every_node.get(&node).is_some_and(|report| !is_over(HEALTH_GRACE, report.since, now))
}

/// The working state for planning packages, through which each decision accounts for the earlier ones.
struct Draft<'s> {
    state: &'s State,
    seen: &'s Observations,
    barred: ExcludedNodes,
    occupancy: Occupancy<'s>,
    /// The packages that should run and are not in maintenance. They are ordered by descending priority, then with
    /// dependencies first, then by descending `needs`, because large packages are the hardest to place.
    wanted: Vec<(&'s PackageName, &'s PackageEntry)>,
}

impl<'s> Draft<'s> {
    fn of(state: &'s State, seen: &'s Observations) -> Self {
        let wanted = state.packages.iter().filter(|(_, entry)| entry.desired == Desired::Running);
        let mut wanted: Vec<_> = wanted.filter(|(name, _)| state.maintenance.of(name).is_none()).collect();
        let needs =
            |entry: &PackageEntry| entry.definition.constraints.needs.values().copied().map(u64::from).sum::<u64>();
        wanted.sort_by_cached_key(|(_, entry)| {
            (Reverse(priority(state, entry)), bases(state, entry).len(), Reverse(needs(entry)))
        });
        Self { state, seen, barred: seen.barred(), occupancy: Occupancy::of(state), wanted }
    }

    fn place(&self, entry: &'s PackageEntry) -> Placement {
        place_among(self.state, entry, &self.barred, &self.occupancy)
    }

    /// The package's owner, unless its session is unresponsive, has no lease, or has only just come up.
    fn unbarred_owner(&self, entry: &'s PackageEntry) -> Option<&'s Ownership> {
        entry.owner.as_ref().filter(|owner| self.barred.get(owner.session).is_none())
    }

    /// Proposes a switchover, and counts the package on its target from now on.
    fn propose_move(&mut self, entry: &'s PackageEntry, owner: &Ownership, to: NodeId, why: Reason, plan: &mut Plan) {
        self.occupancy.put(entry, to);
        let package = entry.name().clone();
        let explanation = why.to_string();
        plan.propose(Command::MovePackage { package, token: owner.token, to, why }, explanation);
    }

    /// The preflight check for automatic moves, which are subject to backoff.
    fn preflight(&self) -> Preflight<'_, 's> {
        Preflight { state: self.state, barred: &self.barred, backoff_at: Some(self.seen.wall) }
    }

    /// Whether a voluntary move to `node` leaves the package and its dependents running.
    fn may_move(&self, entry: &'s PackageEntry, node: NodeId) -> bool {
        stays(self.state, node).is_ok() && self.preflight().check(entry, node, &self.occupancy, None).is_ok()
    }

    /// Reserves a node for a package whose dependencies all have one, so that no less important package takes the
    /// capacity.
    fn reserve(&mut self, entry: &'s PackageEntry) {
        if bases(self.state, entry).iter().any(|base| self.occupancy.seat(base.name()).is_none()) {
            return;
        }
        let beside = entry.definition.constraints.with.iter().find_map(|base| self.occupancy.seat(base));
        let fits =
            |node: &NodeId| self.occupancy.on(*node).has_capacity_for(entry, self.state.capacities.get(node)).is_ok();
        let node = match beside {
            Some(node) => Some(node).filter(fits),
            None => self.place(entry).candidates.first().map(|candidate| candidate.node),
        };
        if let Some(node) = node {
            self.occupancy.put(entry, node);
        }
    }

    fn wanted(&self) -> Vec<(&'s PackageName, &'s PackageEntry)> {
        self.wanted.clone()
    }
}
