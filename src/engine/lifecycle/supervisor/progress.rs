//! The supervisor's transitions: the effect of each input, and the choice of the next action.

use std::collections::BTreeSet;

use super::health::Health;
use super::restarts::STABLE_UPTIME;
use super::{
    Action, Busy, Duty, EarlyExit, Ended, Lost, Opening, REFUSED_MAX, REFUSED_RETRY, Report, STOP_RETRY, Settled, Slot,
    Supervisor, Work,
};
use crate::engine::model::command::ReleaseOutcome;
use crate::engine::model::state::{Phase, ResourceState};
use crate::engine::reporting::marker::Marker;
use crate::engine::{SessionId, Token, VoterTime};
use crate::package::kind::Hold;
use crate::package::text::same_resources;
use crate::package::{Millis, Package, ResourceName};

/// Appended to reports of problems during maintenance.
pub(super) const MAINTENANCE_NOTE: &str = "no action is taken because the package is in maintenance";

impl Supervisor {
    pub(super) fn adopt(&mut self, token: Token, up: &BTreeSet<ResourceName>, said: Option<Phase>, now: VoterTime) {
        let (Duty::Own { token: wanted, session, definition, .. }
        | Duty::Yield { token: wanted, session, definition, .. }) = &self.duty
        else {
            return;
        };
        if *wanted != token || self.work.is_some() {
            return;
        }
        let stays = matches!(self.duty, Duty::Own { .. });
        let mut work = Work::new(token, *session, definition.as_ref().clone(), Phase::Running);
        work.is_in_maintenance = matches!(self.duty, Duty::Own { is_in_maintenance: true, .. });
        for slot in work.slots.iter_mut().filter(|s| up.contains(&s.resource.name)) {
            slot.detail = "found running".to_owned();
            // The first check is known to have passed only if the package was reported as running.
            match slot.resource.check {
                // During maintenance, a unit's leash is open even if the operator has stopped the unit.
                Some(_) if work.is_in_maintenance && slot.resource.hold().unit().is_some() => {
                    (slot.state, slot.is_manual) = (ResourceState::Starting, true);
                    slot.health.await_first_check(now + slot.open_timeout());
                }
                Some(_) if stays && said != Some(Phase::Running) => {
                    slot.health.await_first_check(now + slot.resource.start_timeout.duration());
                    slot.state = ResourceState::Starting;
                }
                Some(_) | None => slot.state = ResourceState::Up,
            }
        }
        // If the previous agent did not report `Running`, this one does so once all resources are up.
        if said != Some(Phase::Running) || !work.slots.iter().all(Slot::is_up) {
            work.phase = Phase::Starting;
        }
        if matches!(self.duty, Duty::Yield { .. }) {
            work.mark_possibly_starting();
        }
        self.work = Some(work);
    }

    pub(super) fn done(&mut self, detail: String, now: VoterTime) {
        let Some(busy) = self.busy.take() else { return };
        let Some(work) = self.work.as_mut() else { return };
        match busy {
            Busy::Starting { name, until } => {
                work.started(&name, detail, until, now);
                let token = work.token;
                match self.early_exit.take() {
                    None => work.report_recovery(&name, &mut self.reports),
                    Some(EarlyExit::Exited { ended, failure }) => self.exited(&name, token, ended, failure, now),
                    Some(EarlyExit::Lapsed(why)) => self.lapsed(&name, token, why, now),
                }
            }
            Busy::Stopping(name) => {
                if !detail.is_empty() {
                    self.reports.push(work.report(format!("{name}: {detail}")));
                }
                work.set(&name, ResourceState::Down, detail);
                work.slots.iter_mut().filter(|slot| slot.resource.name == name).for_each(|slot| slot.lost = None);
            }
            Busy::Releasing => work.released = true,
        }
    }

