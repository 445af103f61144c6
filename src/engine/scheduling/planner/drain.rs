//! Plans the switchover of each package that cannot stay on its owner. Unresponsive owners are handled by `expiry` instead.
//!
//! A package in maintenance is never moved, and neither is one whose owner is unresponsive or has no lease. For each other package,
//! most important first:
//!
//! 1. [`Departure`] says why it has to leave. Without one, it stays.
//! 2. [`choose_target`] finds its next owner. [`Urgency`] says how strictly that node is checked.
//! 3. If there is no next owner yet, less important packages are preempted, or the package waits. [`Wait`] lists every reason.
//!
//! A wait is not stored and has no timer. The package keeps its owner, and the next plan decides again. `drain --force` ends
//! a wait without the planner: the API moves or stops the package itself (`api::routes::switchover::Evacuation`).

mod departure;
mod network;

use std::collections::BTreeSet;

use self::departure::{Departure, crowded_packages, reason_to_leave};
use super::constraints::preempt;
use super::{Draft, Plan, is_newly_healthy};
use crate::engine::NodeId;
use crate::engine::lifecycle::everywhere::{LocalHealth, condition, has_just_started};
use crate::engine::model::state::{Ownership, PackageEntry, State};
use crate::engine::scheduling::dependencies::{bases, unmet_dependency};
use crate::engine::scheduling::placement::{Candidate, Placement, stays};
use crate::package::PackageName;

const STORM_NOTE: &str = "more than half of all packages moved within a minute because their nodes could not serve \
     clients, which suggests a network fault; such moves are suspended for up to a minute";

/// What to do about a package that has to leave its owner.
enum Target {
    /// Move it to this node.
    Node(Candidate),
    /// No node can take it now. Preempt less important packages if that frees one, and otherwise wait.
    NeedsRoom(Placement),
    /// Leave it where it is for now.
    Wait(Wait),
}

/// Why no move is proposed for a package that has to leave its owner.
///
/// The first three apply to every departure, and the others only to an owner that cannot serve clients.
enum Wait {
    /// It does not move on its own: it stops for a package that it depends on, and is assigned again afterwards.
    FollowsBase,
    /// A switchover to a node that is still suitable is in progress.
    AlreadyMoving,
    /// No other node passes the checks, and the package may not preempt others.
    NoTarget,
    /// The owner is cut off, but so many packages have just moved for that reason that the network is probably at fault.
    MoveStorm,
    /// The owner has lost a link, and other nodes may be about to report the same.
    LinksSettling,
    /// The owner's every-node resources are still starting, and those of the target were only just ahead.
    OwnerAboutToBeHealthy,
    /// The owner's pings get no reply, but the other nodes' reports may be about to change too.
    PingsSettling,
    /// The owner's pings get no reply, but the target is drained. A drain takes precedence over `ping`.
    TargetDrained,
}

/// How much a package has to lose by leaving an owner that is drained or crowded.
#[derive(Clone, Copy)]
enum Urgency {
    /// It can keep running on its drained owner, so it moves only to a node that passes the preflight.
    Voluntary,
    /// It no longer fits on its owner, so it moves to any node that has not reported that it cannot start it.
    Crowded,
    /// It is about to stop and cannot return, so any eligible node is better than none.
    StopsAnyway,
}

/// What earlier moves mean for the next one.
struct EarlierMoves<'s> {
    /// The packages that this plan moves.
    planned: BTreeSet<&'s PackageName>,
    /// Whether recent moves suggest a network fault.
    is_storm: bool,
}

/// Proposes a move, or a preemption, for each package that has to leave its owner.
pub(super) fn drain(draft: &mut Draft<'_>, plan: &mut Plan) {
    let state = draft.state;
    let crowded = crowded_packages(draft);
    let mut earlier = EarlierMoves { planned: BTreeSet::new(), is_storm: network::is_move_storm(draft) };
    for (name, entry) in draft.wanted() {
        let Some(owner) = draft.unbarred_owner(entry) else { continue };
        let Some(departure) = reason_to_leave(state, entry, owner.node, crowded.get(name)) else { continue };
        match choose_target(draft, entry, owner, &departure, &earlier) {
            Target::Node(to) => {
                let Some(from) = state.nodes.get(&owner.node) else { continue };
                let why = departure.into_reason(from.name.clone(), to.name);
                draft.propose_move(entry, owner, to.node, why, plan);
                earlier.planned.insert(name);
            }
            Target::NeedsRoom(placement) => {
                preempt(draft, entry, &placement, plan);
            }
            Target::Wait(wait) => {
                if let Some(note) = wait.note() {
                    plan.note(name, note.to_owned());
                }
            }
        }
    }
}

/// Decides where a package that has to leave goes, or why it waits.
fn choose_target<'s>(
    draft: &Draft<'s>,
    entry: &'s PackageEntry,
    owner: &Ownership,
    departure: &Departure,
    earlier: &EarlierMoves<'_>,
) -> Target {
    if follows_base(draft.state, entry, earlier) {
        return Target::Wait(Wait::FollowsBase);
    }
    let urgency = match departure {
        Departure::Unreachable(_) => return target_off_unreachable_owner(draft, entry, owner, earlier),
        Departure::Drained(_) | Departure::Crowded(_) if stops_anyway(draft.state, owner) => Urgency::StopsAnyway,
        Departure::Drained(_) => Urgency::Voluntary,
        Departure::Crowded(_) => Urgency::Crowded,
    };
    target_off_drained_or_crowded_owner(draft, entry, owner, urgency)
}

