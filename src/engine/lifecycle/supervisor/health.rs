//! Schedules health checks and evaluates their results. Pure.
//!
//! A start is complete only when the first check passes, so that later resources can rely on it. After that, a resource
//! becomes unhealthy only after the configured number of consecutive failures.

use std::time::Duration;

use super::progress::MAINTENANCE_NOTE;
use super::warnings::RecentChecks;
use super::{Action, Duty, Phase, ResourceReport, ResourceState, Slot, Supervisor, Work};
use crate::engine::base::backoff::Backoff;
use crate::engine::reporting::marker::Marker;
use crate::engine::{Token, VoterTime};
use crate::package::{CheckMethod, Millis, ResourceName};

/// The initial retry interval until the first check passes. It doubles, up to the check's own interval.
const FIRST_PAUSE: Duration = Duration::from_millis(50);
/// The retry interval after an inconclusive check.
const INCONCLUSIVE_RETRY: Duration = Duration::from_millis(500);

/// The result of a health check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// The check passed.
    Healthy,
    /// The check failed or timed out.
    Unhealthy { why: String },
    /// The resource is definitely not running.
    Gone { why: String },
    /// Inconclusive: the check could not be run, or its result says nothing about the resource.
    Unknown { why: String },
}

/// The health check state of one resource.
#[derive(Clone, Debug, Default)]
pub(super) struct Health {
    /// A check is in progress.
    in_flight: bool,
    /// When the next check is due.
    next_at: Option<VoterTime>,
    /// The number of consecutive failed checks.
    failed: u32,
    /// The time of the first of those failures.
    failing_since: Option<VoterTime>,
    /// The error of the last failed check; cleared when one passes.
    last_error: Option<String>,
    /// The last check found the resource not running. For a provider: the traffic was not redirected to this node.
    pub(super) is_gone: bool,
    /// The time by which the first check must pass.
    pub(super) first_check_deadline: Option<VoterTime>,
    /// How often a further start has moved that deadline.
    pub(super) extensions: u8,
    /// The failure threshold was reached, and the resource must be restarted.
    pub(super) is_unhealthy: bool,
    /// The failure threshold was reached during maintenance, or the previous agent reported the resource as not up. No check has
    /// passed since.
    pub(super) is_reported_as_failed: bool,
    /// Set if failed checks require a stop: the time of the first failure.
    pub(super) unhealthy_since: Option<VoterTime>,
    /// Checks that must still pass before a changed check is known to work.
    unverified: u8,
    pub(super) recent: RecentChecks,
}

impl Health {
    /// Starts waiting for the first successful check, which completes the start.
    pub(super) fn await_first_check(&mut self, until: VoterTime) {
        *self = Self { first_check_deadline: Some(until), ..Self::default() };
    }

    /// Like [`Self::await_first_check`], but the result of the check in progress still counts.
    pub(super) fn await_first_check_again(&mut self, until: VoterTime) {
        *self = Self { first_check_deadline: Some(until), in_flight: self.in_flight, ..Self::default() };
    }

    pub(super) fn is_in_flight(&self) -> bool {
        self.in_flight
    }

    /// Stops waiting for the first check, because the resource is being stopped.
    pub(super) fn cancel_first_check(&mut self) {
        self.first_check_deadline = None;
    }

    /// Called when a new definition changes or removes the check.
    pub(super) fn replace_check(&mut self, has_check: bool, now: VoterTime) {
        if has_check {
            // A pending result belongs to the previous check.
            (self.unverified, self.failed, self.next_at) = (1 + u8::from(self.in_flight), 0, Some(now));
            self.recent = RecentChecks::default();
        } else {
            *self = Self { is_unhealthy: self.is_unhealthy, ..Self::default() };
        }
    }

    pub(super) fn is_verified(&self) -> bool {
        self.unverified == 0
    }

    /// Whether the first check has yet to pass.
    pub(super) fn awaits_first_check(&self) -> bool {
        self.first_check_deadline.is_some()
    }

    /// The times of the next check and of the first check's deadline.
    pub(super) fn wakes(&self) -> impl Iterator<Item = VoterTime> {
        let next_check = if self.in_flight || self.is_unhealthy { None } else { self.next_at };
        next_check.into_iter().chain(self.first_check_deadline)
    }

    fn is_due(&self, now: VoterTime) -> bool {
        !self.in_flight && !self.is_unhealthy && self.next_at.is_none_or(|at| at <= now)
    }
}

impl Slot {
    /// Whether its latest check has failed.
    pub(super) fn is_failing(&self) -> bool {
        self.health.failed > 0 && !self.resource.uses_provider()
    }

    fn is_check_due(&self, now: VoterTime) -> bool {
        self.resource.check.is_some() && (self.is_up() || self.health.awaits_first_check()) && self.health.is_due(now)
    }

