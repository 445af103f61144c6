//! Records a package's failures and its recovery from them. Nothing is stored before level 7.

use super::owner::OwnerReport;
use super::step::Step;
use crate::engine::model::command::{RESOURCES_MAX, ReleaseOutcome};
use crate::engine::model::state::{Cause, Phase, ResourceState};
use crate::engine::reporting::check_warning::CheckWarning;
use crate::engine::reporting::event::StepEnd;
use crate::engine::reporting::marker::Marker;
use crate::engine::reporting::recovery::{PastFailure, RestartReport};
use crate::engine::scheduling::dependencies::bases;
use crate::engine::{NodeId, Rejected, Reply, Token};
use crate::package::{NodeName, PackageName};

/// Called when the package gets an owner.
pub(super) fn assigned(step: &mut Step, package: &PackageName) {
    step.state.change_recovery(package, |recovery| {
        recovery.is_first_start = true;
        recovery.restarts = RestartReport::default();
    });
}

/// A failure has interrupted the service. Until the package runs again, its downtime is not planned.
pub(super) fn failed(step: &mut Step, package: &PackageName, why: &str) {
    let cause = step.cause(why);
    step.state.change_recovery(package, |recovery| {
        let since = recovery.failure.as_ref().map_or(cause.since, |first| first.since);
        recovery.failure = Some(Cause { since, ..cause });
    });
}

/// An operator starts a package that was down, which is planned work.
pub(super) fn start_requested(step: &mut Step, package: &PackageName) {
    step.state.change_recovery(package, |recovery| recovery.failure = None);
}

/// Called for each new report of the owner.
pub(super) fn reported(step: &mut Step, package: &PackageName, owner: &NodeName, report: &OwnerReport) {
    let are_all_up = report.resources.iter().all(|resource| resource.state == ResourceState::Up);
    match report.phase {
        Phase::Running if are_all_up => return runs(step, package, owner),
        Phase::Starting if are_all_up => return,
        Phase::Running | Phase::Starting | Phase::Stopping | Phase::Held => {}
    }
    // A copy that is demoted for a restart exits, and an operator may stop a resource during maintenance.
    let is_expected = Marker::PlannedRestart.marks(report.note) || step.state.maintenance.of(package).is_some();
    if !is_expected && report.steps.iter().any(|resource| resource.end == StepEnd::Failed) {
        failed(step, package, report.note);
    }
}

fn runs(step: &mut Step, package: &PackageName, owner: &NodeName) {
    let Some(failures) = step.state.packages.get(package).map(|entry| entry.failures.clone()) else { return };
    step.state.change_recovery(package, |recovery| {
        // If the package runs again where it has just failed, the other failures of this outage may have had the same cause.
        let outage = recovery.failure.take().map(|failure| failure.since);
        let has_failed_in_outage = |node| failures.get(node).zip(outage).is_some_and(|(it, since)| it.last >= since);
        recovery.failed_nodes.retain(|node, _| failures.contains_key(node));
        for node in failures.keys() {
            if node == owner {
                recovery.failed_nodes.insert(node.clone(), PastFailure::Resolved);
            } else if has_failed_in_outage(owner) && has_failed_in_outage(node) {
                recovery.failed_nodes.insert(node.clone(), PastFailure::Inconclusive);
            }
        }
        recovery.is_first_start = false;
    });
}

/// Called before the ownership of `holder` ends.
pub(super) fn releasing(step: &mut Step, package: &PackageName, holder: &NodeName, outcome: &ReleaseOutcome) {
    match outcome {
        ReleaseOutcome::Failed { reason } => {
            failed(step, package, &format!("failed on {holder}: {reason}"));
            step.state.change_recovery(package, |recovery| {
                let kind = if recovery.is_first_start { PastFailure::StartFailed } else { PastFailure::Inconclusive };
                recovery.failed_nodes.insert(holder.clone(), kind);
            });
        }
        ReleaseOutcome::Stopped => {
            if let Some(why) = unplanned_stop(step, package) {
                failed(step, package, &why);
            }
        }
    }
}

/// The cause of a graceful stop that a failure has forced: the owner cannot serve clients, or a dependency has failed.
fn unplanned_stop(step: &Step, package: &PackageName) -> Option<String> {
    let entry = step.state.packages.get(package)?;
    if let Some(switchover) = &entry.owner.as_ref()?.moving_to
        && switchover.why.is_failover()
    {
        return Some(switchover.why.to_string());
    }
    let base = bases(step.state, entry).into_iter().find(|base| step.state.failure(base).is_some())?;
    Some(format!("its dependency '{}' has failed", base.definition.name))
}

/// Replaces the owner's report on restarts in place.
pub(super) fn report_restarts(
    step: &mut Step,
    package: &PackageName,
    token: Token,
    report: &RestartReport,
) -> Result<Reply, Rejected> {
    super::owner::current(step, package, token)?;
    let mut report = report.clone();
    report.counts.truncate(RESOURCES_MAX);
    step.state.change_recovery(package, |recovery| recovery.restarts = report);
    Ok(Reply::Done)
}

/// Replaces a node's warnings about the package's health checks.
pub(super) fn report_checks(
    step: &mut Step,
    package: &PackageName,
    node: NodeId,
    warnings: &[CheckWarning],
) -> Result<Reply, Rejected> {
    step.member(node)?;
    step.package(package)?;
    let mut nodes = step.state.check_warnings.remove(package).unwrap_or_default();
    if warnings.is_empty() {
        nodes.remove(&node);
    } else {
        nodes.insert(node, CheckWarning::bounded(warnings.iter().cloned()));
    }
    if !nodes.is_empty() {
        step.state.check_warnings.insert(package.clone(), nodes);
    }
    Ok(Reply::Done)
}