/// The target of a package whose owner is drained or crowded: the best other node that `urgency` accepts.
fn target_off_drained_or_crowded_owner<'s>(
    draft: &Draft<'s>,
    entry: &'s PackageEntry,
    owner: &Ownership,
    urgency: Urgency,
) -> Target {
    let placement = draft.place(entry);
    let mut others = placement.candidates.iter().filter(|to| to.node != owner.node);
    if others.clone().any(|to| is_moving_to(owner, to.node)) {
        return Target::Wait(Wait::AlreadyMoving);
    }
    if let Some(to) = others.find(|to| urgency.accepts(draft, entry, to.node)) {
        return Target::Node(to.clone());
    }
    if urgency.may_preempt() {
        return Target::NeedsRoom(placement);
    }
    Target::Wait(Wait::NoTarget)
}

/// The target of a package whose owner cannot serve clients: the best node that can serve them, for the package and all its
/// companions. There is no preflight, because the service is down already, and no preemption.
fn target_off_unreachable_owner<'s>(
    draft: &Draft<'s>,
    entry: &'s PackageEntry,
    owner: &Ownership,
    earlier: &EarlierMoves<'_>,
) -> Target {
    let state = draft.state;
    let now = draft.seen.wall;
    let has_link = network::has_link(state, entry, owner.node);
    if earlier.is_storm && network::is_cut_off(state, entry, owner.node) {
        return Target::Wait(Wait::MoveStorm);
    }
    if !has_link && draft.seen.links_settle {
        return Target::Wait(Wait::LinksSettling);
    }

    let mut candidates = draft.place(entry).candidates;
    candidates.retain(|to| to.node != owner.node && to.cannot_serve.is_none() && to.stranded == 0);
    if candidates.iter().any(|to| is_moving_to(owner, to.node)) {
        return Target::Wait(Wait::AlreadyMoving);
    }
    let Some(to) = candidates.into_iter().next() else { return Target::Wait(Wait::NoTarget) };

    // A lost link is conclusive. The other signs may only mean that the owner has reported before or after the target.
    if !has_link {
        return Target::Node(to);
    }
    let is_starting = condition(entry, owner.node) == Some(LocalHealth::Starting);
    if has_just_started(entry, owner.node) || (is_starting && is_newly_healthy(entry, to.node, now)) {
        return Target::Wait(Wait::OwnerAboutToBeHealthy);
    }
    if network::has_lost_pings(state, entry, owner.node) {
        if network::are_pings_settling(state, owner.node, now) || network::are_pings_settling(state, to.node, now) {
            return Target::Wait(Wait::PingsSettling);
        }
        if stays(state, to.node).is_err() {
            return Target::Wait(Wait::TargetDrained);
        }
    }
    Target::Node(to)
}

/// Whether the package runs `with` another one, or has to stop because a dependency is unmet or is moved by this plan.
fn follows_base(state: &State, entry: &PackageEntry, earlier: &EarlierMoves<'_>) -> bool {
    !entry.definition.constraints.with.is_empty()
        || unmet_dependency(state, entry).is_some()
        || bases(state, entry).iter().any(|base| earlier.planned.contains(base.name()))
}

/// Whether the package is about to stop on its owner whatever the planner decides, and cannot return there.
fn stops_anyway(state: &State, owner: &Ownership) -> bool {
    let is_preempted = owner.gives_way.is_some();
    let is_owner_stopping = state.ending.get(&owner.session).is_some_and(|ending| ending.stops);
    let is_moving_without_return = owner.moving_to.is_some() && !can_return_to(state, owner.node);
    is_preempted || is_owner_stopping || is_moving_without_return
}

/// Whether a package would return to `node` if its switchover failed.
fn can_return_to(state: &State, node: NodeId) -> bool {
    !state.is_being_removed_or_stopping(node)
}

fn is_moving_to(owner: &Ownership, node: NodeId) -> bool {
    owner.moving_to.as_ref().is_some_and(|switchover| switchover.to == node)
}

impl Urgency {
    /// Whether an eligible node is good enough as the target.
    fn accepts<'s>(self, draft: &Draft<'s>, entry: &'s PackageEntry, node: NodeId) -> bool {
        match self {
            Urgency::Voluntary => draft.may_move(entry, node),
            Urgency::Crowded => draft.state.unready(entry.name(), node).is_none(),
            Urgency::StopsAnyway => true,
        }
    }

    /// A drain preempts nothing.
    fn may_preempt(self) -> bool {
        match self {
            Urgency::Voluntary => false,
            Urgency::Crowded | Urgency::StopsAnyway => true,
        }
    }
}

impl Wait {
    /// The note for `why` and `status`, if this wait has one.
    fn note(&self) -> Option<&'static str> {
        match self {
            Wait::MoveStorm => Some(STORM_NOTE),
            Wait::FollowsBase
            | Wait::AlreadyMoving
            | Wait::NoTarget
            | Wait::LinksSettling
            | Wait::OwnerAboutToBeHealthy
            | Wait::PingsSettling
            | Wait::TargetDrained => None,
        }
    }
}
