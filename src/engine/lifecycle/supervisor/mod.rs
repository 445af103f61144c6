//! The state machine that starts, monitors and stops one package on one node. It turns inputs into actions and performs
//! no I/O.
//!
//! The leader chooses the owner, and the owner's supervisor does the rest. Resources start in order and stop in
//! reverse. A program that exits is restarted in place up to its limit, with backoff. A failed start releases the
//! package, and a failed stop holds it on this node. Lease deadlines are enforced by the keeper.
//!
//! A package is reported as `running` once all resources are up *and* its programs have stayed up for a minimum time
//! (`restarts`). That wait delays only the report. A resource with a `check` is up once the check passes, and is then
//! checked periodically (`health`). A failed or missing result is a warning before it has any effect (`warnings`).
//!
//! Every-node resources have a separate supervisor on each node. It has no ownership to release, and retries
//! indefinitely. The owner's supervisor learns from it when not to advertise (`steering`) or promote (`local_copy`).
//!
//! Only one start, stop or release is in progress at a time; checks and *openings* run concurrently. Opening an address
//! means probing the network for conflicts before it may carry traffic, and later resources start meanwhile. Results,
//! exits, lapses and new duties arrive as an [`Input`], and [`Supervisor::next`] returns the next action.
//!
//! A release first stops every resource (rule 20), because a previous agent's start may still be in progress. A start
//! that a lease rule refuses is not a failure.

mod duty;
mod exit;
mod external;
mod health;
mod local_copy;
mod manual;
mod progress;
mod reporting;
mod restarts;
mod steering;
mod transitions;
mod update;
mod warnings;

pub(crate) use self::duty::why_stopped;
pub use self::external::UnitActivity;
pub(crate) use self::external::UnitCheck;
pub(crate) use self::restarts::STABLE_UPTIME;
pub use duty::{Duty, duty};
pub(crate) use duty::{Grounds, duty_everywhere, reason_to_leave, reason_to_stop};
pub use exit::Ended;
pub use health::CheckResult;
pub(crate) use transitions::Course;
pub use transitions::Turn;

use std::collections::BTreeSet;
use std::time::Duration;

use self::external::External;
use self::health::Health;
use self::reporting::LastReport;
use self::restarts::Restarts;
use self::update::Update;
use crate::engine::lifecycle::rollout::Stage;
use crate::engine::model::command::ReleaseOutcome;
use crate::engine::model::state::{Phase, ResourceReport, ResourceState};
use crate::engine::reporting::recovery::RestartCount;
use crate::engine::{SessionId, Token, VoterTime};
use crate::package::kind::Hold;
use crate::package::{On, Package, Resource, ResourceName};

/// An event for the supervisor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Input {
    /// A new goal from the replicated state.
    Duty(Duty),
    /// The resources that the keeper was already running when the agent attached. It must follow the first duty and
    /// precede the first [`Supervisor::next`].
    Adopt {
        token: Token,
        up: BTreeSet<ResourceName>,
        /// The phase last reported under this ownership, if any.
        said: Option<Phase>,
    },
    /// The start, stop or release in progress has finished.
    Settled(Settled),
    /// The start in progress is waiting for a prerequisite, such as a device.
    Waits { resource: ResourceName, token: Token, why: String },
    /// An [`Action::Open`] has ended.
    Opened { resource: ResourceName, token: Token, settled: Settled },
    /// A program exited unexpectedly.
    Exited { resource: ResourceName, token: Token, ended: Ended },
    /// An [`Action::Check`] has ended.
    Checked { resource: ResourceName, token: Token, finding: CheckResult },
    /// The resource was stopped by the lease deadline, or from outside pkgctl.
    Lapsed { resource: ResourceName, token: Token, why: String },
    /// The session has ended, and all its resources are down.
    SessionOver { session: SessionId },
    /// The time returned by [`Supervisor::wake`] has come.
    Tick,
}

