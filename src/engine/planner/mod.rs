//! The leader's decisions: state and observations in, decisions with reasons out. Pure, and so repeatable by an operator.
//!
//! Decisions are commands (refused by `apply` if the state has moved) or steps that only the leader can take. The
//! planner holds nothing between two calls: what it waits for comes back as an observation.
//!
//! - `membership`: joined nodes become voters, lease sets follow voters (rules 14, 15, 17).
//! - `fencing`: nodes that packages wait for are switched off from outside.
//! - `keys`: the key of the datagrams is replaced. `level`: what all members can read is written from then on.
//! - `packages`: silent sessions expire, packages without an owner get one.
//! - `companions`: a package moves when one that must run with it fails on its node.

mod companions;
mod constraints;
mod decision;
mod fencing;
mod keys;
mod level;
mod membership;
mod packages;

pub use decision::{ChangeStep, Decision, Note, Plan, Step, Waits};

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use super::dependencies::{bases, priority};
use super::event::Timeline;
use super::level::ProgramVersion;
use super::occupancy::Occupancy;
use super::placement::{Barred, Placement, place_among, stays};
use super::preflight::Preflight;
use super::state::{Desired, PackageEntry, State};
use super::{Incarnation, NodeId, SessionId, SetId, WallMillis};
use crate::package::{Millis, PackageName};

/// How long a failed start keeps a node out of a package where failures are not counted yet.
const FAILURE_LASTS: Millis = Millis(10 * 60 * 1000);
/// How long the word counts that a node is about to end.
const ENDING_LASTS: Millis = Millis(2 * 60 * 1000);

/// What the leader knows beside the state.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Observations {
    /// The leader's wall clock; used only for pauses after failures and the like, which are no matter of safety.
    pub wall: WallMillis,
    /// Sessions whose renewals this node has not heard for a while.
    pub silent: BTreeSet<SessionId>,
    /// Sessions so new that their silence could not have shown.
    pub arriving: BTreeSet<SessionId>,
    /// The newest session that was looked at for all this; none where every one was.
    pub newest: Option<SessionId>,
    /// This node's own, if it has no lease.
    pub unleased: BTreeSet<SessionId>,
    /// The word of a keeper about its interfaces is so new that others may be about to say the same of theirs.
    pub links_settle: bool,
    /// Nodes whose agents have answered this one lately, whether their keepers are heard or not.
    pub answering: BTreeSet<NodeId>,
    /// This node is in no lease set: nobody renews with it, so that every session seems silent to it. It still asks the
    /// voters about each, who know better, but does not rule a node out for its silence.
    pub deaf: bool,
    /// Expiries that enough voters agreed to.
    pub agreed: BTreeMap<SessionId, Agreement>,
    /// Raft's learners.
    pub learners: BTreeSet<NodeId>,
    /// Learners whose log is close behind the leader's.
    pub caught_up: BTreeSet<NodeId>,
    /// Whether a membership change of Raft is under way.
    pub raft_changing: bool,
    /// It is, and nobody is at it: this leader did not begin it, or its attempt has ended.
    pub raft_half_changed: bool,
    /// Keepers that answered that they can ack and agree.
    pub ready: BTreeSet<NodeId>,
    /// Which keepers each node's keeper has reached.
    pub reach: BTreeMap<NodeId, BTreeSet<NodeId>>,
    /// What members' agents said of their programs; of one that is down, its last word.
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
    /// Who, in which incarnation.
    pub agreed: Vec<(NodeId, Incarnation)>,
    /// When what was noticed.
    pub timeline: Timeline,
}

impl Observations {
    /// Sessions whose nodes are not to be counted on.
    fn away(&self) -> BTreeSet<SessionId> {
        if self.deaf { self.agreed.keys().copied().collect() } else { self.silent.clone() }
    }

    /// Sessions that must not be given anything.
    fn barred(&self) -> Barred {
        Barred::new(self.newest, &self.arriving, &self.unleased, &self.away())
    }
}

