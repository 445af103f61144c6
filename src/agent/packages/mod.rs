//! Supervises the packages of this node. A pass visits only the packages that have changed, in the log or through a local event.
//!
//! - `duties`: what each supervisor must do. `adoption`: resources that were running before the agent or its connection.
//! - `runner`: steps the supervisors. `actions`: executes their actions. `unit_events`: their questions to systemd.
//! - `reports`, `everywhere`, `rollout`, `owed_stops`, `restarts`, `check_warnings`: progress for the log.
//! - `live`: progress without a leader.
//! - `handovers`: packages that other nodes release gracefully. `hooks`: the roles of a node that is not the owner.
//! - `containment`: inspections of running resources. `readiness`: periodic checks that this node could start its packages.
//! - `units`: binds systemd services to their leases in advance.

mod actions;
mod adoption;
mod check_warnings;
mod containment;
mod duties;
mod everywhere;
mod handovers;
mod hooks;
mod live;
mod owed_stops;
mod readiness;
mod reports;
mod restarts;
mod rollout;
mod runner;
mod unit_events;
mod units;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use self::containment::Inspections;
use self::duties::Part;
use self::handovers::Handovers;
use self::reports::DeliveredReport;
use self::runner::Runner;
use self::unit_events::UnitEvent;
use self::units::Bindings;
use super::context::{Context, Pass};
use super::fencing::probes::FenceProbes;
use super::keeper::{Attachment, KeeperConnection};
use super::platform::Platform;
use super::schedule::{Task, Timer};
use crate::engine::base::lane::Lane;
use crate::engine::lifecycle::supervisor::{CheckResult, Ended, Input, Settled};
use crate::engine::model::changed::Changed;
use crate::engine::replication::FailedChecks;
use crate::engine::reporting::recovery::PendingKill;
use crate::engine::{LogIndex, SessionId, Token, VoterTime};
use crate::keeper_protocol::Exit;
use crate::package::{On, PackageName, ResourceName};
use crate::resource::Place;
use crate::resource::inspector::Inspection;

/// How many packages may start a resource concurrently. This exceeds the keeper's own limit, so that the keeper is
/// never idle.
const STARTS_MAX: usize = 16;
/// A start that takes longer than this no longer counts towards [`STARTS_MAX`].
const START_SLOT_TIMEOUT: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) enum PackageEvent {
    /// A supervisor's action with this sequence number has finished.
    Settled { part: Part, action: u64, settled: Settled },
    /// A resource's start is blocked, for example by a missing device.
    Waits { part: Part, resource: ResourceName, token: Token, why: String },
    /// An `Action::Open` has finished.
    Opened { part: Part, resource: ResourceName, token: Token, settled: Settled },
    /// A health check has finished.
    Checked { part: Part, resource: ResourceName, token: Token, finding: CheckResult },
    /// The check that a copy's controller runs has failed, or passes again.
    ControllerChecked { part: Part, failed: Option<FailedChecks> },
    /// systemd has answered a query about a resource's unit.
    Unit(UnitEvent),
    /// The time is known at which an unhealthy resource that is being stopped will be killed.
    KillTime { part: Part, kill: PendingKill },
    /// A package's report was delivered or abandoned.
    Reported { part: Part, delivered: Option<DeliveredReport> },
    /// A containment inspection has ended.
    Inspected { result: Result<Inspection, String>, as_of: Option<LogIndex> },
}

pub(crate) struct LocalPackages<P: Platform> {
    cx: Arc<Context<P>>,
    /// Whether this agent has adopted the running resources: it is current, or was alone.
    is_supervising: bool,
    /// This node belongs to a pair and has lost its peer.
    is_alone: bool,
    /// A shutdown has stopped and released the owned resources of all packages.
    has_released_all: bool,
    runners: BTreeMap<Part, Runner>,
    starts: Lane<Part, VoterTime>,
    /// The packages that wait for room in `starts`.
    held_back: BTreeSet<PackageName>,
    handovers: Handovers,
    bindings: Bindings,
    inspections: Inspections,
    readiness_due: Option<VoterTime>,
    fence_probes: FenceProbes,
}