/// The result of an action.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Settled {
    Done {
        /// Text for the status, such as `pid 4711`.
        detail: String,
    },
    Failed {
        why: String,
    },
    /// A lease rule forbids the action at present.
    Refused {
        why: String,
    },
}

/// An operation that the caller must perform.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Action {
    /// Start this resource under this ownership.
    Start { resource: Resource, token: Token, session: SessionId },
    /// Complete the start of this resource, concurrently with other actions. The result is [`Input::Opened`].
    Open { resource: Resource, token: Token, session: SessionId },
    /// Run this resource's health check, concurrently with other actions. The result is [`Input::Checked`].
    Check { resource: Resource, token: Token, session: SessionId },
    /// Stop this resource gracefully.
    Stop {
        /// The resource as it was defined when it started.
        resource: Resource,
        token: Token,
        session: SessionId,
    },
    /// Have the keeper record the token, then put the release into the log (rules 20 and 21).
    Release { token: Token, session: SessionId, outcome: ReleaseOutcome },
}

/// A change of status to report to the cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Report {
    pub token: Token,
    pub phase: Phase,
    /// Each resource, in start order.
    pub resources: Vec<ResourceReport>,
    /// A description of the change.
    pub note: String,
}

impl Report {
    /// The report as a log line, with the phase where the note does not imply it: `stopping: n1 was disabled by root`.
    pub fn line(&self) -> String {
        match self.phase {
            Phase::Starting | Phase::Running => self.note.clone(),
            Phase::Stopping | Phase::Held => format!("{}: {}", self.phase.word(), self.note),
        }
    }
}

/// The delay before a failed stop is retried.
pub(crate) const STOP_RETRY: Duration = Duration::from_secs(2);

/// The delay before a start is retried after a refusal or lapse. It lets the end of the session be reported first.
pub(crate) const REFUSED_RETRY: Duration = Duration::from_millis(100);

/// How long starts may be refused before another node is tried, because the lease may never be granted.
pub(crate) const REFUSED_MAX: Duration = Duration::from_secs(5);

/// How often lost storage is restarted in place before another node is tried.
const LOSSES_MAX: u32 = 3;
/// The window for [`LOSSES_MAX`].
const LOSSES_WITHIN: Duration = Duration::from_secs(600);

/// The window in which restarts of every-node resources are counted. They have no limit.
const COUNTED_WITHIN: Duration = Duration::from_secs(600);

