//! Assigns each package that should run and has no owner to its best eligible node. [`Wait`] lists every reason not to.
//!
//! A newly registered keeper receives no packages until it answers a probe or the failure detection time has passed.

mod explanation;

use std::fmt;

use super::constraints::preempt;
use super::{Draft, Plan, is_newly_healthy};
use crate::engine::lifecycle::everywhere::first_start;
use crate::engine::model::state::{PackageEntry, State};
use crate::engine::replication::Group;
use crate::engine::scheduling::dependencies::{is_leaving, unmet_dependency};
use crate::engine::scheduling::occupancy::{Occupancy, Owners};
use crate::engine::scheduling::placement::{Candidate, Obstacle, Placement, Ruled};
use crate::engine::scheduling::preflight::is_reserved;
use crate::engine::scheduling::retry::is_over;
use crate::engine::{Command, NodeId, WallMillis};
use crate::package::{Millis, NodeName, Preference};

/// How long a start after a halt waits for the last primary's node to be ready.
const LAST_PRIMARY_WITHIN: Millis = Millis(10_000);

/// How long placement waits for a node to return after its session has ended.
const RETURNS_WITHIN: Millis = Millis(5_000);

/// A package that has had no owner for this long is waiting for a place, and no longer failing over.
const WAITING_AFTER: Millis = Millis(5_000);

/// Why a package is not assigned yet, in the order of the checks. It is displayed as the package's note.
enum Wait {
    /// The previous owner may still run it: after force-standalone, or until that node is fenced.
    PreviousOwner(String),
    /// A package that it depends on is not running.
    Dependency(String),
    /// This node may soon be the better choice.
    NodeArriving(NodeName),
    /// This node was the primary before the loss of quorum.
    LastPrimary(String),
    /// This node may be the better choice once its every-node resources have started.
    ResourcesStarting(NodeName),
    /// No node has capacity until less important packages have stopped.
    Preempting(String),
    /// No node is eligible, and preemption would not help.
    NoNode(String),
    /// Another package needs the capacity of this node if its switchover fails.
    Reserved(NodeName),
    /// Packages that are leaving this node have not stopped yet.
    Occupied(NodeName),
}

/// What is on the nodes now, including the packages that are about to leave. [`Draft`] has where they will be.
struct Present<'s> {
    occupancy: Occupancy<'s>,
    owners: Owners<'s>,
}

impl Present<'_> {
    /// Whether the package can start on `node` before any other has stopped.
    fn has_room(&self, state: &State, entry: &PackageEntry, node: NodeId) -> bool {
        self.owners.is_separate(entry, node)
            && self.occupancy.on(node).has_capacity_for(entry, state.capacities.get(&node)).is_ok()
    }
}

/// Assigns each unowned package that should run, or notes why it cannot.
///
/// Packages that are leaving their owner get a reservation in the same pass, and a package waits if its target is still
/// occupied by one of them. The placement therefore does not depend on the order in which packages stop.
pub(super) fn assign_unowned(draft: &mut Draft<'_>, plan: &mut Plan) {
    let state = draft.state;
    let mut present = Present { occupancy: draft.occupancy.clone(), owners: Owners::of(state) };
    let mut unsettled = draft.wanted();
    unsettled.retain(|(_, entry)| entry.owner.is_none() || is_leaving(state, entry));
    for (name, _) in &unsettled {
        draft.occupancy.take(name);
    }
    for (name, entry) in unsettled {
        if entry.owner.is_some() {
            draft.reserve(entry);
        } else if let Err(wait) = assign(draft, &mut present, entry, plan) {
            plan.note(name, wait.to_string());
        }
    }
}

/// Proposes an owner for one package.
fn assign<'s>(
    draft: &mut Draft<'s>,
    present: &mut Present<'s>,
    entry: &'s PackageEntry,
    plan: &mut Plan,
) -> Result<(), Wait> {
    let state = draft.state;
    let name = entry.name();
    if let Some(why) = state.standalone_wait().or_else(|| state.fence_wait(name)) {
        return Err(Wait::PreviousOwner(why));
    }
    if let Some(why) = unmet_dependency(state, entry) {
        draft.reserve(entry);
        return Err(Wait::Dependency(why));
    }
    let placement = draft.place(entry);
    if let Some(wait) = wait_for_better_node(draft, entry, &placement) {
        return Err(wait);
    }
    let Some(to) = placement.candidates.first() else {
        return Err(match preempt(draft, entry, &placement, plan) {
            Some(why) => Wait::Preempting(why),
            None => Wait::NoNode(placement.nobody(entry)),
        });
    };
    if yields_to_switchover(draft, entry, to.node) {
        return Err(Wait::Reserved(to.name.clone()));
    }
    // The place is taken even if the package has to wait for it, so that no less important package gets it.
    draft.occupancy.put(entry, to.node);
    if !present.has_room(state, entry, to.node) {
        return Err(Wait::Occupied(to.name.clone()));
    }
    present.occupancy.put(entry, to.node);

    let why = explanation::reason(state, entry, &placement, to, draft.seen.wall);
    let text = why.to_string();
    plan.propose(Command::Assign { package: name.clone(), last: entry.last_token, session: to.session, why }, text);
    Ok(())
}

