//! Dependencies between packages (`after`, `with`): unmet dependencies, stop order and colocation. A *base* is a
//! package that another one depends on.

use std::collections::BTreeSet;

use crate::engine::lifecycle::supervisor::{reason_to_leave, reason_to_stop};
use crate::engine::model::state::{Desired, PackageEntry, Phase, State};
use crate::engine::scheduling::occupancy::Occupancy;
use crate::engine::scheduling::placement::{cannot_serve, eligible};
use crate::engine::{NodeId, SessionId};
use crate::package::PackageName;

/// The package's direct and indirect dependencies, nearest first and without duplicates.
pub fn bases<'s>(state: &'s State, entry: &'s PackageEntry) -> Vec<&'s PackageEntry> {
    reach(state, entry, |entry| entry.definition.constraints.bases().collect())
}

/// The packages that it must run `with`, directly or indirectly, the nearest first.
pub fn colocated_bases<'s>(state: &'s State, entry: &'s PackageEntry) -> Vec<&'s PackageEntry> {
    reach(state, entry, |entry| entry.definition.constraints.with.iter().collect())
}

/// The package's direct and indirect dependents, nearest first and without duplicates.
pub(crate) fn dependents<'s>(state: &'s State, entry: &'s PackageEntry) -> Vec<&'s PackageEntry> {
    reach(state, entry, |entry| entry.needed_by.iter().collect())
}

fn reach<'s>(
    state: &'s State,
    entry: &'s PackageEntry,
    next: impl Fn(&'s PackageEntry) -> Vec<&'s PackageName>,
) -> Vec<&'s PackageEntry> {
    // Fast path: this runs for every package at every entry, and most have no dependencies.
    if next(entry).is_empty() {
        return Vec::new();
    }
    let mut known = BTreeSet::from([entry.name()]);
    let mut found = Vec::new();
    let mut at = 0;
    let mut from = entry;
    loop {
        for name in next(from) {
            if let Some(other) = state.packages.get(name)
                && known.insert(name)
            {
                found.push(other);
            }
        }
        let Some(further) = found.get(at) else { return found };
        from = further;
        at += 1;
    }
}

/// Describes the unmet dependency that prevents the package from running, if any.
pub(crate) fn unmet_dependency(state: &State, entry: &PackageEntry) -> Option<String> {
    let needed = bases(state, entry);
    let of = |base: &&PackageEntry| {
        Some(format!("it depends on '{}', which {}", base.definition.name, why_unavailable(state, base)?))
    };
    let restarted = || std::iter::once(&entry).chain(&needed).find_map(|one| restarted_base(state, one));
    needed
        .iter()
        .find_map(of)
        .or_else(|| restarted().map(|base| format!("it depends on '{base}', which has restarted")))
}

/// A dependency that was reassigned after this package, which must then restart too, however brief the outage was.
/// Assignments before the current revision are ignored, because the dependency may not have been declared then.
fn restarted_base<'s>(state: &State, entry: &'s PackageEntry) -> Option<&'s PackageName> {
    let owner = entry.owner.as_ref()?;
    if state.maintenance.of(entry.name()).is_some() {
        return None;
    }
    let since = owner.token.max(state.token_at(entry.revision));
    let is_newer = |base: &&PackageName| {
        let base = state.packages.get(*base).and_then(|base| base.owner.as_ref());
        base.is_some_and(|base| base.token > since)
    };
    entry.definition.constraints.bases().find(is_newer)
}

/// Whether one of the package's dependencies is halted, so that the package is not expected to start.
pub fn is_halted_with(state: &State, entry: &PackageEntry) -> bool {
    bases(state, entry).into_iter().any(|base| base.desired == Desired::Halted)
}