    /// Why its start has failed, if its first check has not passed in time.
    pub(super) fn first_check_failure(&self, now: VoterTime) -> Option<String> {
        self.health.first_check_deadline.filter(|until| *until <= now)?;
        let last_error = self.health.last_error.as_deref().unwrap_or("no health check has completed");
        Some(format!("it was not healthy within {}: {last_error}", self.start_timeout()))
    }

    /// Ends the wait for a provider, which another node could not reach either. Returns the note to report.
    pub(super) fn run_unconfirmed(&mut self) -> Option<String> {
        self.resource.uses_provider().then(|| {
            (self.state, self.health.first_check_deadline) = (ResourceState::Up, None);
            format!(
                "{}: {}",
                self.resource.name,
                self.health
                    .last_error
                    .get_or_insert_with(|| format!("{}: the command has not finished", Marker::ProviderUnconfirmed))
            )
        })
    }

    /// The detail to report, including any pending health problem.
    pub(super) fn shown(&self) -> String {
        if let Some(detail) = self.external.detail() {
            return detail;
        }
        match &self.health.last_error {
            Some(last_error) if self.resource.uses_provider() => last_error.clone(),
            Some(last_error) if self.health.awaits_first_check() => {
                format!("{}; not healthy yet: {last_error}", self.detail)
            }
            Some(last_error) if self.health.is_reported_as_failed => format!("unhealthy: {last_error}"),
            Some(_) | None => self.detail.clone(),
        }
    }
}

impl Work {
    /// The times at which checks are due or must have passed.
    pub(super) fn check_times(&self) -> impl Iterator<Item = VoterTime> {
        self.slots.iter().filter(|slot| slot.resource.check.is_some()).flat_map(|slot| slot.health.wakes())
    }

    /// Begins the next check that is due.
    fn next_check(&mut self, now: VoterTime) -> Option<Action> {
        let slot = self.slots.iter_mut().find(|slot| slot.is_check_due(now))?;
        slot.health.in_flight = true;
        slot.health.recent.begin(now);
        Some(Action::Check { resource: slot.resource.clone(), token: self.token, session: self.session })
    }

    /// Stops an unhealthy resource so that it can be restarted.
    pub(super) fn stop_unhealthy(&mut self) -> Option<Action> {
        let slot = self.slots.iter_mut().find(|slot| slot.health.is_unhealthy)?;
        slot.state = ResourceState::Stopping;
        slot.end_external_control();
        Some(Action::Stop { resource: slot.resource.clone(), token: self.token, session: self.session })
    }
}

impl Supervisor {
    /// Whether a start or an update is waiting for the resource's check to pass.
    pub(crate) fn awaits_check(&self, name: &ResourceName) -> bool {
        let mut slots = self.work.iter().flat_map(|work| &work.slots);
        slots
            .any(|slot| slot.resource.name == *name && (slot.health.awaits_first_check() || !slot.health.is_verified()))
    }

    /// Continues from the previous agent's last report. A resource that was not up counts as failed until its check passes.
    pub(crate) fn adopt_failures(&mut self, reported: &[ResourceReport]) {
        if !reported.is_empty() {
            self.last_report.record(reported);
        }
        let slots = self.work.iter_mut().flat_map(|work| &mut work.slots);
        for slot in slots.filter(|slot| slot.is_up() && slot.resource.check.is_some()) {
            slot.health.is_reported_as_failed |=
                reported.iter().any(|it| it.name == slot.resource.name && it.state != ResourceState::Up);
        }
    }

    /// Brings the next check of a resource forward.
    pub(crate) fn check_now(&mut self, name: &ResourceName, now: VoterTime) {
        let slots = self.work.iter_mut().flat_map(|work| &mut work.slots);
        for slot in slots.filter(|slot| slot.resource.name == *name && slot.is_up() && slot.health.failed == 0) {
            slot.health.next_at = slot.health.next_at.min(Some(now));
        }
    }

    /// The work whose resources are checked: that of the current ownership, unless it is stopping or has failed.
    pub(super) fn monitored_work(&self) -> Option<&Work> {
        let Duty::Own { token, .. } = &self.duty else { return None };
        let stays =
            |work: &&Work| work.release_outcome.is_none() && matches!(work.phase, Phase::Starting | Phase::Running);
        self.work.as_ref().filter(|work| work.token == *token && !work.update.has_failed()).filter(stays)
    }

    /// The next check that is due.
    pub(super) fn next_check(&mut self, now: VoterTime) -> Option<Action> {
        self.monitored_work()?;
        self.work.as_mut()?.next_check(now)
    }

