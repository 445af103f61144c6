//! Findings about packages that have no standby, or nodes that an operator has disabled.

use super::abridge::name_list;
use crate::api::local::Local;
use crate::api::types::health::{Finding, FindingKind};
use crate::engine::State;
use crate::engine::model::state::{Desired, Eligibility, PackageEntry};
use crate::engine::scheduling::dependencies::companions;
use crate::engine::scheduling::occupancy::Occupancy;
use crate::engine::scheduling::placement::{ExcludedNodes, Obstacle, place_among};
use crate::engine::scheduling::planner::displacement;
use crate::package::PackageName;

/// One finding for each package, and one line for all.
pub(super) fn missing(state: &State, local: &Local) -> Vec<Finding> {
    let barred = local.barred();
    let occupancy = Occupancy::of(state);
    let mut all: Vec<Finding> =
        wanted(state).filter_map(|entry| no_standby(state, entry, &barred, &occupancy)).collect();
    let packages: Vec<PackageName> =
        all.iter().filter_map(|finding| finding.subject.packages.first().cloned()).collect();
    if let [first, _, ..] = &packages[..] {
        let names = name_list(&packages);
        let mut line =
            Some(format!("{} packages have no standby: {names}; see `pkgctl status {first}`", packages.len()));
        for finding in &mut all {
            finding.warning = line.take();
        }
    }
    all
}

/// For a cluster that tolerates no failure, which `status` reports instead of the missing standbys. One cause gives one finding, so
/// that of an absent node names the packages.
pub(super) fn add_without_tolerance(state: &State, local: &Local, all: &mut Vec<Finding>) {
    let missing = missing(state, local);
    let is_absent_node = |it: &&mut Finding| matches!(it.kind, FindingKind::VotersDown | FindingKind::Pair);
    match all.iter_mut().find(is_absent_node) {
        Some(absent) => absent.subject.packages.extend(missing.into_iter().flat_map(|it| it.subject.packages)),
        None => all.extend(missing.into_iter().map(Finding::without_warning)),
    }
}

fn no_standby<'s>(
    state: &'s State,
    entry: &'s PackageEntry,
    barred: &ExcludedNodes,
    occupancy: &Occupancy<'s>,
) -> Option<Finding> {
    let name = entry.name();
    let owner = entry.owner.as_ref()?;
    // A package that lists one node has no standby by design. A colocated package shares the standby of its base.
    if entry.definition.nodes.len() < 2 || !entry.definition.constraints.with.is_empty() {
        return None;
    }
    let mut placement = place_among(state, entry, barred, occupancy).answered_only();
    let has_standby = placement.candidates.iter().any(|candidate| candidate.node != owner.node)
        || displacement(state, occupancy, entry, &placement, None).is_some();
    if has_standby || placement.ruled_out.iter().any(|ruled| ruled.obstacle == Obstacle::Arriving) {
        return None;
    }
    let owner = &state.nodes.get(&owner.node)?.name;
    placement.ruled_out.retain(|ruled| ruled.name != *owner);
    let finding = Finding::new(FindingKind::NoStandby, format!("'{name}' has no standby: {}", placement.reasons()));
    let finding = match placement.disabled(None) {
        Some(node) => finding.remedy(format!("`pkgctl run {name} --node {node}` makes {node} a standby")),
        None => finding.hint(format!("see `pkgctl why {name}`")),
    };
    // The packages that must run with it cannot fail over either.
    let companions = companions(state, entry);
    Some(finding.packages([name]).packages(companions.iter().map(|companion| companion.name())))
}

/// Listed nodes that `stop` has disabled, or that `run` has not enabled. Nothing but `run` ends either.
pub(super) fn disabled_nodes(state: &State) -> Vec<Finding> {
    let mut all = Vec::new();
    for entry in wanted(state) {
        let name = entry.name();
        for (node, eligibility) in entry.eligibility.iter().filter(|(node, _)| state.node_named(node).is_some()) {
            let cause = match eligibility {
                Eligibility::Withdrawn { since, by } => {
                    format!("'{name}' was disabled on {node} by {by} at {}", since.utc())
                }
                Eligibility::NotRun => format!("'{name}' has not been enabled on {node}"),
                Eligibility::Eligible | Eligibility::Failed { .. } => continue,
            };
            let finding = Finding::new(FindingKind::Disabled, cause).without_warning();
            all.push(
                finding
                    .hint(format!("enable it with `pkgctl run {name} --node {node}`"))
                    .packages([name])
                    .nodes([node]),
            );
        }
    }
    all
}

fn wanted(state: &State) -> impl Iterator<Item = &PackageEntry> {
    state.packages.values().filter(|entry| entry.desired == Desired::Running)
}