    pub(super) fn failed(&mut self, why: String, now: VoterTime) {
        let Some(busy) = self.busy.take() else { return };
        let Some(work) = self.work.as_mut() else { return };
        match busy {
            Busy::Starting { name, .. } => {
                work.set(&name, ResourceState::Failed, why.clone());
                work.give_up(work.start_failure(&name, &why), &mut self.reports);
            }
            Busy::Stopping(name) => {
                work.set(&name, ResourceState::Failed, why.clone());
                work.phase = Phase::Held;
                work.retry_at = Some(now + STOP_RETRY);
                self.reports.push(work.report(held_note(&work.label(&name), &why)));
            }
            Busy::Releasing => work.retry_at = Some(now + STOP_RETRY),
        }
    }

    /// Reports what a start is waiting for, so that it does not appear to hang.
    pub(super) fn waits(&mut self, name: &ResourceName, token: Token, why: &str) {
        if !self.is_starting(name) {
            return;
        }
        let Some(work) = self.work.as_mut().filter(|work| work.token == token) else { return };
        work.slots.iter_mut().filter(|slot| slot.resource.name == *name).for_each(|slot| slot.detail = why.to_owned());
        self.reports.push(work.report(format!("{name}: {why}")));
    }

    /// Processes the result of an opening, such as an address's conflict probe.
    pub(super) fn opened(&mut self, name: &ResourceName, token: Token, settled: Settled, now: VoterTime) {
        let Some(work) = self.work.as_mut().filter(|w| w.token == token) else { return };
        // Ignore the result if the resource has since been stopped or has lapsed.
        if !work.slots.iter().any(|s| s.resource.name == *name && s.opening_until().is_some()) {
            return;
        }
        match settled {
            Settled::Done { detail } => {
                work.mark_open(name, detail);
                work.report_recovery(name, &mut self.reports);
            }
            Settled::Failed { why } => {
                work.set(name, ResourceState::Failed, why.clone());
                if work.release_outcome.is_none() {
                    work.give_up(work.start_failure(name, &why), &mut self.reports);
                }
            }
            Settled::Refused { why } => {
                work.set(name, ResourceState::Down, why);
                work.retry_at = Some(now + REFUSED_RETRY);
            }
        }
    }

    /// Fails the starts, openings and first checks that have timed out. Their resources are then stopped like any
    /// other.
    pub(super) fn end_overdue(&mut self, now: VoterTime) {
        let Some(work) = &self.work else { return };
        let why = |slot: &Slot| {
            let late = format!("it was not up within {}", slot.start_timeout());
            match slot.resource.hold().starting() {
                Some(what) => format!("{late}: {what}"),
                None => late,
            }
        };
        let opening = work.slots.iter().filter(|s| s.opening_until().is_some_and(|until| until <= now));
        let opening: Vec<_> = opening.map(|slot| (slot.resource.name.clone(), why(slot))).collect();
        let token = work.token;
        let starting = match &self.busy {
            Some(Busy::Starting { name, until }) if *until <= now => {
                work.slots.iter().find(|s| s.resource.name == *name).map(why)
            }
            Some(Busy::Starting { .. } | Busy::Stopping(_) | Busy::Releasing) | None => None,
        };
        let overdue =
            work.slots.iter().filter_map(|slot| Some((slot.resource.name.clone(), slot.first_check_failure(now)?)));
        for (name, why) in overdue.collect::<Vec<_>>() {
            self.fail_start(&name, why);
        }
        for (name, why) in opening {
            self.opened(&name, token, Settled::Failed { why }, now);
        }
        if let Some(why) = starting {
            self.failed(why, now);
        }
    }

    /// Fails a completed start whose processes turned out not to be contained. Returns false if the resource keeps running.
    pub(crate) fn reject_start(&mut self, name: &ResourceName, token: Token, why: String) -> bool {
        let applies = self.work.as_ref().is_some_and(|work| work.token == token && !work.is_in_maintenance);
        if applies && self.monitored_work().is_some() {
            self.fail_start(name, why);
        }
        applies
    }

