//! Moves that placement constraints require: failback, and preemption by priority.

use super::{Draft, Plan};
use crate::engine::lifecycle::everywhere::{LocalHealth, condition};
use crate::engine::model::state::{Ownership, PackageEntry, State};
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::dependencies::{companions, is_leaving, priority, stranded};
use crate::engine::scheduling::occupancy::Occupancy;
use crate::engine::scheduling::placement::{Candidate, Obstacle, Placement, Ruled, cannot_serve};
use crate::engine::scheduling::retry::is_over;
use crate::engine::{Command, NodeId, Token, WallMillis};
use crate::package::{Millis, NodeName, PackageName};

/// The minimum time that a package stays on a node before a failback.
const FAILBACK_UPTIME_MIN: Millis = Millis(60_000);
const DAY_MINUTES: u64 = 24 * 60;
const MINUTE_MS: u64 = 60_000;

/// Moves packages with automatic failback to a more preferred node once it has been healthy for long enough.
pub(super) fn fail_back(draft: &mut Draft<'_>, plan: &mut Plan) {
    let minute = u16::try_from(draft.seen.wall.0 / MINUTE_MS % DAY_MINUTES).unwrap_or_default();
    // A package with a `with` dependency follows that package instead.
    let is_open = |entry: &PackageEntry| {
        entry.definition.constraints.failback.is_open(minute) && entry.definition.constraints.with.is_empty()
    };
    let constraints = draft.wanted().into_iter().filter(|(_, entry)| is_open(entry));
    for (_, entry) in constraints {
        let Some(owner) = stable_owner(entry, draft.seen.wall) else { continue };
        let rank = |name: &NodeName| entry.definition.nodes.iter().position(|node| node == name);
        let Some(from) = draft.state.nodes.get(&owner.node).map(|member| member.name.clone()) else { continue };
        let stranded = stranded(draft.state, entry, &draft.occupancy, owner.node);
        let better = |to: &&Candidate| {
            rank(&to.name) < rank(&from)
                && to.stranded <= stranded
                && is_proven(draft, entry, to)
                && draft.may_move(entry, to.node)
        };
        let Some(to) = draft.place(entry).candidates.iter().find(better).cloned() else { continue };
        draft.propose_move(entry, owner, to.node, Reason::Home { owner: from, next: to.name }, plan);
    }
}

/// The owner, if the package is running, has been there for [`FAILBACK_UPTIME_MIN`], and is not about to leave.
fn stable_owner(entry: &PackageEntry, now: WallMillis) -> Option<&Ownership> {
    let runs = entry.is_running();
    entry.owner.as_ref().filter(|owner| {
        runs && owner.moving_to.is_none() && owner.gives_way.is_none() && is_over(FAILBACK_UPTIME_MIN, owner.since, now)
    })
}

/// Whether the node has been healthy for `failback_after`, with no failure of the package or its companions in that
/// time.
fn is_proven(draft: &Draft<'_>, entry: &PackageEntry, to: &Candidate) -> bool {
    let state = draft.state;
    let now = draft.seen.wall;
    let after = entry.definition.constraints.failback_after;
    let well = |since: Option<WallMillis>| since.is_some_and(|since| is_over(after, since, now));
    let local = match condition(entry, to.node) {
        None => true,
        Some(LocalHealth::Healthy) => well(entry.every_node.get(&to.node).map(|report| report.since)),
        Some(LocalHealth::Starting | LocalHealth::Unhealthy) => false,
    };
    let has_failed =
        |entry: &PackageEntry| entry.failures.get(&to.name).is_some_and(|failures| !is_over(after, failures.last, now));
    let failed = has_failed(entry) || companions(state, entry).into_iter().any(has_failed);
    to.cannot_serve.is_none() && local && !failed && well(state.well_since.get(&to.node).copied())
}

