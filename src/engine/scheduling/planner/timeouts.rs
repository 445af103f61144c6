//! Ends what lasts only for a time: failures, shutdown announcements, maintenance, drains and waits for a stop.

use super::{FAILURE_LASTS, Observations, Plan};
use crate::engine::model::state::{Eligibility, State};
use crate::engine::scheduling::maintenance::LONG_AFTER;
use crate::engine::scheduling::retry::{Failures, is_over};
use crate::engine::{Command, Feature};
use crate::package::Millis;

/// How long a shutdown announcement is valid.
const SHUTDOWN_ANNOUNCEMENT_TTL: Millis = Millis(2 * 60 * 1000);

/// Makes failed nodes eligible again after their backoff, or after ten minutes at level 1. A failure that predates
/// level 2 has no count, and is cleared immediately after the upgrade.
pub(super) fn clear_old_failures(state: &State, seen: &Observations, plan: &mut Plan) {
    let uncounted_pause = if state.supports(Feature::FailureBackoff) { Millis(0) } else { FAILURE_LASTS };
    for (package, entry) in &state.packages {
        for (node, eligibility) in &entry.eligibility {
            let Eligibility::Failed { since, .. } = eligibility else { continue };
            let pause = entry.failures.get(node).map_or(uncounted_pause, Failures::pause);
            if is_over(pause, *since, seen.wall) {
                let command = Command::ClearFailure { package: package.clone(), node: node.clone() };
                plan.propose(command, format!("{pause} have passed since it failed on {node}"));
            }
        }
    }
}

/// Cancels the shutdown announcements of nodes that are still up after [`SHUTDOWN_ANNOUNCEMENT_TTL`].
pub(super) fn cancel_stale_shutdowns(state: &State, seen: &Observations, plan: &mut Plan) {
    for (session, ending) in &state.ending {
        if is_over(SHUTDOWN_ANNOUNCEMENT_TTL, ending.since, seen.wall) {
            let command = Command::ReportShutdown { session: *session, ends: false, stops: false };
            let why = format!("the node announced a shutdown {SHUTDOWN_ANNOUNCEMENT_TTL} ago and is still up");
            plan.propose(command, why);
        }
    }
}

/// Ends maintenance and drains whose period has expired, and warns of long maintenance.
pub(super) fn end_directives(state: &State, seen: &Observations, plan: &mut Plan) {
    for (scope, directive) in state.worked_on() {
        if directive.is_over(seen.wall) {
            let why = format!("the maintenance period that {} set for {scope} has expired", directive.by);
            plan.propose(Command::EndMaintenance { scope }, why);
        } else if state.supports(Feature::OpenMaintenance) && directive.is_due_for_warning(seen.wall) {
            plan.propose(Command::WarnOfMaintenance { scope }, format!("it has lasted for {LONG_AFTER}"));
        }
    }
    for (node, directive) in &state.drained {
        if directive.is_over(seen.wall)
            && let Some(member) = state.nodes.get(node)
        {
            let why = format!("the drain period set by {} has expired", directive.by);
            plan.propose(Command::UndrainNode { node: member.name.clone() }, why);
        }
    }
}

/// Lets the packages start whose former owners have had their time to stop them.
pub(super) fn end_stop_waits(state: &State, seen: &Observations, plan: &mut Plan) {
    for (package, awaiting) in &state.awaiting {
        if let Some(limit) = state.wait_limit(awaiting)
            && is_over(limit, awaiting.since, seen.wall)
        {
            let command = Command::EndStopWait { package: package.clone(), session: awaiting.session };
            plan.propose(command, format!("{limit} have passed since the lease expired"));
        }
    }
}