    fn fail_start(&mut self, name: &ResourceName, why: String) {
        let Some(work) = &mut self.work else { return };
        // A switchover is rolled back if the provider still sends the traffic to the previous owner.
        let slot = work
            .slots
            .iter_mut()
            .find(|slot| slot.resource.name == *name)
            .filter(|slot| !(self.can_return && slot.health.is_gone));
        if let Some(note) = slot.and_then(Slot::run_unconfirmed) {
            return self.reports.push(work.report(note));
        }
        work.set(name, ResourceState::Failed, why.clone());
        if work.release_outcome.is_none() {
            work.give_up(work.start_failure(name, &why), &mut self.reports);
        }
    }

    /// Clears elapsed timers, so that [`Supervisor::wake`] no longer returns them.
    pub(super) fn end_pauses(&mut self, now: VoterTime) {
        let slots = self.work.iter_mut().flat_map(|work| &mut work.slots);
        slots.for_each(|slot| slot.restarts.end_pause(now));
        if let Some(work) = &mut self.work {
            work.update.end_pause(now);
        }
    }

    /// Whether the result of this resource's start is still pending.
    pub(super) fn is_starting(&self, name: &ResourceName) -> bool {
        match &self.busy {
            Some(Busy::Starting { name: starting, .. }) => starting == name,
            Some(Busy::Stopping(_) | Busy::Releasing) | None => false,
        }
    }

    /// Handles an unexpected exit. `failure` is why a replica's controller has ended its service, and is reported instead of the exit.
    pub(crate) fn exited(
        &mut self,
        name: &ResourceName,
        token: Token,
        ended: Ended,
        failure: Option<String>,
        now: VoterTime,
    ) {
        let starting = self.is_starting(name);
        let Some(work) = self.work.as_mut().filter(|w| w.token == token) else { return };
        if starting {
            self.early_exit = Some(EarlyExit::Exited { ended, failure });
            return;
        }
        let keep = work.phase == Phase::Running || work.phase == Phase::Starting;
        let Some(slot) = work.slots.iter_mut().find(|s| s.resource.name == *name) else { return };
        // The stop of a unit ends its leash, which is no failure during a restart or an update.
        if slot.state == ResourceState::Stopping && work.update.is_stopping() {
            return;
        }
        let name = slot.resource.label();
        let soon = slot.restarts.stable_at().is_some_and(|at| now < at);
        let is_program = matches!(slot.resource.hold(), Hold::Program(_));
        let remedy = match ended.remedy(soon) {
            Some(remedy) if is_program => format!("; {remedy}"),
            Some(_) | None => String::new(),
        };
        slot.state = ResourceState::Down;
        slot.health = Health::default();
        slot.end_external_control();
        let problem = match &failure {
            Some(why) => format!("{name} is unhealthy: {why}"),
            None => format!("{name} terminated with {ended}"),
        };
        slot.detail = match &failure {
            Some(why) => format!("unhealthy: {why}"),
            None => format!("terminated unexpectedly with {ended}"),
        };
        if !keep || work.release_outcome.is_some() {
            return;
        }
        if work.is_in_maintenance {
            return self.reports.push(work.report(format!("{problem}; {MAINTENANCE_NOTE}")));
        }
        // The copy was demoted for a planned restart, which is not a failure.
        if slot.resource.is_replicated() && slot.resource.on.is_owner() && ended.is_well {
            (work.phase, work.is_up_reported) = (Phase::Starting, false);
            slot.detail = "waiting for the copy to restart".to_owned();
            return self.reports.push(work.report(Marker::PlannedRestart.to_string()));
        }
        // Another start would end in the same way. An update is undone at the first exit.
        if (work.phase == Phase::Starting && ended.is_in_background()) || work.update.is_starting() {
            return work.give_up(format!("{problem}{remedy}"), &mut self.reports);
        }
        if let Some(pause) = slot.may_restart(now) {
            slot.restart_cause = failure;
            let count = slot.restarts.count();
            let what = if pause.is_zero() {
                "restarting it in place".to_owned()
            } else {
                let pause = Millis::from(pause);
                slot.detail = format!("{}; restarting after {pause}", slot.detail);
                format!("it keeps exiting soon after starting and will be restarted in place in {pause}")
            };
            work.mark_unstable();
            // Give the advice only once.
            let remedy = if count == 1 { remedy } else { String::new() };
            let note = format!("{problem}; {what} (restart {count} in the restart window){remedy}");
            self.reports.push(work.report(note));
        } else if failure.is_some() {
            work.give_up(problem, &mut self.reports);
        } else {
            let why = format!("{problem} and has reached its restart limit on this node{remedy}");
            work.give_up(why, &mut self.reports);
        }
    }

