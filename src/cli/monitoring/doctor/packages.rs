//! Findings about packages: their placement, standbys, prerequisites and guarantees.

use std::collections::BTreeMap;

use super::list;
use super::survey::{Survey, active};
use crate::api::types::health::{Finding, FindingKind};
use crate::engine::replication::{ReplicaView, Warning};
use crate::engine::reporting::marker::Marker;
use crate::engine::reporting::view::PackageView;
use crate::package::kind::Guarantee;
use crate::package::{NodeName, PackageName};

pub(super) fn check(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    // Without a leader, the package states may be out of date.
    if !survey.status.stale {
        for view in active(&survey.status) {
            let mut own = placement(survey, view);
            own.extend(readiness(survey, view));
            own.extend(replicas(survey, view));
            own.extend(guarantee(survey, view));
            own.extend(providers(view));
            findings.extend(own.into_iter().map(|finding| finding.packages([&view.name])));
        }
    }
    findings.extend(standbys(survey));
    findings
}

/// After an update adds `apart_from`, two packages stay together until another node can take one of them.
fn placement(survey: &Survey, view: &PackageView) -> Vec<Finding> {
    let name = &view.name;
    let Some(owner) = &view.owner else { return Vec::new() };
    let avoids = |one, other| survey.constraints.get(one).is_some_and(|own| own.apart_from.contains(other));
    let is_neighbour =
        |other: &PackageName| survey.status.packages.iter().any(|it| it.name == *other && it.owner == view.owner);
    let avoided = survey.constraints.get(name).into_iter().flat_map(|own| &own.apart_from);
    // A mutual constraint is reported once.
    let violated = avoided.filter(|other| is_neighbour(other) && (name < *other || !avoids(*other, name)));
    let finding = |other| {
        let message = format!(
            "'{name}' must run apart from '{other}', but both are on {owner}; they would fail together, and neither \
             could start there again"
        );
        Finding::problem(
            FindingKind::Placement,
            message,
            format!("make another node eligible for one of them; see `pkgctl why {name}`"),
        )
    };
    violated.map(finding).collect()
}

/// Packages that would run nowhere after the loss of a node, as in `pkgctl plan --worst`.
fn standbys(survey: &Survey) -> Vec<Finding> {
    let mut findings = Vec::new();
    let can_take_over = survey.two_node.on && survey.cluster.nodes.iter().all(|node| node.voter);
    // The loss of quorum is reported once, not for every package.
    for (lost, loss) in survey.losses.iter().filter(|(_, loss)| loss.majority || can_take_over) {
        for stranded in loss.packages.iter().filter(|package| package.to.is_none()) {
            let name = &stranded.package;
            if needs_operator(survey, name) {
                continue;
            }
            let message = format!("'{name}' would run nowhere if {lost} failed: {}", stranded.why);
            if loss.outranked.contains(name) {
                let remedy = "this follows from its `apart_from` and `priority`; add a node if it must keep running";
                findings.push(Finding::advice(FindingKind::Stranded, message, remedy).packages([name]));
                continue;
            }
            let listed = survey.status.packages.iter().filter(|view| view.name == *name).flat_map(|view| &view.nodes);
            let is_drained =
                |node: &&NodeName| survey.cluster.nodes.iter().any(|it| it.name == **node && it.drained.is_some());
            if let Some(node) = listed.map(|node| &node.name).filter(|node| *node != lost).find(is_drained) {
                let remedy = format!("run `pkgctl node undrain {node}`; `pkgctl why {name}` shows any other obstacle");
                findings.push(Finding::problem(FindingKind::Stranded, message, remedy).packages([name]));
                continue;
            }
            let remedy = format!(
                "see `pkgctl why {name}`; re-enable its nodes with `pkgctl run {name}`, list another node with \
                 `pkgctl edit {name}`, or raise a capacity with `pkgctl node set`"
            );
            findings.push(Finding::problem(FindingKind::Stranded, message, remedy).packages([name]));
        }
    }
    findings
}