    /// Processes the result of a check.
    pub(super) fn checked(&mut self, name: &ResourceName, token: Token, finding: CheckResult, now: VoterTime) {
        let Some(work) = self.work.as_mut().filter(|work| work.token == token) else { return };
        let Some(slot) = work.slots.iter_mut().find(|slot| slot.resource.name == *name) else { return };
        if !slot.health.in_flight {
            return;
        }
        let Some(check) = slot.resource.check.clone() else { return };
        // An adopted resource has no previous result, so its first one is reported.
        let previous = slot.health.next_at.map(|_| slot.health.last_error.clone());
        slot.health.in_flight = false;
        let began_at = slot.health.recent.began_at().unwrap_or(now);
        slot.health.recent.end(&finding, now);
        slot.health.next_at = Some(now + check.every.duration());
        slot.health.last_error = match &finding {
            CheckResult::Healthy => None,
            CheckResult::Unhealthy { why } | CheckResult::Gone { why } => Some(why.clone()),
            CheckResult::Unknown { .. } => slot.health.last_error.take(),
        };
        slot.health.unverified = slot.health.unverified.saturating_sub(u8::from(finding == CheckResult::Healthy));
        slot.health.is_gone = matches!(finding, CheckResult::Gone { .. });
        match (finding, slot.health.awaits_first_check()) {
            (CheckResult::Unknown { .. }, _) => {
                slot.health.next_at = Some(now + INCONCLUSIVE_RETRY.min(check.every.duration()))
            }
            (_, false) if slot.resource.uses_provider() => {
                if previous.as_ref() != Some(&slot.health.last_error) {
                    let last_error =
                        slot.health.last_error.as_deref().unwrap_or("the provider sends traffic to this node");
                    let note = format!("{name}: {last_error}");
                    self.reports.push(work.report(note));
                }
            }
            (CheckResult::Healthy, true) => {
                slot.health.first_check_deadline = None;
                slot.health.failed = 0;
                slot.state = ResourceState::Up;
                work.report_recovery(name, &mut self.reports);
            }
            (CheckResult::Healthy, false) => {
                slot.health.failed = 0;
                if std::mem::take(&mut slot.health.is_reported_as_failed) {
                    let note = format!("{} is healthy again", slot.resource.label());
                    self.reports.push(work.report(note));
                }
            }
            (CheckResult::Unhealthy { why } | CheckResult::Gone { why }, true) => {
                // A command on the host may restart the service each time that it fails.
                let is_on_host = matches!(check.question, CheckMethod::HostCommand(_));
                let first = if is_on_host { check.every.duration() } else { FIRST_PAUSE };
                let backoff = Backoff { first, max: check.every.duration() };
                slot.health.next_at = Some(now + backoff.nth(slot.health.failed));
                slot.health.failed += 1;
                // Most services need a moment to become healthy, so only a longer wait is reported, once.
                if slot.health.failed == SLOW_START_CHECKS && !slot.is_manual {
                    let note = format!("{} has started but is not healthy yet: {why}", slot.resource.label());
                    self.reports.push(work.report(note));
                }
            }
            (CheckResult::Unhealthy { why } | CheckResult::Gone { why }, false) => {
                if slot.health.failed == 0 || slot.health.failing_since.is_none() {
                    // A hung service has been down for the whole timeout.
                    slot.health.failing_since = Some(began_at);
                }
                slot.health.failed += 1;
                slot.health.recent.count_failure(slot.health.failed.min(check.failures), &why, now);
                if slot.health.is_gone || slot.health.failed >= check.failures {
                    self.became_unhealthy(name, &why, now);
                }
            }
        }
    }

    fn became_unhealthy(&mut self, name: &ResourceName, why: &str, now: VoterTime) {
        let Some(work) = self.work.as_mut().filter(|work| work.release_outcome.is_none()) else { return };
        let Some(slot) = work.slots.iter_mut().find(|slot| slot.resource.name == *name) else { return };
        let name = slot.resource.label();
        let failed = slot.health.failed;
        if work.is_in_maintenance {
            if !std::mem::replace(&mut slot.health.is_reported_as_failed, true) {
                self.reports.push(work.report(format!("{name} is unhealthy: {why}; {MAINTENANCE_NOTE}")));
            }
            return;
        }
        slot.health.unhealthy_since = slot.health.failing_since;
        let problem = match failed {
            1 => format!("{name} is unhealthy: {why}"),
            _ => format!("{name} is unhealthy: {failed} consecutive checks failed: {why}"),
        };
        if work.update.handles_failures() {
            return work.give_up(problem, &mut self.reports);
        }
        // Storage and addresses cannot be restarted while other resources use them.
        let may_restart = slot.has_processes();
        match slot.may_restart(now) {
            Some(pause) if may_restart => {
                slot.health.is_unhealthy = true;
                slot.restart_cause = slot.resource.is_replicated().then(|| why.to_owned());
                slot.detail = format!("unhealthy, restarting: {why}");
                let count = slot.restarts.count();
                let when = if pause.is_zero() { String::new() } else { format!(" in {}", Millis::from(pause)) };
                let note = format!("{problem}; restarting it in place{when} (restart {count} in the restart window)");
                work.mark_unstable();
                self.reports.push(work.report(note));
            }
            Some(_) | None => work.give_up(problem, &mut self.reports),
        }
    }
}

/// The number of failed checks after which a slow start is reported.
const SLOW_START_CHECKS: u32 = 4;