impl<P: Platform> LocalPackages<P> {
    pub(crate) fn new(cx: Arc<Context<P>>) -> Self {
        Self {
            cx,
            is_supervising: false,
            is_alone: false,
            has_released_all: false,
            runners: BTreeMap::new(),
            starts: Lane::new(STARTS_MAX, START_SLOT_TIMEOUT),
            held_back: BTreeSet::new(),
            handovers: Handovers::default(),
            bindings: Bindings::default(),
            inspections: Inspections::default(),
            readiness_due: None,
            fence_probes: FenceProbes::default(),
        }
    }

    pub(crate) fn is_supervising(&self) -> bool {
        self.is_supervising
    }

    pub(crate) fn begin_supervising(&mut self, keeper: &KeeperConnection<P>) {
        self.is_supervising = true;
        self.adopt_running(keeper);
    }

    /// Whether a shutdown has stopped all packages. Without its peer, a node of a pair cannot also release them.
    pub(crate) fn have_stopped(&self) -> bool {
        let has_stopped = |(part, runner): (&Part, &Runner)| {
            runner.is_finished() || (self.is_alone && (part.on != On::Owner || runner.supervisor.has_stopped()))
        };
        self.is_supervising && !self.cx.schedule().has_changes() && self.runners.iter().all(has_stopped)
    }

    pub(crate) fn advance(&mut self, pass: &Pass, keeper: &KeeperConnection<P>, is_alone: bool) {
        if std::mem::replace(&mut self.is_alone, is_alone) != is_alone {
            self.cx.schedule().mark_all();
        }
        if !pass.changed.is_empty() && keeper.present().is_some() {
            self.report_owed_stops(keeper);
        }
        if self.is_supervising {
            self.track_shutdown(keeper);
            self.bind_units(pass);
            self.cx.read(|state| self.handovers.update(state, self.cx.me, &pass.changed, pass.now));
            for package in self.names_in(&pass.changed) {
                self.visit(&package, pass, keeper);
            }
            while self.starts.has_room(pass.now)
                && let Some(package) = self.held_back.pop_first()
            {
                self.visit(&package, pass, keeper);
            }
            self.track_shutdown(keeper);
            self.cx.schedule().set(Timer::StartSlot, self.starts.wake());
        }
        if pass.is_current {
            self.follow_hook_runs(pass);
            self.check_readiness(pass.now, keeper);
        }
        self.inspect(pass, keeper);
    }

    /// If all packages have changed, that includes the deleted ones that still have a supervisor.
    fn names_in(&self, changed: &Changed) -> BTreeSet<PackageName> {
        changed.names().cloned().unwrap_or_else(|| {
            let mut names: BTreeSet<PackageName> = self.cx.read(|state| state.packages.keys().cloned().collect());
            names.extend(self.runners.keys().map(|part| part.package.clone()));
            names
        })
    }

    /// Does everything that is due for one package.
    fn visit(&mut self, package: &PackageName, pass: &Pass, keeper: &KeeperConnection<P>) {
        let parts = [On::Owner, On::EveryNode].map(|on| Part::new(package, on));
        for part in &parts {
            self.update_duty(part, pass.now, keeper);
        }
        if pass.is_current {
            self.announce_roles(package, keeper);
        }
        self.step_supervisors(&parts, pass.now, keeper);
        if pass.is_current {
            self.monitor_replica(&parts[1]);
        }
        // The running resources are unknown until the keeper has attached.
        if keeper.last_known().is_some() {
            self.report_condition(&parts[1]);
        }
        for part in &parts {
            self.advance_rollout(part);
        }
        self.report_restarts(&parts, pass.now);
        self.report_check_warnings(&parts, pass.now);
        let supervisors = parts.iter().filter_map(|part| self.runners.get(part)).map(|runner| &runner.supervisor);
        let times = supervisors
            .flat_map(|it| [it.wake(), it.restart_counts_change_at(pass.now), it.check_warnings_change_at(pass.now)]);
        let deadline = times.flatten().min();
        self.cx.schedule().set(Timer::Package(package.clone()), deadline);
    }