    /// Handles a refusal by a lease rule (no valid lease, or another session), which is not a failure of the resource.
    /// Either the end of the session is reported shortly, or the lease returns and a retry succeeds. After
    /// [`REFUSED_MAX`] without either, the package is released.
    pub(super) fn refused(&mut self, why: String, now: VoterTime) {
        let Some(busy) = self.busy.take() else { return };
        let Some(work) = self.work.as_mut() else { return };
        match busy {
            Busy::Starting { name, .. } => work.refused(&name, why, now, &mut self.reports),
            // The resource may still be up, so the stop or release is retried.
            Busy::Stopping(_) | Busy::Releasing => {}
        }
        work.retry_at = Some(now + REFUSED_RETRY);
    }

    /// Handles a resource that was stopped by its deadline, the guard or an external unmount. If the session is still
    /// live, for example because another nft transaction delayed the guard, the resource gets a full start. A short
    /// delay lets the end of the session be reported first.
    pub(super) fn lapsed(&mut self, name: &ResourceName, token: Token, why: String, now: VoterTime) {
        let starting = self.is_starting(name);
        let Some(work) = self.work.as_mut().filter(|w| w.token == token) else { return };
        if starting {
            self.early_exit = Some(EarlyExit::Lapsed(why));
            return;
        }
        work.set(name, ResourceState::Down, why);
        work.mark_unstable();
        let storage = |slot: &&mut Slot| slot.resource.name == *name && slot.is_storage();
        work.slots.iter_mut().filter(storage).for_each(|slot| slot.lost = Some(Lost::Unreported));
        work.retry_at = Some(now + REFUSED_RETRY);
    }

    pub(super) fn session_over(&mut self, session: SessionId) {
        if self.work.as_ref().is_some_and(|w| w.session == session) {
            // The kernel has stopped the resources, and the log has ended the ownership or will. Late results are
            // dropped.
            self.work = None;
            self.busy = None;
            self.duty = Duty::None;
        }
    }
}

impl Work {
    /// A resource's name for messages.
    fn label(&self, name: &ResourceName) -> String {
        let slot = self.slots.iter().find(|slot| slot.resource.name == *name);
        slot.map_or_else(|| name.to_string(), |slot| slot.resource.label())
    }

    fn start_failure(&self, name: &ResourceName, why: &str) -> String {
        let failure = format!("{} did not start: {why}", self.label(name));
        let slot = self.slots.iter().find(|slot| slot.resource.name == *name);
        match slot.and_then(|slot| slot.restart_cause.as_ref()) {
            Some(cause) => format!("{failure}; cause of the restart: {cause}"),
            None => failure,
        }
    }

    fn set(&mut self, name: &ResourceName, state: ResourceState, detail: String) {
        if let Some(slot) = self.slots.iter_mut().find(|s| s.resource.name == *name) {
            if state != ResourceState::Starting {
                slot.end_external_control();
            }
            slot.state = state;
            slot.detail = detail;
            slot.opening = None;
            slot.health = Health::default();
        }
    }

