//! Decides which health checks deserve a warning while their resource still counts as healthy. Pure.
//!
//! Every change of a warning is a log entry. A check that keeps alternating therefore gets one lasting warning, which changes
//! only when its longest run of failures grows.

use std::time::Duration;

use super::{CheckResult, ResourceState, Slot, Supervisor};
use crate::engine::VoterTime;
use crate::engine::replication::FailedChecks;
use crate::engine::reporting::check_warning::{CheckProblem, CheckWarning};
use crate::package::Check;

/// A check is intermittent from this run of failures on.
const INTERMITTENT_RUNS: u32 = 3;
/// Earlier runs are forgotten once the check has not failed for this long.
const STABLE_AFTER: Duration = Duration::from_secs(30);
/// A check without a result for this many intervals is overdue.
const OVERDUE_INTERVALS: u32 = 3;
/// The shortest delay that counts as overdue. A check also needs up to this long after its timeout to be killed and reported.
const OVERDUE_MIN: Duration = Duration::from_secs(2);

/// The recent results of one resource's check.
#[derive(Clone, Debug, Default)]
pub(super) struct RecentChecks {
    failures: Failures,
    /// Those of the check that the controller of a replicated resource runs itself.
    controller_failures: Failures,
    /// When the last result came, or else when the first check began.
    result_at: Option<VoterTime>,
    /// When the check in progress began.
    began_at: Option<VoterTime>,
    /// Why the first check since the last result was inconclusive.
    inconclusive: Option<String>,
}

/// Runs of consecutive failures that follow each other closely.
#[derive(Clone, Debug, Default)]
struct Failures {
    is_failing: bool,
    runs: u32,
    /// The length of the current run, or that of the longest one if the check is intermittent.
    count: u32,
    /// The error of the failure that reached `count`.
    why: String,
    stable_at: Option<VoterTime>,
}

impl Failures {
    fn record(&mut self, count: u32, why: &str, now: VoterTime) {
        if !self.is_failing {
            self.runs = if self.is_recent(now) { self.runs.saturating_add(1) } else { 1 };
            if self.runs < INTERMITTENT_RUNS {
                self.count = 0;
            }
        }
        self.is_failing = true;
        self.stable_at = Some(now + STABLE_AFTER);
        if count > self.count {
            self.count = count;
            why.clone_into(&mut self.why);
        }
    }

    fn is_recent(&self, now: VoterTime) -> bool {
        self.stable_at.is_some_and(|at| now < at)
    }

    fn problem(&self, check: &Check, now: VoterTime) -> Option<(CheckProblem, &str)> {
        let count = self.count;
        let limit = check.failures;
        if self.runs >= INTERMITTENT_RUNS && (self.is_failing || self.is_recent(now)) {
            return Some((CheckProblem::Intermittent { count, limit }, &self.why));
        }
        self.is_failing.then_some((CheckProblem::Failed { count, limit }, self.why.as_str()))
    }

    /// When the warning about an intermittent check ends, unless it fails again.
    fn ends_at(&self) -> Option<VoterTime> {
        self.stable_at.filter(|_| self.runs >= INTERMITTENT_RUNS)
    }
}

impl RecentChecks {
    pub(super) fn begin(&mut self, now: VoterTime) {
        self.began_at = Some(now);
        self.result_at.get_or_insert(now);
    }

    /// When the check in progress began.
    pub(super) fn began_at(&self) -> Option<VoterTime> {
        self.began_at
    }

    /// Called for every check that has ended.
    pub(super) fn end(&mut self, finding: &CheckResult, now: VoterTime) {
        self.began_at = None;
        if let CheckResult::Unknown { why } = finding {
            self.inconclusive.get_or_insert_with(|| why.clone());
            return;
        }
        self.result_at = Some(now);
        self.inconclusive = None;
        if *finding == CheckResult::Healthy {
            self.failures.is_failing = false;
        }
    }

    /// Called for a failure that counts towards the threshold.
    pub(super) fn count_failure(&mut self, count: u32, why: &str, now: VoterTime) {
        self.failures.record(count, why, now);
    }

    /// When the check becomes overdue, and why. One that is within its timeout is not overdue, however short its interval is.
    fn overdue(&self, check: &Check) -> Option<(VoterTime, &str)> {
        let at = self.result_at? + (check.every.duration() * OVERDUE_INTERVALS).max(OVERDUE_MIN);
        if let Some(why) = &self.inconclusive {
            return Some((at, why));
        }
        let timed_out = self.began_at? + check.timeout.duration() + OVERDUE_MIN;
        Some((at.max(timed_out), "it has outlasted its timeout, because the agent or a call of it is stalled"))
    }

    fn problems(&self, check: &Check, now: VoterTime) -> impl Iterator<Item = (CheckProblem, &str)> {
        let failed = self.controller_failures.problem(check, now).or(self.failures.problem(check, now));
        let overdue = self.overdue(check).filter(|(at, _)| *at <= now);
        failed.into_iter().chain(overdue.map(|(_, why)| (CheckProblem::Overdue, why)))
    }
}

impl Slot {
    /// The check, if the resource counts as healthy. Any other state, and the answers of a provider, have their own reports.
    fn routine_check(&self) -> Option<&Check> {
        let is_healthy = self.reported_state() == ResourceState::Up && !self.resource.uses_provider();
        self.resource.check.as_ref().filter(|_| is_healthy)
    }
}

impl Supervisor {
    /// Takes the latest results of the check that the copy's controller runs; `None` once it passes.
    pub(crate) fn controller_checked(&mut self, failed: Option<&FailedChecks>, now: VoterTime) {
        let mut slots = self.work.iter_mut().flat_map(|work| &mut work.slots);
        let Some(slot) = slots.find(|slot| slot.resource.is_replicated()) else { return };
        let failures = &mut slot.health.recent.controller_failures;
        match failed {
            Some(failed) => failures.record(failed.count, &failed.why, now),
            None => failures.is_failing = false,
        }
    }

    pub(crate) fn check_warnings(&self, now: VoterTime) -> Vec<CheckWarning> {
        let mut warnings = Vec::new();
        let Some(work) = self.monitored_work() else { return warnings };
        for slot in &work.slots {
            let Some(check) = slot.routine_check() else { continue };
            for (problem, why) in slot.health.recent.problems(check, now) {
                let resource = slot.resource.name.clone();
                warnings.push(CheckWarning { resource, token: work.token, problem, why: why.to_owned() });
            }
        }
        warnings
    }

    /// When [`Self::check_warnings`] can next change without an input.
    pub(crate) fn check_warnings_change_at(&self, now: VoterTime) -> Option<VoterTime> {
        let next = |slot: &Slot| {
            let recent = &slot.health.recent;
            let overdue = recent.overdue(slot.routine_check()?).map(|(at, _)| at);
            let times = [overdue, recent.failures.ends_at(), recent.controller_failures.ends_at()];
            times.into_iter().flatten().filter(|at| *at > now).min()
        };
        self.monitored_work()?.slots.iter().filter_map(next).min()
    }
}