/// Supervises one package on this node.
#[derive(Clone, Debug, Default)]
pub(crate) struct Supervisor {
    duty: Duty,
    stage: Stage,
    /// The package would return to its previous owner if this start failed.
    can_return: bool,
    /// The every-node resources on this node are down.
    is_local_service_down: bool,
    /// The copy on this node is being stopped on purpose.
    is_local_copy_stopping: bool,
    /// No other node can take over, so a failed package starts again here instead of being released.
    is_alone: bool,
    /// The supervised ownership and its resources, if there is one.
    work: Option<Work>,
    /// The start, stop or release in progress.
    busy: Option<Busy>,
    /// An exit or lapse of the starting resource that arrived before the start's result, which uses a different
    /// channel. It is processed once the start completes.
    early_exit: Option<EarlyExit>,
    /// A start is due but the caller has not allowed it yet.
    held_back: bool,
    /// The backoff for failed starts that are retried here, because no other node can take over.
    attempts: Restarts,
    reports: Vec<Report>,
    last_report: LastReport,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Busy {
    Starting {
        name: ResourceName,
        /// The start fails at this time.
        until: VoterTime,
    },
    Stopping(ResourceName),
    Releasing,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum EarlyExit {
    Exited { ended: Ended, failure: Option<String> },
    Lapsed(String),
}

#[derive(Clone, Debug)]
struct Work {
    token: Token,
    session: SessionId,
    /// The definition its resources were started from.
    definition: Package,
    slots: Vec<Slot>,
    phase: Phase,
    /// "All resources are up" has been reported, although the minimum uptime may not have passed.
    is_up_reported: bool,
    /// Set once the ownership must end: the outcome that the release will report.
    release_outcome: Option<ReleaseOutcome>,
    retry_at: Option<VoterTime>,
    /// Since when starts have been refused.
    refused_since: Option<VoterTime>,
    released: bool,
    /// The keeper may have recorded the token as released.
    has_started_release: bool,
    /// See [`Supervisor::set_alone`].
    is_alone: bool,
    /// See [`Supervisor::set_local_copy_stopping`].
    is_local_copy_stopping: bool,
    /// The package is in maintenance: resources are monitored, but neither started nor stopped after a failure.
    is_in_maintenance: bool,
    /// Health ports and routes stay closed, because the every-node resources are down.
    withholds_advertisements: bool,
    update: Update,
}

#[derive(Clone, Debug)]
struct Slot {
    resource: Resource,
    state: ResourceState,
    detail: String,
    /// The first part of the start is done, and an [`Action::Open`] must complete it.
    opening: Option<Opening>,
    restarts: Restarts,
    /// Why a replicated resource is being restarted in place. Its copy is usually refused then, which would hide the cause.
    restart_cause: Option<String>,
    /// The storage was lost while the session may be live. Parts of it may remain, so it still requires a stop.
    lost: Option<Lost>,
    health: Health,
    /// Somebody else starts and stops it, until maintenance or a package upgrade ends.
    is_manual: bool,
    external: External,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Lost {
    /// Not reported yet, because the cause may be the end of the session.
    Unreported,
    Reported,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Opening {
    Due,
    /// The opening fails at `until`.
    InProgress {
        until: VoterTime,
    },
}

impl Supervisor {
    /// Processes an input.
    pub fn handle(&mut self, input: Input, now: VoterTime) {
        match input {
            Input::Duty(duty) => self.set_duty(duty),
            Input::Adopt { token, up, said } => self.adopt(token, &up, said, now),
            Input::Settled(Settled::Done { detail }) => self.done(detail, now),
            Input::Settled(Settled::Failed { why }) => self.failed(why, now),
            Input::Settled(Settled::Refused { why }) => self.refused(why, now),
            Input::Waits { resource, token, why } => self.waits(&resource, token, &why),
            Input::Opened { resource, token, settled } => self.opened(&resource, token, settled, now),
            Input::Exited { resource, token, ended } => self.exited(&resource, token, ended, None, now),
            Input::Checked { resource, token, finding } => self.checked(&resource, token, finding, now),
            Input::Lapsed { resource, token, why } => self.lapsed(&resource, token, why, now),
            Input::SessionOver { session } => self.session_over(session),
            Input::Tick => {}
        }
    }

    /// The resources that it currently supervises, in start order.
    pub(crate) fn resources(&self) -> &[Resource] {
        self.work.as_ref().map_or(&[], |work| &work.definition.resources)
    }

    /// The resources that are believed to be up, with their token.
    pub fn up(&self) -> Vec<(ResourceName, Token)> {
        let up = |work: &Work| {
            let slots = work.slots.iter().filter(|slot| slot.is_up());
            slots.map(|slot| (slot.resource.name.clone(), work.token)).collect()
        };
        self.work.as_ref().map_or_default(up)
    }

    #[cfg(test)]
    pub(crate) fn next(&mut self, now: VoterTime) -> Option<Action> {
        self.next_within(now, true)
    }

    /// The next action that is due and can begin. Call it until it returns `None`.
    ///
    /// Starts are deferred unless `may_start`. A start's timeout begins only when it is returned.
    pub(crate) fn next_within(&mut self, now: VoterTime, may_start: bool) -> Option<Action> {
        self.held_back = false;
        self.end_overdue(now);
        self.end_pauses(now);
        if let Some(check) = self.next_check(now) {
            return Some(check);
        }
        let due = if self.busy.is_some() { None } else { self.due(now, may_start) };
        let Some(action) = due else {
            self.correct_last_report(now);
            return None;
        };
        self.early_exit = None;
        self.busy = match &action {
            Action::Start { resource, .. } => {
                Some(Busy::Starting { name: resource.name.clone(), until: now + resource.start_timeout.duration() })
            }
            Action::Open { .. } | Action::Check { .. } => None,
            Action::Stop { resource, .. } => Some(Busy::Stopping(resource.name.clone())),
            Action::Release { .. } => Some(Busy::Releasing),
        };
        Some(action)
    }

    fn due(&mut self, now: VoterTime, may_start: bool) -> Option<Action> {
        loop {
            self.begin_duty(now);
            let work = self.work.as_mut()?;
            work.withholds_advertisements = self.is_local_service_down && !work.is_in_maintenance;
            work.is_alone = self.is_alone;
            work.is_local_copy_stopping = self.is_local_copy_stopping;
            work.enter(self.stage, &mut self.reports);
            if !may_start && work.starts_next(&self.duty, now) {
                self.held_back = true;
                return None;
            }
            let action = work.next(&self.duty, now, &mut self.reports);
            // Every-node resources have no release, so their duty can begin again immediately.
            if action.is_some() || !work.is_over(&self.duty) {
                return action;
            }
        }
    }

    /// Sets whether this node belongs to a pair and has lost its peer, so that no release could be committed.
    pub(crate) fn set_alone(&mut self, is_alone: bool) {
        self.is_alone = is_alone;
    }

    /// Whether all resources are down permanently, although the release may not be committed.
    pub(crate) fn has_stopped(&self) -> bool {
        self.work.as_ref().is_none_or(|work| work.has_started_release)
    }

    /// The present state, without a note. None if no resources are supervised.
    pub(crate) fn current_report(&self) -> Option<Report> {
        self.work.as_ref().map(|work| work.report(String::new()))
    }

    /// Whether a start is due but was deferred by [`Self::next_within`].
    pub(crate) fn is_held_back(&self) -> bool {
        self.held_back
    }

    /// The time by which the caller must deliver [`Input::Tick`].
    pub fn wake(&self) -> Option<VoterTime> {
        let start = match &self.busy {
            Some(Busy::Starting { until, .. }) => Some(*until),
            Some(Busy::Stopping(_) | Busy::Releasing) | None => None,
        };
        let work =
            self.work.iter().flat_map(Work::wakes).chain(self.monitored_work().into_iter().flat_map(Work::check_times));
        start.into_iter().chain(work).chain(self.last_report.wake()).min()
    }

    /// Removes and returns the pending reports, oldest first.
    pub fn reports(&mut self) -> Vec<Report> {
        self.last_report.record_pending(&self.reports);
        std::mem::take(&mut self.reports)
    }

    /// The resources that were restarted within their restart window.
    pub(crate) fn restart_counts(&self, now: VoterTime) -> Vec<RestartCount> {
        let count = |slot: &Slot| {
            let (limit, window) = slot.restart_limit()?;
            let recent = u32::try_from(slot.restarts.expiries(window, now).count()).ok().filter(|count| *count > 0)?;
            Some(RestartCount { resource: slot.resource.name.clone(), recent, remaining: limit.saturating_sub(recent) })
        };
        self.work.iter().flat_map(|work| &work.slots).filter_map(count).collect()
    }

    /// When [`Self::restart_counts`] next changes by itself.
    pub(crate) fn restart_counts_change_at(&self, now: VoterTime) -> Option<VoterTime> {
        let first = |slot: &Slot| slot.restarts.expiries(slot.restart_limit()?.1, now).next();
        self.work.iter().flat_map(|work| &work.slots).filter_map(first).min()
    }

    /// Whether the processes of this resource are being stopped because its health check has failed.
    pub(crate) fn is_stopping_unhealthy(&self, name: &ResourceName) -> bool {
        let mut slots = self.work.iter().flat_map(|work| &work.slots);
        let is_unhealthy = |slot: &Slot| slot.health.unhealthy_since.is_some() && slot.has_processes();
        matches!(&self.busy, Some(Busy::Stopping(stopping)) if stopping == name)
            && slots.any(|slot| slot.resource.name == *name && is_unhealthy(slot))
    }

    /// Each resource's reported state and, if failed checks require its stop, the time of the first failure.
    pub fn states(&self) -> impl Iterator<Item = (&ResourceName, ResourceState, Option<VoterTime>)> {
        let slots = self.work.iter().flat_map(|work| &work.slots);
        slots.map(|slot| (&slot.resource.name, slot.reported_state(), slot.health.unhealthy_since))
    }

    /// Whether no resources are supervised and no action is in progress.
    pub(crate) fn is_idle(&self) -> bool {
        self.work.is_none() && self.busy.is_none()
    }

    fn set_duty(&mut self, duty: Duty) {
        let is_in_maintenance = matches!(duty, Duty::Own { is_in_maintenance: true, .. });
        self.work.iter_mut().for_each(|work| work.is_in_maintenance = is_in_maintenance);
        self.duty = duty;
    }

    fn begin_duty(&mut self, now: VoterTime) {
        let over = self.work.take_if(|work| work.is_over(&self.duty));
        if self.work.is_some() {
            return;
        }
        let failed = over.as_ref().filter(|work| work.release_outcome.is_some()).map(|work| work.token);
        if over.is_some_and(|work| work.is_everywhere()) && matches!(self.duty, Duty::Yield { .. }) {
            self.duty = Duty::None;
        }
        self.work = match &self.duty {
            Duty::Own { token, session, definition, is_in_maintenance } => {
                let mut work = Work::new(*token, *session, definition.as_ref().clone(), Phase::Starting);
                work.is_in_maintenance = *is_in_maintenance;
                if failed == Some(*token) {
                    work.retry_at = self.attempts.allow(u32::MAX, COUNTED_WITHIN, now).map(|pause| now + pause);
                } else {
                    self.reports.push(work.report("starting".to_owned()));
                }
                self.attempts.record_start(work.retry_at.unwrap_or(now));
                Some(work)
            }
            // No resource is known to be up, but the keeper may still be executing a previous agent's start.
            Duty::Yield { token, session, definition, .. } => {
                let mut work = Work::new(*token, *session, definition.as_ref().clone(), Phase::Stopping);
                work.mark_possibly_starting();
                Some(work)
            }
            Duty::None => None,
        };
    }
}

impl Work {
    fn new(token: Token, session: SessionId, definition: Package, phase: Phase) -> Self {
        let slots = definition.resources.iter().cloned().map(Slot::down).collect();
        Self {
            token,
            session,
            definition,
            slots,
            phase,
            is_up_reported: false,
            release_outcome: None,
            retry_at: None,
            refused_since: None,
            released: false,
            has_started_release: false,
            is_alone: false,
            is_local_copy_stopping: false,
            is_in_maintenance: false,
            withholds_advertisements: false,
            update: Update::default(),
        }
    }

    /// Marks every resource as possibly starting, so that it is stopped before the release. Stopping a resource that is
    /// not running is harmless.
    fn mark_possibly_starting(&mut self) {
        for slot in self.slots.iter_mut().filter(|slot| !slot.may_be_up()) {
            slot.state = ResourceState::Starting;
            slot.detail = "may still be starting".to_owned();
        }
    }

    /// Whether this supervises every-node resources, which have no ownership.
    fn is_everywhere(&self) -> bool {
        self.session == SessionId::NONE
    }

    /// Called when a resource is about to restart. Every-node resources leave `Running` until they are stable again,
    /// because placement relies on that phase.
    fn mark_unstable(&mut self) {
        if self.is_everywhere() && self.phase == Phase::Running {
            (self.phase, self.is_up_reported) = (Phase::Starting, true);
        }
    }

    fn report(&self, note: String) -> Report {
        let resources = self.slots.iter().map(Slot::report).collect();
        Report { token: self.token, phase: self.phase, resources, note }
    }
}

impl Slot {
    fn down(resource: Resource) -> Self {
        Self {
            resource,
            state: ResourceState::Down,
            detail: String::new(),
            opening: None,
            restarts: Restarts::default(),
            restart_cause: None,
            lost: None,
            health: Health::default(),
            is_manual: false,
            external: External::default(),
        }
    }

    fn report(&self) -> ResourceReport {
        ResourceReport { name: self.resource.name.clone(), state: self.reported_state(), detail: self.shown() }
    }

    /// An unhealthy resource is reported as starting until its restart is complete, and as failed while maintenance prevents that.
    fn reported_state(&self) -> ResourceState {
        if self.is_manual && self.state == ResourceState::Starting {
            return ResourceState::Down;
        }
        match self.state {
            _ if self.health.is_unhealthy => ResourceState::Starting,
            ResourceState::Up if self.health.is_reported_as_failed => ResourceState::Failed,
            state => state,
        }
    }

    fn is_up(&self) -> bool {
        match self.state {
            ResourceState::Up => true,
            ResourceState::Down
            | ResourceState::Starting
            | ResourceState::Stopping
            | ResourceState::Dying
            | ResourceState::Failed => false,
        }
    }

    /// Whether the resource needs a start that is not yet in progress.
    fn is_to_be_started(&self) -> bool {
        !self.is_up()
            && self.opening.is_none()
            && !self.health.awaits_first_check()
            && !self.external.has_pending_exit()
    }

    /// Whether any part of the resource may be active, so that it requires a stop.
    fn may_be_up(&self) -> bool {
        match self.state {
            ResourceState::Down => self.lost.is_some(),
            ResourceState::Up
            | ResourceState::Starting
            | ResourceState::Stopping
            | ResourceState::Dying
            | ResourceState::Failed => true,
        }
    }

    fn is_storage(&self) -> bool {
        match self.resource.hold() {
            Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => true,
            Hold::Address(_) | Hold::Program(_) | Hold::Verbs(_) | Hold::Unit(_) | Hold::Replica(_) => false,
        }
    }

    fn has_processes(&self) -> bool {
        match self.resource.hold() {
            Hold::Program(_) | Hold::Verbs(_) | Hold::Unit(_) | Hold::Replica(_) => true,
            Hold::Address(_) | Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => false,
        }
    }

    /// Whether the start must be completed by an [`Action::Open`].
    fn opens(&self) -> bool {
        match self.resource.hold() {
            Hold::Address(_) => true,
            Hold::Program(_) | Hold::Verbs(_) | Hold::Unit(_) | Hold::Replica(_) => false,
            Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => false,
        }
    }

    fn opening_until(&self) -> Option<VoterTime> {
        match self.opening {
            Some(Opening::InProgress { until }) => Some(until),
            Some(Opening::Due) | None => None,
        }
    }

    /// Counts a restart in place and returns its backoff; `None` if no restart is allowed.
    fn may_restart(&mut self, now: VoterTime) -> Option<Duration> {
        let (limit, window) = self.restart_limit()?;
        self.restarts.allow(limit, window, now)
    }

    /// How many restarts in place are allowed, and within which time.
    fn restart_limit(&self) -> Option<(u32, Duration)> {
        if self.resource.on == On::EveryNode {
            return Some((u32::MAX, COUNTED_WITHIN));
        }
        let (limit, window) = match self.resource.hold() {
            Hold::Address(_) => return None,
            Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => return Some((LOSSES_MAX, LOSSES_WITHIN)),
            Hold::Program(program) => (program.restarts, program.restart_window),
            Hold::Unit(unit) => (unit.restarts, unit.restart_window),
            Hold::Replica(service) => service.capabilities().restarts,
            Hold::Verbs(verbs) => verbs.restarts(),
        };
        Some((limit, window.duration()))
    }
}

#[cfg(test)]
mod tests;