    /// Marks an opened resource as up, or as awaiting its first check.
    fn mark_open(&mut self, name: &ResourceName, detail: String) {
        let Some(slot) = self.slots.iter_mut().find(|s| s.resource.name == *name) else { return };
        let until = if slot.resource.check.is_some() { slot.opening_until() } else { None };
        self.set(name, if until.is_some() { ResourceState::Starting } else { ResourceState::Up }, detail);
        let slot = self.slots.iter_mut().find(|s| s.resource.name == *name);
        slot.into_iter().zip(until).for_each(|(slot, until)| slot.health.await_first_check(until));
    }

    fn started(&mut self, name: &ResourceName, detail: String, until: VoterTime, now: VoterTime) {
        self.refused_since = None;
        if let Some(slot) = self.slots.iter_mut().find(|s| s.resource.name == *name) {
            slot.detail = detail;
            slot.restart_cause = None;
            self.update.record_start(&slot.resource);
            if slot.opens() {
                slot.opening = Some(Opening::Due);
            } else {
                slot.lost = None;
                slot.restarts.record_start(now);
                match slot.resource.check {
                    Some(_) => slot.health.await_first_check(until),
                    None => slot.state = ResourceState::Up,
                }
            }
        }
    }

    /// Handles a refused start. If remains of lost storage prevent it, the cause is reported and there is no time
    /// limit.
    fn refused(&mut self, name: &ResourceName, why: String, now: VoterTime, reports: &mut Vec<Report>) {
        let is_lost = self.slots.iter().any(|slot| slot.resource.name == *name && slot.lost.is_some());
        let is_news = self.slots.iter().any(|slot| slot.resource.name == *name && slot.detail != why);
        self.set(name, ResourceState::Down, why.clone());
        if is_lost {
            if is_news {
                reports.push(self.report(format!("{name} cannot be restarted yet: {why}")));
            }
            return;
        }
        let since = *self.refused_since.get_or_insert(now);
        if now.since(since) >= REFUSED_MAX && self.release_outcome.is_none() {
            let time = Millis::from(REFUSED_MAX);
            self.give_up(format!("{} was not allowed to start for {time}: {why}", self.label(name)), reports);
        }
    }

    /// Reports and counts a loss of storage, once the session is known to be live. Returns false if the restart limit
    /// is reached.
    fn report_loss(&mut self, index: usize, now: VoterTime, reports: &mut Vec<Report>) -> bool {
        let slot = &mut self.slots[index];
        if slot.lost != Some(Lost::Unreported) {
            return true;
        }
        slot.lost = Some(Lost::Reported);
        let said = format!("{} is lost: {}", slot.resource.name, slot.detail);
        match slot.may_restart(now) {
            Some(_) => {
                self.phase = Phase::Starting;
                reports.push(self.report(format!("{said}; restarting it")));
                true
            }
            None => {
                self.give_up(format!("{said}; the restart limit has been reached"), reports);
                false
            }
        }
    }

    /// Reports a resource that has come up while the package is already running.
    pub(super) fn report_recovery(&self, name: &ResourceName, reports: &mut Vec<Report>) {
        let up = self.slots.iter().any(|s| s.resource.name == *name && s.is_up());
        if up && self.phase == Phase::Running {
            let what = if self.update.is_starting() { "has started" } else { "is running again" };
            reports.push(self.report(format!("{} {what}", self.label(name))));
        }
    }

    /// The times at which work is due without any input.
    pub(super) fn wakes(&self) -> impl Iterator<Item = VoterTime> {
        let slots = self.slots.iter().flat_map(|s| s.opening_until().into_iter().chain(s.restarts.pause_ends()));
        let waits =
            self.is_up_reported && self.phase == Phase::Starting && self.slots.iter().all(|slot| self.is_settled(slot));
        let stays = if waits { self.stable_at() } else { None };
        self.retry_at.into_iter().chain(stays).chain(self.update.wake()).chain(slots)
    }