    pub(crate) fn handle(&mut self, event: PackageEvent, keeper: &KeeperConnection<P>) {
        match event {
            PackageEvent::Settled { part, action, settled } => {
                self.inspections.soon(self.cx.now());
                if let Some(runner) = self.runner_mut(&part).filter(|runner| runner.action == action) {
                    if runner.is_start {
                        self.inspections.after_start(self.cx.now());
                    }
                    self.starts.leave(&part);
                    self.log_failure(&part, &settled);
                    self.send_input(&part, Input::Settled(settled));
                }
            }
            PackageEvent::Waits { part, resource, token, why } => {
                self.send_input(&part, Input::Waits { resource, token, why });
            }
            PackageEvent::Opened { part, resource, token, settled } => {
                self.log_failure(&part, &settled);
                self.send_input(&part, Input::Opened { resource, token, settled });
            }
            PackageEvent::Checked { part, resource, token, finding } => {
                self.log_finding(&part, &resource, &finding);
                self.send_input(&part, Input::Checked { resource, token, finding });
            }
            PackageEvent::ControllerChecked { part, failed } => {
                let now = self.cx.now();
                if let Some(runner) = self.runner_mut(&part) {
                    runner.supervisor.controller_checked(failed.as_ref(), now);
                }
            }
            PackageEvent::Unit(event) => self.unit_event(event),
            PackageEvent::KillTime { part, kill } => {
                if let Some(runner) = self.runner_mut(&part) {
                    runner.kill = Some(kill);
                }
            }
            PackageEvent::Reported { part, delivered } => self.reported(&part, delivered),
            PackageEvent::Inspected { result, as_of } => self.inspected(result, as_of, keeper),
        }
    }

    pub(crate) fn task_finished(&mut self, task: &Task, succeeded: bool) {
        self.bindings.task_finished(task, succeeded);
        // A reload ends the warnings about units that have changed on disk.
        if succeeded && matches!(task, Task::AwaitUnitReload) {
            self.inspections.soon(self.cx.now());
        }
    }

    pub(crate) fn keeper_attached(&mut self, attachment: Attachment, keeper: &KeeperConnection<P>) {
        match attachment {
            Attachment::Reconnected => return self.report_missed_exits(keeper),
            Attachment::Restarted(lost) => {
                for session in lost.into_iter().chain([SessionId::NONE]) {
                    self.session_over(session);
                }
            }
            Attachment::First => {}
        }
        if self.is_supervising {
            self.adopt_running(keeper);
        }
    }

    /// Notifies the supervisors that a session's resources are down. `SessionId::NONE` selects the every-node
    /// resources, which stop when the keeper exits.
    pub(crate) fn session_over(&mut self, session: SessionId) {
        let now = self.cx.now();
        let on = if session == SessionId::NONE { On::EveryNode } else { On::Owner };
        for (_, runner) in self.runners.iter_mut().filter(|(part, _)| part.on == on) {
            runner.session_over(session, now);
        }
        self.inspections.urgently(now);
        self.cx.schedule().mark_all();
    }

    pub(crate) fn exited(&mut self, place: &Place, exit: Exit, left_others: bool) {
        self.inspections.soon(self.cx.now());
        let ended = Ended { how: exit.to_string(), is_well: exit == Exit::Code(0), left_others };
        if self.defer_unit_exit(place, &ended) {
            return;
        }
        let now = self.cx.now();
        let failure = if ended.is_well { None } else { self.replica_failure(place) };
        if let Some(runner) = self.runner_mut(&Part::of(place)) {
            runner.supervisor.exited(&place.resource, place.token, ended, failure, now);
        }
    }

    /// Why the controller has given up its service, if `place` belongs to a replicated resource.
    fn replica_failure(&self, place: &Place) -> Option<String> {
        let resources = self.runners.get(&Part::of(place))?.supervisor.resources();
        resources.iter().find(|resource| resource.name == place.resource && resource.is_replicated())?;
        self.cx.platform.replica_failure(&place.package)
    }

    pub(crate) fn lapsed(&mut self, place: &Place, why: &str) {
        self.inspections.soon(self.cx.now());
        let line = format!("{} went down: {why}", place.resource);
        tracing::warn!(package = %place.package, "{line}");
        self.cx.platform.log_line(&place.package, &line);
        let input = Input::Lapsed { resource: place.resource.clone(), token: place.token, why: why.to_owned() };
        self.send_input(&Part::of(place), input);
    }

    /// Events reach a supervisor only through this, which has the next pass visit its package.
    fn runner_mut(&mut self, part: &Part) -> Option<&mut Runner> {
        self.cx.schedule().mark(&part.package);
        self.runners.get_mut(part)
    }

    fn send_input(&mut self, part: &Part, input: Input) {
        let now = self.cx.now();
        if let Some(runner) = self.runner_mut(part) {
            runner.supervisor.handle(input, now);
        }
    }
}