/// Preempts less important packages on a node where `entry` could otherwise run. Returns a note that names the stopping
/// packages, or `None` if preemption would not help.
pub(super) fn preempt<'s>(
    draft: &mut Draft<'s>,
    entry: &'s PackageEntry,
    placement: &Placement,
    plan: &mut Plan,
) -> Option<String> {
    let full = placement.ruled_out.iter().filter(is_crowded);
    let state = draft.state;
    let options = full.filter(|ruled| !entry.failures.contains_key(&ruled.name)).filter_map(|ruled| {
        let node = state.node_named(&ruled.name).filter(|node| cannot_serve(state, entry, *node).is_none())?;
        draft.preflight().can_start(entry, node).ok()?;
        Some((ruled, node, choose_victims(state, &draft.occupancy, entry, node)?))
    });
    // Prefer the node whose victims have the lowest priority, and then the one with the fewest.
    let cost = |(_, _, victims): &(_, _, Vec<(&PackageName, _)>)| {
        (victims.iter().map(|(name, _)| state_priority(state, name)).max(), victims.len())
    };
    let (ruled, node, victims) = options.min_by_key(cost)?;
    let names: Vec<&str> = victims.iter().map(|(name, _)| name.as_str()).collect();
    let who = match names[..] {
        [] => "other packages are stopping".to_owned(),
        [one] => format!("{one} is stopping"),
        [..] => format!("{} are stopping", names.join(", ")),
    };
    // The victims keep their capacity until they have stopped.
    for (name, owner) in victims {
        if owner.gives_way.is_some() || owner.moving_to.is_some() {
            continue;
        }
        let why = Reason::GivesWay { to: entry.name().clone(), node: ruled.name.clone() };
        let explanation = why.to_string();
        let command = Command::GiveWay { package: name.clone(), token: owner.token, why };
        plan.propose(command, explanation);
    }
    draft.occupancy.put(entry, node);
    Some(format!("{who} to free capacity on {}", ruled.name))
}

fn is_crowded(ruled: &&Ruled) -> bool {
    matches!(ruled.obstacle, Obstacle::Apart { .. } | Obstacle::Full { .. })
}

/// The first standby, or `to`, on which a running package would fit if it displaced less important ones, and those packages.
pub(crate) fn displacement<'s>(
    state: &'s State,
    occupancy: &Occupancy<'s>,
    entry: &PackageEntry,
    placement: &Placement,
    to: Option<&NodeName>,
) -> Option<(NodeId, Vec<(PackageName, Token)>)> {
    let owner = entry.owner.as_ref()?.node;
    let full = placement.ruled_out.iter().filter(is_crowded).filter(|ruled| to.is_none_or(|to| *to == ruled.name));
    full.filter_map(|ruled| state.node_named(&ruled.name)).filter(|node| *node != owner).find_map(|node| {
        let victims = choose_victims(state, occupancy, entry, node)?;
        // A companion in maintenance would stay behind.
        let can_leave = |(name, owner): &(&PackageName, &Ownership)| {
            let mut companions = state.packages.get(*name).into_iter().flat_map(|victim| companions(state, victim));
            owner.moving_to.is_none() && companions.all(|one| state.maintenance.of(&one.definition.name).is_none())
        };
        (!victims.is_empty() && victims.iter().all(can_leave))
            .then(|| (node, victims.iter().map(|(name, owner)| ((*name).clone(), owner.token)).collect()))
    })
}

fn state_priority(state: &State, name: &PackageName) -> i32 {
    state.packages.get(name).map_or(0, |entry| priority(state, entry))
}

/// A minimal set of lower-priority packages that must stop for `entry` to fit on `node`, least important first. Returns
/// `None` if stopping all of them is not enough.
fn choose_victims<'s>(
    state: &'s State,
    occupancy: &Occupancy<'s>,
    entry: &PackageEntry,
    node: NodeId,
) -> Option<Vec<(&'s PackageName, &'s Ownership)>> {
    let own = entry.name();
    let rank = |entry: &PackageEntry| priority(state, entry);
    let mut without = occupancy.on(node).clone();
    let capacities = state.capacities.get(&node);
    let yields = |(name, other): &(&PackageName, &PackageEntry)| {
        rank(other) < rank(entry) && state.maintenance.of(name).is_none()
    };
    let mut there: Vec<_> = without.others(own).filter(yields).collect();
    // Packages that are leaving anyway free their capacity without preemption.
    there.retain(|(name, other)| {
        let leaves = is_leaving(state, other);
        if leaves {
            without.take(name);
        }
        !leaves
    });
    there.sort_by_cached_key(|(_, other)| rank(other));
    let mut victims = Vec::new();
    for (name, other) in there {
        if without.has_capacity_for(entry, capacities).is_ok() {
            break;
        }
        without.take(name);
        victims.push((name, other));
    }
    without.has_capacity_for(entry, capacities).ok()?;
    // Later victims may have made an earlier one unnecessary.
    let mut needed = Vec::new();
    for (name, other) in victims {
        without.put(other);
        if without.has_capacity_for(entry, capacities).is_err() {
            without.take(name);
            needed.push((name, other.owner.as_ref()?));
        }
    }
    Some(needed)
}
