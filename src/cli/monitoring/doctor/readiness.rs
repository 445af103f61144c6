//! Findings from the readiness verdicts and the fence tests, including what could not be verified.

use super::list;
use super::survey::{Survey, active};
use crate::api::types::FenceTest;
use crate::api::types::health::{Finding, FindingKind};
use crate::engine::membership::fence::call::CommandOutcome;
use crate::engine::reporting::output::quoted;
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::placement::readiness::{Cause, ReadinessView, Verdict};
use crate::package::kind::Guarantee;
use crate::package::{NodeName, On};

pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let all_standbys = active(&survey.status).flat_map(|view| standbys(survey, view));
    let mut findings: Vec<Finding> = all_standbys.filter_map(unreachable).collect();
    findings.extend(active(&survey.status).flat_map(|view| unverified(survey, view)));
    findings.extend(survey.fence_tests.iter().filter_map(|(node, tests)| fence_device(survey, node, tests)));
    findings
}

/// The verdicts on the eligible nodes other than the owner. A package without an owner has none.
fn standbys<'a>(survey: &'a Survey, view: &'a PackageView) -> impl Iterator<Item = &'a ReadinessView> {
    survey.verdicts.get(&view.name).into_iter().flatten().filter(|one| {
        let is_eligible = view.nodes.iter().any(|node| node.name == one.node && node.eligible);
        is_eligible && view.owner.as_ref().is_some_and(|owner| *owner != one.node)
    })
}

/// A standby on which the package would start, but not serve clients.
fn unreachable(one: &ReadinessView) -> Option<Finding> {
    let ReadinessView { package, node, verdict: Verdict::Failing { cause, reason }, .. } = one else { return None };
    match cause {
        // The agent or another probe reports these.
        Cause::Hook | Cause::StopOwed | Cause::Probe | Cause::Replica | Cause::Fence => None,
        Cause::Unreachable | Cause::Duplicate | Cause::Down | Cause::NotProbed | Cause::Other => {
            let message = format!("'{package}' would not serve clients on {node}: {reason}");
            let finding = Finding::problem(FindingKind::Unreachable, message, format!("see `pkgctl why {package}`"));
            Some(finding.packages([package]))
        }
    }
}

fn unverified(survey: &Survey, view: &PackageView) -> Vec<Finding> {
    let name = &view.name;
    let mut findings = Vec::new();
    let untried: Vec<&ReadinessView> = standbys(survey, view).filter(|one| !one.has_run).collect();
    let test_target = untried.iter().find(|one| one.can_move != Some(false)).map(|one| &one.node);
    let untried = list(untried.iter().map(|one| &one.node));
    if !untried.is_empty() {
        let what = if view.resources.iter().any(|one| one.resource.on == On::EveryNode) {
            format!("the current definition of '{name}' has never had {untried} as its owner")
        } else {
            format!("the current definition of '{name}' has never run on {untried}")
        };
        let message = format!("{what}; probes cover neither firewall rules nor the content that it serves");
        let base = survey.constraints.get(name).and_then(|constraints| constraints.with.first());
        let (kind, remedy) = match (test_target, base) {
            (Some(node), _) => (FindingKind::Untried, format!("test it with `pkgctl move {name} --to {node}`")),
            (None, Some(base)) => {
                (FindingKind::Unmovable, format!("test it by moving '{base}', with which it must run"))
            }
            (None, None) => {
                (FindingKind::Unmovable, format!("test it once a switchover is possible; see `pkgctl why {name}`"))
            }
        };
        findings.push(Finding::advice(kind, message, remedy).packages([name]));
    }
    let services = view.resources.iter().map(|one| &one.resource).filter(|resource| resource.has_leased_processes());
    let services = services.filter(|resource| resource.hooks().is_none() && resource.hold().timer().is_none());
    let unchecked = services.filter(|resource| resource.options.verification.validate.is_empty());
    let unchecked = list(unchecked.map(|resource| resource.label()));
    if !unchecked.is_empty() && standbys(survey, view).next().is_some() {
        let message = format!("'{name}': the configuration files of {unchecked} are not verified on the standbys");
        let remedy = "if the service has a command that tests its configuration, set 'validate' to it";
        findings.push(Finding::advice(FindingKind::Unvalidated, message, remedy).packages([name]));
    }
    findings
}

/// A device works if another node can read the power status, which is exit code 0 for on and 2 for off.
fn fence_device(survey: &Survey, node: &NodeName, tests: &[FenceTest]) -> Option<Finding> {
    let mut errors = Vec::new();
    for test in tests.iter().filter(|one| one.from != *node) {
        let why = match &test.status {
            CommandOutcome::Ran { code: 0, .. } => return None,
            CommandOutcome::Ran { code: 2, .. } if survey.is_down(node) => return None,
            CommandOutcome::Ran { code: 2, .. } => "it reports the running node as powered off".to_owned(),
            CommandOutcome::Ran { code, output } => format!("exit code {code}: {}", quoted(output)),
            CommandOutcome::Absent => "the fence agent is not installed".to_owned(),
            CommandOutcome::Failed { why } => why.clone(),
        };
        errors.push(format!("from {}, {why}", test.from));
    }
    let message = format!("the fence device of {node} does not work: {}", errors.first()?);
    let remedy = format!("correct the device or its options, and run `pkgctl fence test {node}`");
    let needs_fencing = |view: &PackageView| {
        view.nodes.iter().any(|listed| listed.name == *node)
            && view.resources.iter().any(|one| one.guarantee == Guarantee::Nothing.word())
    };
    Some(if survey.two_node.auto_fence || active(&survey.status).any(needs_fencing) {
        Finding::problem(FindingKind::FenceTest, message, remedy)
    } else {
        Finding::advice(FindingKind::FenceTest, message, remedy)
    })
}
