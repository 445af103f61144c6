//! What the steps of a roll wait for. Each function returns the first unmet condition. No I/O.

use crate::api::types::Status;
use crate::api::types::health::{Finding, FindingKind};
use crate::engine::State;
use crate::engine::lifecycle::everywhere::trouble;
use crate::engine::lifecycle::jobs::RunResult;
use crate::engine::lifecycle::supervisor::Grounds;
use crate::engine::membership::roll::Baseline;
use crate::engine::model::state::Desired;
use crate::engine::replication::Group;
use crate::engine::reporting::notice::Severity;
use crate::package::NodeName;

pub(super) fn baseline(status: &Status) -> Baseline {
    let mut baseline = Baseline::new();
    for finding in problems(status) {
        for key in keys(finding) {
            let worst = baseline.entry(key).or_insert(finding.severity);
            *worst = finding.severity.max(*worst);
        }
    }
    baseline
}

/// A finding of at least this severity that the cluster did not have, or not as badly.
pub(super) fn new_finding(status: &Status, baseline: &Baseline, severity: Severity) -> Option<String> {
    let is_new = |finding: &&Finding| {
        keys(finding).iter().any(|key| baseline.get(key).is_none_or(|old| *old < finding.severity))
    };
    problems(status).filter(|finding| finding.severity >= severity).find(is_new).map(|finding| finding.cause.clone())
}

/// An operator's drain is judged by whether the cluster can spare the next node. A job's warning lasts until its next run.
fn problems(status: &Status) -> impl Iterator<Item = &Finding> {
    let is_expected =
        |finding: &Finding| matches!(finding.kind, FindingKind::Roll | FindingKind::Drained | FindingKind::Job);
    status.findings.iter().filter(move |finding| finding.severity >= Severity::Warning && !is_expected(finding))
}

/// A package's finding stays the same when the package moves, so its nodes are left out.
fn keys(Finding { kind, subject, .. }: &Finding) -> Vec<String> {
    let kind = serde_json::json!(kind);
    if !subject.packages.is_empty() {
        subject.packages.iter().map(|package| format!("{kind} package {package}")).collect()
    } else if !subject.nodes.is_empty() {
        subject.nodes.iter().map(|node| format!("{kind} node {node}")).collect()
    } else {
        vec![kind.to_string()]
    }
}

/// Why the cluster needs the node, even if it owns no package.
pub(super) fn need_of(state: &State, status: &Status, node: &NodeName) -> Option<String> {
    let mut others = state.nodes.values().map(|other| &other.name).filter(|other| *other != node);
    others.find_map(|other| absence(status, other)).or_else(|| status.shutdown_risk(node))
}

/// A scheduled job that a drain of the node would interrupt.
pub(super) fn running_job(status: &Status, node: &NodeName) -> Option<String> {
    let owned = status.packages.iter().filter(|view| view.owner.as_ref() == Some(node));
    let mut jobs = owned.flat_map(|view| &view.jobs);
    let job = jobs.find(|job| job.last_run.as_ref().is_some_and(|run| run.result == RunResult::Running))?;
    Some(format!("the job of {} is running", job.unit))
}

fn absence(status: &Status, node: &NodeName) -> Option<String> {
    let member = status.cluster.as_ref()?.nodes.iter().find(|member| member.name == *node)?;
    if member.session.is_none() || member.silent {
        Some(format!("{node} is down or unreachable"))
    } else if member.ending {
        Some(format!("{node} is shutting down"))
    } else {
        None
    }
}

/// Why the node is not a full member, with copies and every-node resources that could take over.
pub(super) fn unreadiness(state: &State, status: &Status, name: &NodeName) -> Option<String> {
    let node = state.node_named(name)?;
    if let Some(why) = absence(status, name) {
        return Some(why);
    }
    if !state.raft_voters.contains(&node) || !state.grants_leases(node) || state.lease_sets.len() > 1 {
        return Some(format!("{name} does not vote yet"));
    }
    for (package, entry) in state.packages.iter().filter(|(_, entry)| entry.desired == Desired::Running) {
        if let Some(group) = Group::of(state, entry) {
            // A failover can make every copy stale, so nothing is known until there is a primary.
            let copy = group.primary().and(group.view(node));
            if let Some(copy) = copy.filter(|copy| !copy.is_ready() || copy.problem.is_some()) {
                return Some(format!("the copy of '{package}' on {name} is {}", copy.summary()));
            }
            if let Some(why) = group.unready(node) {
                return Some(format!("the copy of '{package}' on {name} is not ready: {why}"));
            }
        }
        if Grounds::everywhere(state, node, entry).is_some_and(|grounds| !grounds.yields())
            && let Some(why) = trouble(entry, node)
        {
            return Some(format!("'{package}' on {name}: {why}"));
        }
    }
    None
}