/// Decides. The order of decisions is the order in which they should be carried out.
pub fn plan(state: &State, seen: &Observations) -> Plan {
    let mut plan = Plan::default();
    if state.cluster.is_some() {
        let mut draft = Draft::of(state, seen);
        packages::expire_silent(&mut draft, &mut plan);
        packages::forget_old_failures(state, seen, &mut plan);
        packages::keep_who_stays(state, seen, &mut plan);
        constraints::end_directives(state, seen, &mut plan);
        packages::drain(&mut draft, &mut plan);
        companions::rescue(&mut draft, &mut plan);
        packages::assign_unowned(&mut draft, &mut plan);
        constraints::go_home(&mut draft, &mut plan);
        fencing::fence(state, seen, &mut plan);
        membership::follow(state, seen, &mut plan);
        keys::rotate(state, &mut plan);
        level::raise(state, seen, &mut plan);
    }
    plan
}

/// What is decided about packages, while it is: each decision sees the earlier ones.
struct Draft<'s> {
    state: &'s State,
    seen: &'s Observations,
    barred: Barred,
    occupancy: Occupancy<'s>,
    /// Packages that should run and that nobody works on, the most important first, none before what it needs; of equals the ones
    /// that need most, for which it is hardest to find room.
    wanted: Vec<(&'s PackageName, &'s PackageEntry)>,
}

impl<'s> Draft<'s> {
    fn of(state: &'s State, seen: &'s Observations) -> Self {
        let wanted = state.packages.iter().filter(|(_, entry)| entry.desired == Desired::Running);
        let mut wanted: Vec<_> = wanted.filter(|(name, _)| state.maintenance.of(name).is_none()).collect();
        let needs = |entry: &PackageEntry| entry.definition.wishes.needs.values().copied().map(u64::from).sum::<u64>();
        wanted.sort_by_cached_key(|(_, entry)| {
            (Reverse(priority(state, entry)), bases(state, entry).len(), Reverse(needs(entry)))
        });
        Self { state, seen, barred: seen.barred(), occupancy: Occupancy::of(state), wanted }
    }

    fn place(&self, entry: &'s PackageEntry) -> Placement {
        place_among(self.state, entry, &self.barred, &self.occupancy)
    }

    /// The check for a move that the planner makes of its own accord.
    fn preflight(&self) -> Preflight<'_, 's> {
        Preflight { state: self.state, barred: &self.barred, backoff_at: Some(self.seen.wall) }
    }

    /// Whether a voluntary move to `node` leaves the package and its dependents running.
    fn may_move(&self, entry: &'s PackageEntry, node: NodeId) -> bool {
        stays(self.state, node).is_ok() && self.preflight().check(entry, node, &self.occupancy, None).is_ok()
    }

    /// What waits for others that are on their way has its place already: nobody less important takes it meanwhile.
    fn reserve(&mut self, entry: &'s PackageEntry) {
        if bases(self.state, entry).iter().any(|base| self.occupancy.seat(&base.definition.name).is_none()) {
            return;
        }
        let beside = entry.definition.wishes.with.iter().find_map(|base| self.occupancy.seat(base));
        let fits = |node: &NodeId| self.occupancy.on(*node).bears(entry, self.state.capacities.get(node)).is_ok();
        let node = match beside {
            Some(node) => Some(node).filter(fits),
            None => self.place(entry).candidates.first().map(|candidate| candidate.node),
        };
        node.into_iter().for_each(|node| self.occupancy.put(entry, node));
    }

    fn wanted(&self) -> Vec<(&'s PackageName, &'s PackageEntry)> {
        self.wanted.clone()
    }
}

#[doc(hidden)]
#[deprecated(note = "applies only at level 1; see `engine::retry`")]
pub const FAILURE_LASTS_MS: u64 = FAILURE_LASTS.0;