    pub(super) fn give_up(&mut self, reason: String, reports: &mut Vec<Report>) {
        if self.is_in_maintenance {
            return reports.push(self.report(format!("{reason}; {MAINTENANCE_NOTE}")));
        }
        if self.update.handles_failures() {
            self.fail_update(&reason);
            return reports.push(self.report(reason));
        }
        self.phase = Phase::Stopping;
        self.release_outcome = Some(ReleaseOutcome::Failed { reason: reason.clone() });
        reports.push(self.report(reason));
    }

    /// Whether no work remains: the resources are down, and the ownership has also ended in the replicated state.
    pub(super) fn is_over(&self, duty: &Duty) -> bool {
        if self.is_everywhere() || (self.released && !self.has_started_release) {
            return self.released;
        }
        let current = match duty {
            Duty::Own { token, .. } | Duty::Yield { token, .. } => *token == self.token,
            Duty::None => false,
        };
        let down = self.slots.iter().all(|s| !s.may_be_up());
        !current && down
    }

    /// The action that is due.
    pub(super) fn next(&mut self, duty: &Duty, now: VoterTime, reports: &mut Vec<Report>) -> Option<Action> {
        if self.released || self.retry_at.is_some_and(|at| at > now) {
            return None;
        }
        self.retry_at = None;
        match duty {
            Duty::Own { token, definition, .. } if *token == self.token && self.release_outcome.is_none() => {
                self.go_up(definition, now, reports)
            }
            Duty::Own { .. } | Duty::Yield { .. } | Duty::None => self.go_down(duty, reports),
        }
    }

    /// Whether the next action is a start that may be deferred, with no more urgent action due.
    pub(super) fn starts_next(&self, duty: &Duty, now: VoterTime) -> bool {
        let Duty::Own { token, definition, .. } = duty else { return false };
        let goes_up =
            *token == self.token && self.release_outcome.is_none() && !self.released && !self.is_in_maintenance;
        let due =
            |slot: &Slot| slot.is_to_be_started() && !self.is_withheld(slot) && slot.restarts.pause_ends().is_none();
        let opens = self.slots.iter().any(|slot| slot.opening == Some(Opening::Due) || slot.health.is_unhealthy);
        let is_due = self.retry_at.is_none_or(|at| at <= now) && self.slots.iter().any(due);
        let is_updated =
            || self.update.is_active() || !same_resources(&self.definition.resources, &definition.resources);
        goes_up && !opens && is_due && !is_updated() && self.false_advertisement().is_none()
    }

    fn go_up(&mut self, definition: &Package, now: VoterTime, reports: &mut Vec<Report>) -> Option<Action> {
        if !self.is_in_maintenance {
            let stop = self.redefine(definition, now, reports).or_else(|| self.stop_for_update(now, reports));
            if stop.is_some() || self.update.has_failed() {
                return stop;
            }
        }
        let limit = if self.is_in_maintenance { None } else { self.update.limit() };
        self.update_manual_control();
        if let Some(slot) = self.slots.iter_mut().find(|s| s.opening == Some(Opening::Due)) {
            slot.opening = Some(Opening::InProgress { until: now + slot.open_timeout() });
            let resource = slot.resource.clone();
            return Some(Action::Open { resource, token: self.token, session: self.session });
        }
        if self.is_in_maintenance && !self.slots.iter().all(Slot::is_up) {
            return None;
        }
        if let Some(stop) = self.stop_advertising().or_else(|| self.stop_unhealthy()) {
            return Some(stop);
        }
        let is_due = |slot: &Slot| slot.is_to_be_started() && !self.is_withheld(slot);
        if let Some(index) = self.slots.iter().take(limit.unwrap_or(usize::MAX)).position(is_due) {
            // A resource may rely on all earlier ones.
            let waits_for_service = self.slots[index].resource.is_advertisement() && !self.is_serving();
            let waits_for_check = self.slots[..index].iter().any(|slot| slot.health.awaits_first_check());
            if waits_for_service || waits_for_check || self.awaits_copy(&self.slots[index]) {
                return None;
            }
            if !self.report_loss(index, now, reports) {
                self.release_outcome.as_ref()?;
                return self.go_down(&Duty::None, reports);
            }
            let slot = &mut self.slots[index];
            if slot.restarts.pause_ends().is_some() {
                return None;
            }
            slot.state = ResourceState::Starting;
            slot.prepare_start();
            let resource = slot.resource.clone();
            self.cancel_stop(reports);
            return Some(Action::Start { resource, token: self.token, session: self.session });
        }
        self.verify_update(now, reports);
        if self.phase != Phase::Running && limit.is_none() && self.slots.iter().all(|slot| self.is_settled(slot)) {
            if self.stable_at().is_none_or(|at| at <= now) {
                self.phase = Phase::Running;
                reports.push(self.report("running".to_owned()));
            } else if !self.is_up_reported {
                self.is_up_reported = true;
                let time = Millis::from(STABLE_UPTIME);
                reports.push(self.report(format!(
                    "all resources are up; the package counts as running once they have stayed up for {time}"
                )));
            }
        }
        None
    }

