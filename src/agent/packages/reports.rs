//! Delivers an owner's reports and its release to the log, in order.

use std::collections::VecDeque;
use std::time::Duration;

use openraft::AsyncRuntime;

use super::duties::Part;
use super::runner::Runner;
use super::{LocalPackages, PackageEvent};
use crate::agent::context::PROPOSAL_WITHIN;
use crate::agent::event_loop::Event;
use crate::agent::platform::Platform;
use crate::engine::lifecycle::supervisor::{Report, Turn};
use crate::engine::model::command::{Command, ReleaseOutcome};
use crate::engine::reporting::marker::forced_stop;
use crate::engine::{LogIndex, SessionId, State, Token, VoterTime};
use crate::package::{Millis, PackageName};
use crate::raft::ProposeError;
use crate::resource::OperationError;

/// Delay before resending a report that may not have been committed.
const RESEND_AFTER: Duration = Duration::from_millis(100);
/// Reports kept while one is being delivered; the oldest is dropped first.
const REPORTS_MAX: usize = 32;

#[derive(Default)]
pub(super) struct ReportQueue {
    pending: VecDeque<PendingReport>,
    is_delivering: bool,
    /// The latest report that was committed.
    delivered: Option<DeliveredReport>,
    /// A forced stop is among the undelivered reports.
    has_forced_stop: bool,
    /// The release that waits for that report, which the log would refuse afterwards.
    deferred_release: Option<Release>,
    /// The note of the latest report, which may not have been delivered.
    pub last_note: String,
}

struct PendingReport {
    report: Report,
    /// Time since this node learned of the ownership.
    after: Millis,
    turns: Vec<Turn>,
}

#[derive(Debug)]
pub(crate) struct DeliveredReport {
    report: Report,
    after: Millis,
    /// Its entry in the log.
    index: LogIndex,
}

impl DeliveredReport {
    /// Whether an older report has replaced this one. A proposal that has timed out can reach the log after its retry.
    fn is_overwritten(&self, state: &State, package: &PackageName) -> bool {
        let Report { token, phase, resources, note } = &self.report;
        let Some(stored) = state.packages.get(package).and_then(|entry| entry.report.as_ref()) else { return false };
        state.applied >= self.index && stored.token == *token && !stored.has_content(*phase, resources, note)
    }
}

pub(super) struct Release {
    /// The action's sequence number.
    pub number: u64,
    pub token: Token,
    pub session: SessionId,
    pub outcome: ReleaseOutcome,
}

impl ReportQueue {
    pub(super) fn is_delivered(&self) -> bool {
        !self.is_delivering && self.pending.is_empty()
    }

    /// The oldest pending report. Without one, the latest is repeated if the log has lost it.
    fn next(&mut self, state: &State, package: &PackageName) -> Option<PendingReport> {
        if let Some(pending) = self.pending.pop_front() {
            return Some(pending);
        }
        let DeliveredReport { report, after, .. } = self.delivered.take_if(|it| it.is_overwritten(state, package))?;
        Some(PendingReport { report, after, turns: Vec::new() })
    }
}

impl Runner {
    pub(super) fn collect_reports(&mut self, now: VoterTime) {
        let queue = &mut self.reports;
        for report in self.supervisor.reports() {
            let since = self.learned.filter(|(token, _)| *token == report.token).map(|(_, at)| now.since(at));
            let after = Millis::from(since.unwrap_or_default());
            queue.last_note.clone_from(&report.note);
            queue.has_forced_stop |= forced_stop(&report.note).is_some();
            queue.pending.push_back(PendingReport { report, after, turns: self.course.take() });
            if queue.pending.len() > REPORTS_MAX {
                queue.pending.pop_front();
            }
        }
    }
}