/// A short wait that may spare the package a start on a worse node.
fn wait_for_better_node(draft: &Draft<'_>, entry: &PackageEntry, placement: &Placement) -> Option<Wait> {
    if let Some(node) = arriving_node(draft, entry, placement) {
        return Some(Wait::NodeArriving(node.clone()));
    }
    if let Some(best) = placement.candidates.first()
        && let Some(node) = awaited_primary(draft, entry, best)
    {
        return Some(Wait::LastPrimary(draft.state.name_of(node)));
    }
    if let Some(node) = starting_primary(draft, entry, placement) {
        return Some(Wait::ResourcesStarting(node.clone()));
    }
    if let Some(node) = starting_candidate(entry, placement, draft.seen.wall) {
        return Some(Wait::ResourcesStarting(node.clone()));
    }
    None
}

/// A node that may soon be the better choice: one that is listed earlier and has just come up or, with balanced placement, any
/// that has just come up or may be about to return.
fn arriving_node<'p>(draft: &Draft<'_>, entry: &PackageEntry, placement: &'p Placement) -> Option<&'p NodeName> {
    match entry.definition.constraints.placement {
        Preference::Listed => placement.awaited(&entry.definition.nodes),
        Preference::Fewest | Preference::Free => {
            let mut ruled_out = placement.ruled_out.iter();
            let ruled =
                ruled_out.find(|ruled| ruled.obstacle == Obstacle::Arriving || has_just_gone_down(draft, ruled))?;
            Some(&ruled.name)
        }
    }
}

fn has_just_gone_down(draft: &Draft<'_>, ruled: &Ruled) -> bool {
    if ruled.obstacle != Obstacle::NoSession {
        return false;
    }
    let down_since = draft.state.node_named(&ruled.name).and_then(|node| draft.state.down.get(&node));
    down_since.is_some_and(|since| !is_over(RETURNS_WITHIN, *since, draft.seen.wall))
}

/// The primary before a loss of quorum, while it is worth waiting for instead of promoting `best`.
pub(super) fn awaited_primary(draft: &Draft<'_>, entry: &PackageEntry, best: &Candidate) -> Option<NodeId> {
    Group::of(draft.state, entry)?.awaited_primary(best.node, draft.seen.wall)
}

/// The last primary of a halted package, while its node or its copy is only starting.
fn starting_primary<'s>(draft: &Draft<'s>, entry: &PackageEntry, placement: &Placement) -> Option<&'s NodeName> {
    let node = Group::of(draft.state, entry)?.first_after_halt()?;
    let name = &draft.state.nodes.get(&node)?.name;
    if is_over(LAST_PRIMARY_WITHIN, entry.unowned.as_ref()?.since, draft.seen.wall) {
        return None;
    }
    let is_copy_starting = placement.candidates.iter().any(|to| to.node == node && to.is_coming);
    let is_arriving =
        placement.ruled_out.iter().any(|ruled| ruled.name == *name && ruled.obstacle == Obstacle::Arriving);
    (is_copy_starting || is_arriving).then_some(name)
}

/// A candidate that is worth waiting for because its every-node resources are starting for the first time.
fn starting_candidate<'p>(entry: &PackageEntry, placement: &'p Placement, now: WallMillis) -> Option<&'p NodeName> {
    let starting = placement.candidates.iter().find(|candidate| candidate.is_coming)?;
    let best = placement.candidates.first()?;
    let is_worth_waiting = if best.cannot_serve.is_some() {
        // No node is healthy, so the wait lasts for the start timeout.
        let unowned_since = entry.unowned.as_ref().map_or(now, |cause| cause.since);
        !is_over(first_start(entry), unowned_since, now)
    } else {
        // A node is healthy, so only a preferred one is awaited, and only briefly.
        list_position(entry, starting) < list_position(entry, best) && is_newly_healthy(entry, best.node, now)
    };
    is_worth_waiting.then_some(&starting.name)
}

fn list_position(entry: &PackageEntry, candidate: &Candidate) -> Option<usize> {
    entry.definition.nodes.iter().position(|name| *name == candidate.name)
}

/// Whether a package that was displaced, or already waiting for capacity, leaves `node` to one that may have to return. A failover
/// does not wait, and neither does a package in a switchover of its own.
fn yields_to_switchover(draft: &Draft<'_>, entry: &PackageEntry, node: NodeId) -> bool {
    let state = draft.state;
    let now = draft.seen.wall;
    let was_displaced = state.displaced.get(entry.name()) == Some(&entry.last_token);
    let was_waiting = entry.unowned.as_ref().is_some_and(|cause| is_over(WAITING_AFTER, cause.since, now));
    let is_failover = !was_displaced && !was_waiting;
    if is_failover || state.origin(entry).is_some() {
        return false;
    }
    is_reserved(state, entry, node, &draft.occupancy, now)
}

impl fmt::Display for Wait {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Wait::PreviousOwner(why) | Wait::Dependency(why) | Wait::Preempting(why) | Wait::NoNode(why) => {
                f.write_str(why)
            }
            Wait::NodeArriving(node) => {
                write!(f, "{node} has only just come up; the package starts there shortly if the node is eligible")
            }
            Wait::LastPrimary(node) => write!(f, "waiting briefly for {node}, the primary before the loss of quorum"),
            Wait::ResourcesStarting(node) => write!(
                f,
                "the every-node resources are starting on {node}; the package starts on a node where they are up"
            ),
            Wait::Reserved(node) => write!(
                f,
                "waiting to start on {node}: another package is moving off that node and returns there if its \
                 switchover fails"
            ),
            Wait::Occupied(node) => write!(f, "waiting for other packages to stop on {node} before starting there"),
        }
    }
}
