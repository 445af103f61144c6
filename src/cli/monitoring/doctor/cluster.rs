//! Combines the agent's health findings with the results of the probes, and judges the failure tolerance.

use super::list;
use super::survey::Survey;
use crate::api::types::health::{Finding, FindingKind, has_kind};
use crate::engine::reporting::notice::Severity;

pub(super) fn check(survey: &Survey, probed: &[Finding]) -> Vec<Finding> {
    let current = survey.findings.iter().filter(|finding| !is_outdated(survey, finding, probed));
    let mut findings: Vec<Finding> = current.map(|finding| completed(survey, finding.clone())).collect();
    let is_about_quorum = |finding: &Finding| {
        finding.is_lost_quorum() || matches!(finding.kind, FindingKind::NoTolerance | FindingKind::Pair)
    };
    if survey.cluster.survives == 0 && !findings.iter().any(is_about_quorum) {
        let lack = if survey.two_node.peer.is_some() { pair(survey) } else { Some(quorum(survey)) };
        findings.splice(0..0, lack);
    }
    findings
}

/// Whether a probe has just tested what the agent's finding says, and has a more exact result.
fn is_outdated(survey: &Survey, finding: &Finding, probed: &[Finding]) -> bool {
    let packages = &finding.subject.packages;
    let is_same_package = |own: &&Finding| own.subject.packages.iter().any(|name| packages.contains(name));
    let mut same = probed.iter().filter(is_same_package);
    match finding.kind {
        // Without a leader, the packages' states may be out of date.
        FindingKind::Package | FindingKind::NoLeader => survey.status.stale,
        FindingKind::NoStandby => same.any(|own| own.kind == FindingKind::Stranded),
        FindingKind::Unready => same.any(|own| own.kind == FindingKind::Prerequisite && own.is_problem),
        FindingKind::FenceUnready => has_kind(probed, FindingKind::FenceTest),
        _ => false,
    }
}

/// Decides which findings make `doctor` fail.
fn completed(survey: &Survey, mut finding: Finding) -> Finding {
    match finding.kind {
        FindingKind::Package => finding.is_problem |= finding.severity == Severity::Critical,
        // One cause is one problem.
        FindingKind::FailoverOff => finding.is_problem = !has_kind(&survey.findings, FindingKind::Maintenance),
        _ => {}
    }
    finding
}

/// In two-node mode, a manual takeover is the operator's choice, and no problem.
fn pair(survey: &Survey) -> Option<Finding> {
    let nodes = survey.cluster.nodes.iter();
    let absent = list(nodes.filter(|node| !node.lease_voter || survey.is_down(&node.name)).map(|node| &node.name));
    let message = if !absent.is_empty() {
        format!("{absent} is down or has no vote, and cannot take over")
    } else if survey.cluster.lease_sets_changing {
        "a node is still regaining its vote, and cannot take over yet".to_owned()
    } else if survey.two_node.auto_fence {
        "automatic fencing is on, but would not take place now".to_owned()
    } else {
        return None;
    };
    Some(Finding::problem(FindingKind::NoTolerance, message, "see `pkgctl status` and docs/guides/two-nodes.md"))
}

fn quorum(survey: &Survey) -> Finding {
    let is_changing = survey.cluster.lease_sets_changing
        || survey.cluster.nodes.iter().any(|node| node.voter != node.lease_voter || node.leaving);
    if is_changing {
        let message = "the voters are changing, and the old or the new voters cannot tolerate a node failure";
        return Finding::problem(
            FindingKind::NoTolerance,
            message,
            "`pkgctl cluster status` shows what the change waits for",
        );
    }
    let message = "one more node failure would lose quorum and stop all packages";
    let down = list(survey.cluster.nodes.iter().filter(|it| it.voter && survey.is_down(&it.name)).map(|it| &it.name));
    let which = if down.is_empty() { "the voters that do not respond" } else { &down };
    Finding::problem(FindingKind::NoTolerance, message, format!("restore {which}"))
}
