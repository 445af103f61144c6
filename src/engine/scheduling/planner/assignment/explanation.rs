//! Explains to the operator why a package was assigned to a node. Nothing here affects the choice.

use crate::engine::WallMillis;
use crate::engine::model::state::{PackageEntry, State};
use crate::engine::replication::Group;
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::placement::failure_order::RecentFailures;
use crate::engine::scheduling::placement::readiness::verdict;
use crate::engine::scheduling::placement::{Candidate, Placement};
use crate::package::{NodeName, Preference};

/// Why `best`, the first candidate of `placement`, receives the package.
pub(super) fn reason(
    state: &State,
    entry: &PackageEntry,
    placement: &Placement,
    best: &Candidate,
    now: WallMillis,
) -> Reason {
    let node = best.name.clone();
    if let Some(base) = entry.definition.constraints.with.first() {
        return Reason::Follows { node, with: base.clone() };
    }
    let exception = last_primary(state, entry, best)
        .or_else(|| return_to_origin(state, entry, best))
        .or_else(|| turn_after_failures(entry, placement, best, now))
        .or_else(|| passed_over(state, entry, placement, best));
    if let Some(why) = exception {
        return why.into();
    }
    match entry.definition.constraints.placement {
        placement @ (Preference::Fewest | Preference::Free) => Reason::Wished { node, placement },
        Preference::Listed if entry.definition.nodes.first() == Some(&node) => Reason::Preferred { node },
        Preference::Listed => Reason::FirstEligible { node },
    }
}

/// Explains an assignment to the last primary of a replicated resource.
fn last_primary(state: &State, entry: &PackageEntry, best: &Candidate) -> Option<String> {
    let group = Group::of(state, entry)?;
    if group.first_after_halt() == Some(best.node) {
        return Some(format!("{} was the primary before the halt", best.name));
    }
    if group.first_after_lease_loss() == Some(best.node) {
        return Some(format!("{} was the primary before it lost its lease", best.name));
    }
    None
}

/// Explains an assignment that rolls a switchover back.
fn return_to_origin(state: &State, entry: &PackageEntry, best: &Candidate) -> Option<String> {
    let (_, origin) = state.origin(entry).filter(|(node, _)| *node == best.node)?;
    let target = entry.definition.nodes.iter().find(|name| **name != best.name && origin.has_failed_on(entry, name))?;
    Some(format!("the package returned to {} because it did not start on {target}", best.name))
}

/// Explains the best candidate if one that is listed earlier has failed more recently.
fn turn_after_failures(
    entry: &PackageEntry,
    placement: &Placement,
    best: &Candidate,
    now: WallMillis,
) -> Option<String> {
    let failures = RecentFailures::at(entry, now)?;
    let best = &best.name;
    let mut earlier = entry.definition.nodes.iter().take_while(|name| *name != best);
    let skipped = earlier.find(|name| candidate(placement, name).is_some() && failures.on(name) > failures.on(best))?;
    Some(match failures.on(best) {
        None => format!("the package has recently failed on {skipped}, but not on {best}"),
        Some(_) => format!("the package has failed on {skipped} more recently than on {best}"),
    })
}

/// Explains the best candidate if another one is listed earlier, and nothing else explains the choice.
fn passed_over(state: &State, entry: &PackageEntry, placement: &Placement, best: &Candidate) -> Option<String> {
    let first = entry.definition.nodes.iter().find_map(|name| candidate(placement, name))?;
    if first == best || entry.definition.constraints.placement != Preference::Listed {
        return None;
    }
    if state.origin(entry).is_some_and(|(origin, _)| origin == best.node) {
        return Some(format!("the package last ran on {}", best.name));
    }
    if let Some(why) = verdict(state, entry, first.node).last_resort() {
        return Some(format!("{} was preferred to {} (at that time: {why})", best.name, first.name));
    }
    if first.stranded > best.stranded {
        return Some(format!("{} was preferred to {}, where a companion could not run", best.name, first.name));
    }
    Some(format!("{} was better prepared than {}", best.name, first.name))
}

fn candidate<'p>(placement: &'p Placement, name: &NodeName) -> Option<&'p Candidate> {
    placement.candidates.iter().find(|candidate| candidate.name == *name)
}