    /// Returns to `Starting` if a stop was cancelled.
    fn cancel_stop(&mut self, reports: &mut Vec<Report>) {
        match self.phase {
            Phase::Starting | Phase::Running => {}
            Phase::Stopping | Phase::Held => {
                self.phase = Phase::Starting;
                self.is_up_reported = false;
                reports.push(self.report("the stop was cancelled; starting again on this node".to_owned()));
            }
        }
    }

    /// When all programs will have reached their minimum uptime; `None` if there is none to wait for.
    pub(super) fn stable_at(&self) -> Option<VoterTime> {
        self.slots.iter().filter_map(|slot| slot.restarts.stable_at()).max()
    }

    fn go_down(&mut self, duty: &Duty, reports: &mut Vec<Report>) -> Option<Action> {
        if self.phase == Phase::Running || self.phase == Phase::Starting {
            self.phase = Phase::Stopping;
            let note = match duty {
                Duty::Yield { why, .. } => why.clone(),
                Duty::Own { .. } | Duty::None => "this node no longer owns the package".to_owned(),
            };
            reports.push(self.report(note));
        }
        if let Some(stop) = self.stop_after(0) {
            return Some(stop);
        }
        let has_failed = matches!(self.release_outcome, Some(ReleaseOutcome::Failed { .. }));
        let is_retried = self.is_alone && has_failed && !self.has_started_release;
        if self.is_everywhere() || (is_retried && matches!(duty, Duty::Own { token, .. } if *token == self.token)) {
            self.released = true;
            return None;
        }
        self.has_started_release = true;
        // From here on the keeper refuses this token, so the ownership must end even if the duty changes.
        let outcome = self.release_outcome.get_or_insert(ReleaseOutcome::Stopped).clone();
        Some(Action::Release { token: self.token, session: self.session, outcome })
    }

    /// The next stop in reverse order, sparing the first `keep` resources.
    pub(super) fn stop_after(&mut self, keep: usize) -> Option<Action> {
        let index = self.slots.iter().rposition(Slot::may_be_up).filter(|index| *index >= keep)?;
        Some(self.stop_at(index))
    }

    pub(super) fn stop_at(&mut self, index: usize) -> Action {
        let slot = &mut self.slots[index];
        slot.health.cancel_first_check();
        slot.end_external_control();
        slot.state = ResourceState::Stopping;
        slot.opening = None;
        Action::Stop { resource: slot.resource.clone(), token: self.token, session: self.session }
    }
}

fn held_note(name: &str, why: &str) -> String {
    format!("{name} did not stop: {why}; the package cannot start elsewhere, and the stop is retried every 2 s")
}
