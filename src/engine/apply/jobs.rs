//! Keeps the records of scheduled jobs, and reports their failed, interrupted and missed runs. Nothing here moves a package.

use super::clip;
use super::step::{NewEvent, Step};
use crate::engine::lifecycle::jobs::{JobRecord, Run, RunResult, TimerReading, timers};
use crate::engine::reporting::event::EventKind;
use crate::engine::reporting::package_log::format_timestamp;
use crate::engine::scheduling::retry::is_over;
use crate::engine::{Rejected, Reply, State, Token};
use crate::package::{Millis, NodeName, PackageName, ResourceName};

/// A job that keeps failing is notified at most this often.
const NOTIFY_EVERY: Millis = Millis::from_secs(50 * 60);

pub(super) fn report(
    step: &mut Step,
    package: &PackageName,
    token: Token,
    resource: &ResourceName,
    reading: &TimerReading,
) -> Result<Reply, Rejected> {
    let entry = step.package(package)?;
    let Some(owner) = entry.owner.as_ref().filter(|owner| owner.token == token) else { return Ok(Reply::Already) };
    let Some((_, unit)) = timers(entry).find(|(name, _)| *name == resource) else { return Ok(Reply::Already) };
    let node = step.member(owner.node)?;
    let current: Vec<ResourceName> = timers(entry).map(|(name, _)| name.clone()).collect();
    let mut record = step.state.job(package, resource, unit).cloned().unwrap_or_else(|| JobRecord::new(unit, token));
    let mut reading = reading.clone();
    match record.reading.as_ref().filter(|before| record.token == token && before.activated == reading.activated) {
        // A reading of the running timer can arrive after the one of its stop.
        Some(before) if !before.is_active => return Ok(Reply::Already),
        // A stopped timer has no next run. The one that it was waiting for still counts, unless it has fired.
        Some(before) if !reading.is_active && reading.counts_from == before.counts_from => reading.due = before.due,
        Some(_) => {}
        None => begin_activation(step, package, &mut record, &reading),
    }
    if let Some(run) = &reading.run {
        record_run(step, package, &mut record, node, run);
    }
    let record = JobRecord { token, reading: Some(reading), unowned_since: None, has_silent_owner: false, ..record };
    let records = step.state.jobs.entry(package.clone()).or_default();
    records.retain(|name, _| current.contains(name));
    records.insert(resource.clone(), record);
    Ok(Reply::Done)
}

/// Accounts for the time in which the timer did not run.
fn begin_activation(step: &mut Step, package: &PackageName, record: &mut JobRecord, reading: &TimerReading) {
    interrupt(step, package, record);
    let Some(due) = record.reading.as_ref().and_then(|before| before.due).filter(|due| *due <= reading.activated)
    else {
        return;
    };
    let due = format_timestamp(due);
    let catch_up = record.catch_up(reading.activated, step.state.runs_jobs_without_quorum());
    if catch_up.is_some_and(|catch_up| catch_up.in_doubt.is_some()) {
        let why =
            format!("the run that was due at {due} is not made up, because it may have begun on a node that was lost");
        fail(step, package, record, &why);
    } else if !reading.is_persistent {
        fail(
            step,
            package,
            record,
            &format!("the run that was due at {due} was missed; `Persistent=true` would make it up"),
        );
    }
}

fn record_run(step: &mut Step, package: &PackageName, record: &mut JobRecord, node: NodeName, run: &Run) {
    let run = Run { detail: clip(&run.detail), ..run.clone() };
    let is_known = |(_, last): &(NodeName, Run)| {
        last.started == run.started && (last.result == run.result || last.result == RunResult::Interrupted)
    };
    if record.last_run.as_ref().is_some_and(is_known) {
        return;
    }
    let what = format!("the run of {} on {node}", format_timestamp(run.started));
    match run.result {
        RunResult::Running | RunResult::Skipped => {}
        RunResult::Succeeded => {
            record.problem = None;
            if record.notified.take().is_some() {
                step.record(
                    NewEvent::new(EventKind::JobSucceeded, format!("{}: {what} has succeeded", record.unit))
                        .package(package),
                );
            }
        }
        RunResult::Failed => fail(step, package, record, &format!("{what} has failed: {}", run.detail)),
        RunResult::Interrupted => fail(step, package, record, &format!("{what} was interrupted, and is not repeated")),
    }
    record.last_run = Some((node, run));
}

/// Ends a run whose own end will never be reported.
fn interrupt(step: &mut Step, package: &PackageName, record: &mut JobRecord) {
    if let Some((node, run)) = record.last_run.clone().filter(|(_, run)| run.result == RunResult::Running) {
        record_run(step, package, record, node, &Run { result: RunResult::Interrupted, ..run });
    }
}

fn fail(step: &mut Step, package: &PackageName, record: &mut JobRecord, why: &str) {
    let problem = clip(&format!("{}: {why}", record.unit));
    if record.notified.is_none_or(|at| is_over(NOTIFY_EVERY, at, step.wall)) {
        record.notified = Some(step.wall);
        step.record(NewEvent::new(EventKind::JobFailed, problem.clone()).package(package));
    }
    record.problem = Some(problem);
}

/// Called when a package has lost its owner.
pub(super) fn ownership_ends(step: &mut Step, package: &PackageName) {
    let Some(mut records) = step.state.jobs.remove(package) else { return };
    for record in records.values_mut() {
        interrupt(step, package, record);
        record.has_silent_owner |= record.unowned_since.is_some();
        record.unowned_since = Some(step.wall);
    }
    step.state.jobs.insert(package.clone(), records);
}

/// Called when a halted package is started. Nothing is made up for the time of the halt.
pub(super) fn end_halt(state: &mut State, package: &PackageName) {
    for record in state.jobs.get_mut(package).into_iter().flat_map(|records| records.values_mut()) {
        record.reading = None;
        record.problem = None;
    }
}