/// The results of `pkgctl check`, with one finding for all nodes that report the same defect.
fn readiness(survey: &Survey, view: &PackageView) -> Vec<Finding> {
    let name = &view.name;
    let mut findings = Vec::new();
    let mut defects: BTreeMap<_, Vec<_>> = BTreeMap::new();
    for node in survey.checks.get(name).into_iter().flatten() {
        if let Some(why) = &node.unasked
            && !node.stranger
            && !survey.is_down(&node.node)
        {
            let message = format!("cannot check '{name}' on {}: {why}", node.node);
            findings.push(Finding::problem(
                FindingKind::Incomplete,
                message,
                format!("retry with `pkgctl check {name}`"),
            ));
        }
        node.findings.iter().for_each(|defect| defects.entry(defect).or_default().push(&node.node));
    }
    findings.extend(defects.into_iter().map(|(defect, nodes)| {
        let nodes = list(nodes);
        let what = &defect.what;
        if defect.is_warning() {
            Finding::advice(FindingKind::Prerequisite, format!("'{name}' on {nodes}: {what}"), &defect.remedy)
        } else {
            Finding::problem(
                FindingKind::Prerequisite,
                format!("'{name}' cannot run on {nodes}: {what}"),
                &defect.remedy,
            )
        }
    }));
    findings
}

/// The risks of the copies. The agent reports the copies that cannot take over.
fn replicas(survey: &Survey, view: &PackageView) -> Vec<Finding> {
    let copies = survey.replicas.iter().filter(|copy| copy.package == view.name);
    let risks = copies.flat_map(copy_warnings);
    // A copy's warnings include a broken link and those of Redis, which the agent also reports.
    risks.filter(|risk| survey.findings.iter().all(|known| known.cause != risk.cause)).collect()
}

fn copy_warnings(copy: &ReplicaView) -> Vec<Finding> {
    let restart = (!copy.pending_restart.is_empty()).then(|| {
        let what = format!("a restart is pending for {}", copy.pending_restart.join(", "));
        Warning::new(false, what, format!("run `pkgctl restart {}`", copy.package))
    });
    let finding = |warning: Warning| {
        let message = format!("'{}' on {}: {}", copy.package, copy.node, warning.what);
        if warning.critical {
            Finding::problem(FindingKind::ReplicaRisk, message, warning.remedy)
        } else {
            Finding::advice(FindingKind::ReplicaRisk, message, warning.remedy)
        }
    };
    copy.warnings.iter().cloned().chain(copy.slot_warning()).chain(restart).map(finding).collect()
}

/// Whether the agent reports that a failover of the package would wait for an operator.
fn needs_operator(survey: &Survey, package: &PackageName) -> bool {
    let mut findings = survey.findings.iter();
    findings.any(|finding| finding.kind == FindingKind::ManualFailover && finding.subject.packages.contains(package))
}

/// Resources that lease expiry does not stop, on nodes that cannot be fenced.
fn guarantee(survey: &Survey, view: &PackageView) -> Option<Finding> {
    // The agent reports a failover that would wait. It starts nothing while the old owner may be active.
    if needs_operator(survey, &view.name) {
        return None;
    }
    let weak =
        view.resources.iter().filter(|one| one.resource.on.is_owner() && one.guarantee == Guarantee::Nothing.word());
    let has_hooks = weak.clone().any(|one| one.resource.hooks().is_some());
    let weak = list(weak.map(|one| one.resource.label()));
    let unfenced = survey.fences.iter().filter(|fence| fence.device.is_none()).map(|fence| &fence.node);
    let unfenced = list(unfenced.filter(|name| view.nodes.iter().any(|node| node.name == **name)));
    (!weak.is_empty() && !unfenced.is_empty()).then(|| {
        let message = format!(
            "'{}' could be active on two nodes after a failover: lease expiry does not stop {weak}, and there is no \
             fence device for {unfenced}",
            view.name
        );
        let mut remedy = "add fence devices with `pkgctl fence set`; see docs/guides/fencing.md".to_owned();
        if has_hooks {
            remedy.push_str(". For hooks that only log or notify, replace `unfenced` with `harmless = true`");
        }
        Finding::problem(FindingKind::Guarantee, message, remedy)
    })
}

/// Providers whose API has stopped answering. Clients are still served, but would not follow a failover.
fn providers(view: &PackageView) -> impl Iterator<Item = Finding> {
    view.resources.iter().filter(|one| Marker::ProviderUnanswered.marks(&one.detail)).map(|one| {
        let message = format!("traffic for '{}' might not follow a failover: {}", view.name, one.detail);
        Finding::problem(
            FindingKind::Provider,
            message,
            "check the cloud provider's status, the credentials and the rate limits",
        )
    })
}
