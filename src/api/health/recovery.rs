//! Findings about past failures of packages that run again. They are only informational, because clients are served.

use itertools::Itertools;

use crate::api::types::health::{Finding, FindingKind};
use crate::engine::State;
use crate::engine::model::state::{Desired, PackageEntry};
use crate::engine::reporting::recovery::{PastFailure, RestartCount};
use crate::engine::scheduling::placement::unranked;
use crate::package::NodeName;

pub(super) fn findings(state: &State) -> Vec<Finding> {
    let mut all = Vec::new();
    for entry in state.packages.values().filter(|entry| entry.desired == Desired::Running) {
        all.extend(restarts(state, entry));
        all.extend(failed_standbys(state, entry));
    }
    all
}

/// The recent restarts in place on the owner.
pub(in crate::api) fn restarts(state: &State, entry: &PackageEntry) -> Vec<Finding> {
    let (Some(owner), Some(report)) = (&entry.owner, state.restarts(entry)) else { return Vec::new() };
    let name = entry.name();
    let finding = |RestartCount { resource, recent, remaining }: &RestartCount| {
        let times = if *recent == 1 { "once".to_owned() } else { format!("{recent} times") };
        let left = match remaining {
            0 => "no restart remains".to_owned(),
            1 => "1 restart remains".to_owned(),
            more => format!("{more} restarts remain"),
        };
        let node = state.name_of(owner.node);
        let resource = resource.label_among(&entry.definition.resources);
        let cause = format!(
            "'{name}': {resource} was restarted {times} on {node} within its restart window; {left} before a failover"
        );
        let finding = Finding::new(FindingKind::Restarted, cause).without_warning();
        finding.hint(format!("see `pkgctl history {name}`")).packages([name]).members(state, [owner.node])
    };
    report.counts.iter().map(finding).collect()
}

/// Standbys on which the package has failed, and has not run since. The cause, such as a missing data directory, may be invisible
/// to the probes.
fn failed_standbys(state: &State, entry: &PackageEntry) -> Option<Finding> {
    let owner = &state.nodes.get(&entry.owner.as_ref()?.node)?.name;
    let is_suspect = |node: &NodeName| match state.past_failure(entry, node) {
        Some(PastFailure::StartFailed | PastFailure::Inconclusive) => true,
        Some(PastFailure::Resolved) | None => false,
    };
    let failed: Vec<&NodeName> = entry.definition.nodes.iter().filter(|it| *it != owner && is_suspect(it)).collect();
    let first = failed.first()?;
    let name = entry.name();
    let names = failed.iter().join(", ");
    let cause = format!("'{name}' has failed on {names}, and may fail there again after a failover");
    let remedy = format!(
        "correct the cause that `pkgctl history {name}` shows, then test the node with `pkgctl move {name} --to {first}`, \
         or reset the failure count with `pkgctl run {name}`"
    );
    let did_not_start = |node: &NodeName| state.past_failure(entry, node) == Some(PastFailure::StartFailed);
    let candidates = unranked(state, entry).candidates;
    let has_alternative = candidates.iter().any(|to| to.name != *owner && !did_not_start(&to.name));
    let is_problem = !has_alternative && failed.iter().any(|node| did_not_start(node));
    let finding = Finding::new(FindingKind::FailedStandby, cause).without_warning().hint(remedy);
    Some(Finding { is_problem, ..finding.packages([name]).nodes(failed) })
}