fn why_unavailable(state: &State, base: &PackageEntry) -> Option<String> {
    // An owned dependency in maintenance counts as available.
    if base.owner.is_some() && state.maintenance.of(base.name()).is_some() {
        return None;
    }
    match (base.desired, &base.owner) {
        (Desired::Halted, _) => return Some("is halted".to_owned()),
        (Desired::Running, None) => return Some("has no owner".to_owned()),
        (Desired::Running, Some(owner)) => {
            if let Some(why) = reason_to_leave(state, owner.node, base) {
                return Some(format!("is about to stop: {why}"));
            }
            if let Some(other) = parted(state, base, owner.node) {
                return Some(format!("is about to stop: it must run with '{other}', which is not on that node"));
            }
        }
    }
    let runs = base.is_running();
    (!runs).then(|| "is not running yet".to_owned())
}

/// Whether the package's dependencies are met and remain so when `session` expires.
pub fn survives(state: &State, entry: &PackageEntry, session: SessionId) -> bool {
    let is_lost = |base: &&PackageEntry| base.owner.as_ref().is_some_and(|owner| owner.session == session);
    unmet_dependency(state, entry).is_none() && !bases(state, entry).iter().any(is_lost)
}

/// A dependent that still has an owner and must stop first. Dependents in maintenance are not waited for.
pub(crate) fn stops_first<'s>(state: &'s State, entry: &'s PackageEntry) -> Option<&'s PackageName> {
    let is_there = |name: &&PackageName| {
        let owned = state.packages.get(*name).is_some_and(|dependent| dependent.owner.is_some());
        owned && state.maintenance.of(name).is_none()
    };
    entry.needed_by.iter().find(is_there)
}

/// Whether the owner must and can stop the package, and no next owner has been chosen.
pub(crate) fn is_leaving(state: &State, entry: &PackageEntry) -> bool {
    let is_held = entry.report.as_ref().is_some_and(|report| report.phase == Phase::Held);
    let Some(owner) = entry.owner.as_ref().filter(|owner| owner.moving_to.is_none() && !is_held) else { return false };
    state.maintenance.of(entry.name()).is_none() && reason_to_stop(state, owner.node, entry).is_some()
}

/// A `with` dependency that `node` does not own.
pub(crate) fn parted<'s>(state: &State, entry: &'s PackageEntry, node: NodeId) -> Option<&'s PackageName> {
    let is_there = |name: &PackageName| {
        let owner = state.packages.get(name).and_then(|base| base.owner.as_ref());
        owner.is_some_and(|owner| owner.node == node)
    };
    entry.definition.constraints.with.iter().find(|name| !is_there(name))
}

/// The effective priority: the highest among the package and its dependents.
pub fn priority(state: &State, entry: &PackageEntry) -> i32 {
    let of = |entry: &PackageEntry| entry.definition.constraints.priority;
    dependents(state, entry).into_iter().map(of).chain([of(entry)]).max().unwrap_or_default()
}

/// The packages that should run and must be on this package's node, directly or indirectly.
pub(crate) fn companions<'s>(state: &'s State, entry: &'s PackageEntry) -> Vec<&'s PackageEntry> {
    let with = |entry: &'s PackageEntry| {
        let own = entry.name();
        let is_with = |name: &&PackageName| {
            let other = state.packages.get(*name);
            other.is_some_and(|other| {
                other.desired == Desired::Running && other.definition.constraints.with.contains(own)
            })
        };
        entry.needed_by.iter().filter(is_with).collect()
    };
    reach(state, entry, with)
}

/// The number of [`companions`] that could not run on `node`, or would be unreachable for clients there.
pub(crate) fn stranded<'s>(
    state: &'s State,
    entry: &'s PackageEntry,
    occupancy: &Occupancy<'s>,
    node: NodeId,
) -> usize {
    let companions = companions(state, entry);
    if companions.is_empty() {
        return 0;
    }
    let Some(member) = state.nodes.get(&node) else { return 0 };
    let mut there = occupancy.on(node).clone();
    let capacities = state.capacities.get(&node);
    there.put(entry);
    let mut left = 0;
    for companion in companions {
        let runs = eligible(companion, &member.name).is_ok() && there.has_capacity_for(companion, capacities).is_ok();
        if runs && cannot_serve(state, companion, node).is_none() {
            there.put(companion);
        } else {
            left += 1;
        }
    }
    left
}