impl<P: Platform> LocalPackages<P> {
    /// Delivers the oldest report. Only one is in flight at a time.
    pub(super) fn deliver_report(&mut self, part: &Part) {
        let queue = self.runners.get_mut(part).map(|runner| &mut runner.reports);
        let Some(queue) = queue.filter(|queue| !queue.is_delivering) else { return };
        let next = self.cx.read(|state| queue.next(state, &part.package));
        let Some(PendingReport { report, after, turns }) = next else { return };
        queue.is_delivering = true;
        let package = part.package.clone();
        let line = report.line();
        tracing::info!(%package, token = %report.token, "{line}");
        self.cx.platform.log_line(&package, &line);
        let Report { token, phase, resources, note } = report.clone();
        let steps = turns.iter().map(|turn| turn.told(self.cx.now())).collect();
        let entry = self.cx.entry(Command::Report { package, token, phase, resources, after, note, steps });
        let part = part.clone();
        self.cx.spawn("package report", |cx| async move {
            // The displayed status depends on the latest report, so retry until it is committed or fails permanently.
            let delivered = loop {
                let error = match cx.consensus.submit(entry.clone(), PROPOSAL_WITHIN).await {
                    Ok(committed) => break Some(DeliveredReport { report, after, index: committed.index }),
                    Err(error) => error,
                };
                tracing::debug!(package = %part.package, %error, "report not delivered");
                cx.send(Event::Proposed { is_committed: false });
                match error {
                    ProposeError::NotLeader { .. } | ProposeError::NoLeader { .. } | ProposeError::Unknown { .. } => {
                        P::Rt::sleep(RESEND_AFTER).await;
                    }
                    ProposeError::TooLarge { .. } | ProposeError::LevelTooLow { .. } | ProposeError::Fatal { .. } => {
                        break None;
                    }
                }
            };
            cx.send(Event::Proposed { is_committed: true });
            cx.send(Event::Package(PackageEvent::Reported { part, delivered }));
        });
    }

    pub(super) fn reported(&mut self, part: &Part, delivered: Option<DeliveredReport>) {
        let Some(runner) = self.runner_mut(part) else { return };
        let queue = &mut runner.reports;
        queue.is_delivering = false;
        queue.delivered = delivered;
        queue.has_forced_stop &= !queue.pending.is_empty();
        if queue.has_forced_stop {
            return;
        }
        if let Some(release) = queue.deferred_release.take()
            && release.number == runner.action
        {
            self.release(part, release);
        }
    }

    /// Has the keeper record the token as released, and then commits the release.
    pub(super) fn release(&mut self, part: &Part, release: Release) {
        let Some(runner) = self.runners.get_mut(part) else { return };
        if runner.reports.has_forced_stop {
            runner.reports.deferred_release = Some(release);
            return;
        }
        let Some(node) = self.cx.read(|state| Some(state.nodes.get(&self.cx.me)?.name.clone())) else { return };
        let Release { number, token, session, outcome } = release;
        let package = part.package.clone();
        let steps = runner.course.turns().iter().map(|turn| turn.told(self.cx.now())).collect();
        let entry = self.cx.entry(Command::Release { package: package.clone(), token, session, outcome, steps });
        self.spawn_action(part, number, |cx| async move {
            let _stopping = cx.keeper_host.ops.interruptions.begin_stop(&package, None).await;
            cx.keeper_host.record_release(package.clone(), token).await?;
            // A command that waits for the release must see a failure of the former owner's hooks.
            cx.keeper_host.report_hooks(&cx.consensus, &package, &node).await;
            // Any reply, even a rejection, means that the ownership has ended in the log.
            match cx.consensus.submit(entry, PROPOSAL_WITHIN).await {
                Ok(_) => Ok(String::new()),
                Err(error) => {
                    Err(OperationError::Failed(format!("cannot record yet that the package was released: {error}")))
                }
            }
        });
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::apply::tests::Log;
    use crate::engine::model::state::Phase;

    fn p1() -> PackageName {
        PackageName::new("p1").unwrap()
    }

    fn commit(log: &mut Log, report: &Report) {
        let Report { token, phase, resources, note } = report.clone();
        log.say(Command::Report { package: p1(), token, phase, resources, after: Millis(0), note, steps: Vec::new() });
    }

    #[test]
    fn a_report_is_repeated_only_if_a_late_duplicate_has_replaced_it() {
        let mut log = Log::three();
        log.run();
        let token = log.assign(0);
        let starting = Report { token, phase: Phase::Starting, resources: Vec::new(), note: "starting".to_owned() };
        let running = Report { phase: Phase::Running, note: "a note that is clipped ".repeat(100), ..starting.clone() };
        commit(&mut log, &starting);
        let lagging = log.state.clone();
        commit(&mut log, &running);
        let delivered = DeliveredReport { report: running.clone(), after: Millis(0), index: log.state.applied };
        let mut queue = ReportQueue { delivered: Some(delivered), ..ReportQueue::default() };
        let mut next = |state: &State| queue.next(state, &p1()).map(|pending| pending.report);

        assert_eq!(next(&lagging), None);
        assert_eq!(next(&log.state), None);
        commit(&mut log, &starting);
        assert_eq!(next(&log.state), Some(running));
    }
}
