//! Findings about quorum, membership, maintenance mode and drains.

use super::survey::Survey;
use super::{Finding, Severity, list};
use crate::api::types::warning::WarningKind;
use crate::cli::print::{count, when};

pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let mut findings = survey.gaps.clone();
    findings.extend(if survey.two_node.peer.is_some() { pair(survey) } else { quorum(survey) });
    for node in &survey.cluster.nodes {
        let name = &node.name;
        if survey.is_down(name) {
            // If this prevents a failover, the quorum or standby check reports a problem.
            let remedy =
                format!("start {name} or, while the cluster has quorum, remove it with `pkgctl cluster remove {name}`");
            findings.push(Finding::advice("node", format!("{name} is down or unreachable"), remedy));
        }
        if node.drained.is_some() {
            let message = format!("{name} is drained and cannot take over packages");
            findings.push(Finding::advice("drain", message, format!("run `pkgctl node undrain {name}`")));
        }
    }
    findings.extend(survey.maintenance.iter().map(|one| {
        let message =
            format!("{} is in maintenance until {}, which suspends failover", one.scope, when(one.word.until));
        Finding::problem("maintenance", message, format!("run `pkgctl maintenance off {}`", one.scope.arguments()))
    }));
    if survey.cluster.is_failover_off() && survey.maintenance.is_empty() {
        let message = "failover is off after `pkgctl maintenance on --all --keep-running`".to_owned();
        findings.push(Finding::problem("maintenance", message, "run `pkgctl maintenance off --all`".to_owned()));
    }
    let mut conflicts = Vec::new();
    let mut other = Vec::new();
    for warning in &survey.cluster.warnings {
        match WarningKind::of(warning) {
            Some(WarningKind::AddressConflict) => conflicts.push(warning),
            Some(WarningKind::SplitBrain) => {
                let remedy = "see docs/guides/two-nodes.md".to_owned();
                findings.push(Finding::problem("split-brain", warning.clone(), remedy));
            }
            Some(WarningKind::InvalidConfiguration) => {
                let remedy = "correct the file and restart the agent".to_owned();
                findings.push(Finding::problem("configuration", warning.clone(), remedy));
            }
            Some(WarningKind::FailoverOff | WarningKind::ManualTakeover) | None => other.push(warning),
            // `doctor` has its own findings for these.
            Some(
                WarningKind::VotersDown
                | WarningKind::NoTolerance
                | WarningKind::NoStandby
                | WarningKind::Drained
                | WarningKind::Maintenance
                | WarningKind::NoLeader,
            ) => {}
        }
    }
    findings.extend(conflicts.into_iter().map(|warning| {
        let remedy =
            "stop the other service that adds the address, such as keepalived; until then a failover cannot start \
             the address";
        Finding::problem("address", warning.clone(), remedy.to_owned())
    }));
    findings.extend(other.into_iter().map(|warning| Finding {
        severity: Severity::Advice,
        check: "status",
        message: warning.clone(),
        remedy: "see docs/guides/troubleshooting.md".to_owned(),
    }));
    findings
}

/// In two-node mode, a manual takeover is the operator's choice, and only the status warning mentions it.
fn pair(survey: &Survey) -> Option<Finding> {
    let nodes = survey.cluster.nodes.iter();
    let absent = list(nodes.filter(|node| !node.lease_voter || survey.is_down(&node.name)).map(|node| &node.name));
    let message = if survey.status.stale {
        "the two nodes are not in contact, so failover is impossible and standbys were not checked".to_owned()
    } else if !absent.is_empty() {
        format!("{absent} is down or has no vote, and cannot take over")
    } else if survey.cluster.lease_sets_changing {
        "a node is still regaining its vote, and cannot take over yet".to_owned()
    } else if survey.two_node.auto_fence && survey.cluster.survives == 0 {
        "automatic fencing is on, but would not take place now".to_owned()
    } else {
        return None;
    };
    Some(Finding::problem("quorum", message, "see `pkgctl status` and docs/guides/two-nodes.md"))
}

fn quorum(survey: &Survey) -> Option<Finding> {
    let voters: Vec<_> = survey.cluster.nodes.iter().filter(|node| node.voter).map(|node| &node.name).collect();
    let down = list(voters.iter().filter(|name| survey.is_down(name)));
    let is_changing = survey.cluster.lease_sets_changing
        || survey.cluster.nodes.iter().any(|node| node.voter != node.lease_voter || node.leaving);
    let (message, remedy) = if survey.status.stale {
        (
            format!(
                "{} cannot reach a leader, so failover is impossible and standbys were not checked",
                survey.status.node
            ),
            "restore a majority of the voters, or the network between them; if they are permanently lost, see \
             docs/guides/standalone.md"
                .to_owned(),
        )
    } else if survey.cluster.survives > 0 {
        return None;
    } else if voters.len() < 3 {
        let is_pair = voters.len() == 2 && survey.cluster.nodes.iter().all(|node| !node.witness);
        let alternative = if is_pair { ", or run `pkgctl cluster two-node on`" } else { "" };
        (
            format!("with {}, the loss of a node stops the cluster", count(voters.len(), "voter", "voters")),
            format!("add nodes or a witness with `pkgctl cluster join` until there are three voters{alternative}"),
        )
    } else if is_changing {
        let action = if down.is_empty() { "wait for the change".to_owned() } else { format!("restore {down}") };
        (
            "the voters are changing, and the old or the new voters cannot tolerate a node failure".to_owned(),
            format!("{action}; `pkgctl cluster status` shows the progress"),
        )
    } else {
        let which = if down.is_empty() { "the voters that do not respond" } else { &down };
        ("one more node failure would lose quorum and stop all packages".to_owned(), format!("restore {which}"))
    };
    Some(Finding::problem("quorum", message, remedy))
}
