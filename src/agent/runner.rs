//! Drives the package supervisors on this node, and spawns the tasks that execute their actions.

use std::collections::VecDeque;
use std::time::Duration;

use openraft::AsyncRuntime;

use super::event_loop::{AgentEvent, EventLoop, PROPOSAL_WITHIN};
use super::parts::Part;
use super::platform::Platform;
use super::{check, devices, spawn, unit_events};
use crate::engine::command::{Command, ReleaseOutcome};
use crate::engine::everywhere::LocalReport;
use crate::engine::marker::forced_stop;
use crate::engine::supervisor::{
    Action, Course, Duty, Ended, Finding, Grounds, Input, Report, Settled, Supervisor, Turn,
};
use crate::engine::{SessionId, Token, VoterTime};
use crate::keeper_protocol::{Exit, PAIRS, RUNS_COMMANDS, RunningKind, ToKeeper};
use crate::keeper_protocol::{SOURCE_ADDRESSES, STEERS};
use crate::package::kind::{Hold, Steering};
use crate::package::{Millis, On, PackageName, ResourceName, uuid};
use crate::raft::ProposeError;
use crate::resource::{self, Place, Target, Trouble};

/// Delay before resending a report that may not have been committed.
const REPORT_AGAIN: Duration = Duration::from_millis(100);
/// How many packages may start a resource concurrently. This exceeds the keeper's own limit, so that the keeper is
/// never idle.
pub(super) const STARTS_MAX: usize = 16;
/// A start that takes longer than this no longer counts towards [`STARTS_MAX`].
pub(super) const START_SLOT_TIMEOUT: Duration = Duration::from_secs(1);
/// Reports kept while one is being delivered; the oldest is dropped first.
const REPORTS_MAX: usize = 32;
/// How long an address that was released for this node is assumed to remain unused.
const VACATED_FOR: Duration = Duration::from_secs(1);

/// A supervisor with its pending actions and reports.
#[derive(Default)]
pub(super) struct Runner {
    pub(super) supervisor: Supervisor,
    /// The inputs from which the current duty was derived.
    pub(super) grounds: Option<Grounds>,
    /// The supervisor received input since it was last polled.
    pub(super) needs_poll: bool,
    /// Number of the newest action; outcomes of older ones are stale.
    action: u64,
    /// The token of the latest ownership, and when this node learned of it.
    learned: Option<(Token, VoterTime)>,
    /// Another node released the package just before this ownership.
    was_handed_over: bool,
    /// The latest report of an every-node supervisor.
    pub(super) condition: Option<LocalReport>,
    /// The last definite result of [`Supervisor::is_service_down`].
    is_service_down: bool,
    /// State changes of the every-node resources that are not yet in the log.
    pub(super) unreported: Vec<Turn>,
    /// State changes of the resources that are not yet part of a report.
    pub(super) course: Course,
    reports: VecDeque<PendingReport>,
    reporting: bool,
    /// A forced stop is among the undelivered reports.
    reports_force: bool,
    /// The release that waits for that report, which the log would refuse afterwards.
    deferred_release: Option<(u64, Action)>,
    /// The last failure logged under the current ownership.
    trouble: Option<String>,
    /// The note of the latest report, which may not have been delivered.
    pub(super) last_note: String,
}

struct PendingReport {
    report: Report,
    /// Time since this node learned of the ownership.
    after: Millis,
    turns: Vec<Turn>,
}

impl Runner {
    pub(super) fn wake(&self) -> Option<VoterTime> {
        self.supervisor.wake()
    }

    pub(super) fn handle(&mut self, input: Input, now: VoterTime) {
        self.needs_poll = true;
        self.supervisor.handle(input, now);
    }

    /// Fails a start that has escaped the lease. Returns false if the resource keeps running.
    pub(super) fn reject_start(&mut self, place: &Place, why: String) -> bool {
        self.needs_poll = true;
        self.supervisor.reject_start(&place.resource, place.token, why)
    }

    pub(super) fn has_undelivered_reports(&self) -> bool {
        self.reporting || !self.reports.is_empty()
    }

    /// Whether its supervisor may have something to do now.
    fn is_due(&self, now: VoterTime, may_start: bool) -> bool {
        self.needs_poll || self.wake().is_some_and(|at| at <= now) || (may_start && self.supervisor.is_held_back())
    }

    pub(super) fn session_over(&mut self, session: SessionId, now: VoterTime) {
        self.handle(Input::SessionOver { session }, now);
        // The supervisor has dropped its duty.
        self.grounds = None;
        if self.supervisor.is_idle() {
            self.action += 1;
        }
    }

    pub(super) fn learn(&mut self, duty: &Duty, was_handed_over: bool, now: VoterTime) {
        match duty {
            Duty::Own { token, .. } | Duty::Yield { token, .. } => {
                if self.learned.is_none_or(|(known, _)| known != *token) {
                    self.learned = Some((*token, now));
                    self.was_handed_over = was_handed_over;
                    self.trouble = None;
                    self.course = Course::default();
                }
            }
            Duty::None => {}
        }
    }

    /// Whether the previous owner has only just released the addresses.
    fn is_vacated(&self, now: VoterTime) -> bool {
        self.was_handed_over && self.learned.is_some_and(|(_, at)| now.since(at) < VACATED_FOR)
    }

    fn collect_reports(&mut self, now: VoterTime) {
        for report in self.supervisor.reports() {
            let since = self.learned.filter(|(token, _)| *token == report.token).map(|(_, at)| now.since(at));
            let after = Millis::from(since.unwrap_or_default());
            self.last_note.clone_from(&report.note);
            self.reports_force |= forced_stop(&report.note).is_some();
            self.reports.push_back(PendingReport { report, after, turns: self.course.take() });
            if self.reports.len() > REPORTS_MAX {
                self.reports.pop_front();
            }
        }
    }
}

impl<P: Platform> EventLoop<P> {
    /// Gives supervisors their changed duties, and executes the actions that are due.
    pub(super) fn run_packages(&mut self, now: VoterTime) {
        let (handovers, me) = (&mut self.handovers, self.me);
        self.consensus.read(|state| handovers.update(state, me, now));
        let of = (self.consensus.read(|state| state.applied), self.session());
        // During a keeper shutdown, duties also depend on which other parts have already stopped.
        let is_same = !self.leaving && self.duties_computed_for == Some(of);
        let new = if is_same { Vec::new() } else { self.new_duties() };
        self.duties_computed_for = Some(of);
        for (part, grounds, duty) in new {
            let was_handed_over = matches!(duty, Duty::Own { .. }) && self.handovers.take(&part.package, now);
            let runner = self.runners.entry(part).or_default();
            runner.learn(&duty, was_handed_over, now);
            runner.grounds = grounds;
            runner.supervisor.set_stage(grounds.map(Grounds::stage).unwrap_or_default());
            runner.supervisor.set_can_return(grounds.is_some_and(|grounds| grounds.can_return));
            runner.handle(Input::Duty(duty), now);
            self.conditions_checked_at = None;
        }
        let may_start = self.starts.has_room(now);
        let due = self.runners.iter().filter(|(_, runner)| runner.is_due(now, may_start));
        for part in due.map(|(part, _)| part.clone()).collect::<Vec<_>>() {
            self.share_local_health(&part.package);
            self.step(&part, now);
            if self.share_local_health(&part.package) {
                self.step(&Part { on: On::Owner, ..part }, now);
            }
        }
        let before = self.runners.len();
        self.runners.retain(|_, r| !(r.supervisor.is_idle() && r.reports.is_empty() && !r.reporting));
        if self.runners.len() != before {
            (self.conditions_checked_at, self.duties_computed_for) = (None, None);
        }
        self.report_conditions();
        self.advance_rollouts();
        if self.leaving
            && !self.left
            && (self.runners.is_empty() || self.has_stopped_alone())
            && !self.awaits_demotion(now)
        {
            self.left = true;
            self.send_to_keeper(ToKeeper::Retire {
                why: "all packages on this node are stopped and released".to_owned(),
            });
        }
    }

    /// Tells the owner's supervisor whether the every-node resources are down. Returns whether it needs a step.
    fn share_local_health(&mut self, package: &PackageName) -> bool {
        let part = |on| Part { package: package.clone(), on };
        let copies = self.runners.get_mut(&part(On::EveryNode)).filter(|runner| runner.grounds.is_some());
        let is_down = copies.is_some_and(|runner| {
            runner.is_service_down = runner.supervisor.is_service_down().unwrap_or(runner.is_service_down);
            runner.is_service_down
        });
        let Some(owner) = self.runners.get_mut(&part(On::Owner)) else { return false };
        owner.needs_poll |= owner.supervisor.set_local_service_down(is_down);
        owner.needs_poll
    }

    fn step(&mut self, part: &Part, now: VoterTime) {
        let Some(runner) = self.runners.get_mut(part) else { return };
        runner.needs_poll = false;
        runner.supervisor.set_alone(self.solitude.is_alone);
        let vacated = runner.is_vacated(now);
        let mut due = Vec::new();
        while let Some(action) = runner.supervisor.next_within(now, self.starts.has_room(now)) {
            if matches!(action, Action::Start { .. }) {
                self.starts.enter(part.clone(), now);
                self.inspections.soon(now);
            }
            // Opens and checks run concurrently with other actions, and their results carry the resource instead of a
            // number.
            if !matches!(action, Action::Open { .. } | Action::Check { .. }) {
                runner.action += 1;
            }
            due.push((runner.action, action));
        }
        runner.course.look(runner.supervisor.states(), now);
        match part.on {
            On::Owner => {
                runner.collect_reports(now);
                if runner.reports_force && matches!(due.last(), Some((_, Action::Release { .. }))) {
                    runner.deferred_release = due.pop();
                }
            }
            On::EveryNode => self.take_condition(part),
        }
        for (number, action) in due {
            self.execute(part.clone(), number, action, vacated);
        }
        self.deliver_report(part);
    }

    fn execute(&self, part: Part, number: u64, action: Action, vacated: bool) {
        let package = part.package.clone();
        let node = self.consensus.read(|s| s.nodes.get(&self.me).map(|n| n.name.clone()));
        let Some(node) = node else { return };
        let (keeper_host, back, consensus) = (self.keeper_host.clone(), self.to_self.clone(), self.consensus.clone());
        let release = |outcome: &ReleaseOutcome, token, session| {
            let (outcome, now) = (outcome.clone(), self.platform.now());
            let turns = self.runners.get(&part).map_or(&[][..], |runner| runner.course.turns());
            let steps = turns.iter().map(|turn| turn.told(now)).collect();
            self.entry(Command::Release { package: package.clone(), token, session, outcome, steps })
        };
        let entry = match &action {
            Action::Release { token, session, outcome } => Some(release(outcome, *token, *session)),
            Action::Start { .. } | Action::Open { .. } | Action::Check { .. } | Action::Stop { .. } => None,
        };
        let opening = match &action {
            Action::Open { resource, token, .. } => Some((resource.name.clone(), *token)),
            Action::Start { .. } | Action::Check { .. } | Action::Stop { .. } | Action::Release { .. } => None,
        };
        if let Action::Check { resource, token, session } = action {
            return self.check(part, Target { package, resource, token, session, node, vacated });
        }
        let too_old = self.why_too_old(&part, &action);
        let search = self.uuid_search(&part, &action);
        spawn::<P>(async move {
            let target = |resource, token, session| {
                let package = package.clone();
                Target { package, resource, token, session, node: node.clone(), vacated }
            };
            let _stopping = keeper_host.interrupt_for(&part, &action).await;
            let result = match action {
                Action::Start { .. } if too_old.is_some() => Err(Trouble::Failed(too_old.unwrap_or_default())),
                Action::Start { resource, token, session } => {
                    let report_wait = |why| {
                        let resource = resource.name.clone();
                        let _ = back.try_send(AgentEvent::Waits { part: part.clone(), resource, token, why });
                    };
                    let resource = unit_events::with_unit_timeout(&keeper_host, &back, &part, &resource, token).await;
                    let target = target(resource.clone(), token, session);
                    match resource.kind.hold().replicated() {
                        Some(service) => keeper_host.start_replica(&consensus, &target, service, report_wait).await,
                        None => match devices::locate(&keeper_host, &resource, search, report_wait).await {
                            Ok(resource) => keeper_host.start(&consensus, &Target { resource, ..target }).await,
                            Err(trouble) => Err(trouble),
                        },
                    }
                }
                Action::Open { resource, token, session } => {
                    resource::open(&keeper_host, &target(resource, token, session)).await
                }
                // Handled above.
                Action::Check { .. } => Ok(String::new()),
                Action::Stop { resource, token, session } if resource.is_replicated() => {
                    keeper_host.stop_replica(&consensus, &target(resource, token, session)).await
                }
                Action::Stop { resource, token, session } => keeper_host.stop(&target(resource, token, session)).await,
                Action::Release { token, .. } => match keeper_host.record_release(package.clone(), token).await {
                    Err(trouble) => Err(trouble),
                    Ok(()) => {
                        // A command that waits for the release must see a failure of the former owner's hooks.
                        keeper_host.report_hooks(&consensus, &package, &node).await;
                        commit_release(&consensus, entry).await
                    }
                },
            };
            let settled = match result {
                Ok(detail) => Settled::Done { detail },
                Err(Trouble::Failed(why)) => Settled::Failed { why },
                Err(Trouble::Refused(why)) => Settled::Refused { why },
            };
            let event = match opening {
                None => AgentEvent::Settled { part, action: number, settled },
                Some((resource, token)) => AgentEvent::Opened { part, resource, token, settled },
            };
            let _ = back.send(event).await;
        });
    }

    fn uuid_search(&self, part: &Part, action: &Action) -> Option<uuid::Search> {
        let Action::Start { resource, .. } = action else { return None };
        uuid::search(self.runners.get(part).map_or(&[], |runner| runner.supervisor.resources()), resource)
    }

    /// An error if the keeper is too old to start the resource. A keeper can outlive its agent's upgrade.
    fn why_too_old(&self, part: &Part, action: &Action) -> Option<String> {
        let Action::Start { resource, .. } = action else { return None };
        let is_new_mount = matches!(resource.kind.hold(), Hold::Mount(mount) if mount.is_bind() || mount.is_network());
        let is_recent = is_new_mount || resource.has_address_options() || resource.kind.spec().steering().is_some();
        let needed = match is_recent {
            _ if !resource.kind.source_for().is_empty() => SOURCE_ADDRESSES,
            _ if resource.kind.forces_unmount() => PAIRS,
            true => STEERS,
            false => RUNS_COMMANDS,
        };
        let keeper = self.keeper.as_ref().filter(|keeper| keeper.version < needed)?;
        let is_newer = match resource.kind.hold() {
            _ if needed > RUNS_COMMANDS => true,
            Hold::Verbs(_) | Hold::Unit(_) | Hold::Volumes(_) | Hold::Replica(_) => true,
            Hold::Address(_) | Hold::Program(_) | Hold::Reservation(_) | Hold::Mount(_) => part.on == On::EveryNode,
        };
        is_newer.then(|| {
            format!(
                "this node's keeper is still version {}, which does not support this resource: move packages off the \
                 node and restart the keeper",
                keeper.program
            )
        })
    }

    /// Spawns a health check, which runs concurrently with other actions.
    fn check(&self, part: Part, target: Target) {
        let (keeper_host, back) = (self.keeper_host.clone(), self.to_self.clone());
        let knows_commands = self.keeper.as_ref().is_some_and(|keeper| keeper.version >= RUNS_COMMANDS);
        let consensus = self.consensus.clone();
        let is_awaited = self.runners.get(&part).is_some_and(|one| one.supervisor.awaits_check(&target.resource.name));
        if target.resource.kind.hold().unit().is_some() {
            return self.check_unit(part, target, is_awaited, knows_commands);
        }
        spawn::<P>(async move {
            let steering = target.resource.kind.spec().steering();
            let finding = match steering {
                Some(Steering::Provider(cloud)) => keeper_host.steer(&consensus, &target, cloud).await,
                None if !is_awaited => check::routine_finding(&keeper_host, &target, knows_commands).await,
                Some(Steering::Advertisement) | None => check::finding(&keeper_host, &target, knows_commands).await,
            };
            let Target { resource, token, .. } = target;
            let _ = back.send(AgentEvent::Checked { part, resource: resource.name, token, finding }).await;
        });
    }

    /// Passes a check result to the supervisor. A failure is logged regardless of the supervisor's reaction.
    pub(super) fn checked(&mut self, part: &Part, resource: ResourceName, token: Token, finding: Finding) {
        if let Finding::Ill { why } | Finding::Gone { why } = &finding {
            self.log_once(part, &format!("{resource}: health check failed: {why}"));
        }
        self.send_input(part, Input::Checked { resource, token, finding });
    }

    pub(super) fn settled(&mut self, part: &Part, action: u64, settled: Settled) {
        self.inspections.soon(self.platform.now());
        if self.runners.get(part).is_some_and(|r| r.action == action) {
            self.starts.leave(part);
            self.log_failure(part, &settled);
            self.send_input(part, Input::Settled(settled));
        }
    }

    pub(super) fn waits(&mut self, part: &Part, resource: ResourceName, token: Token, why: String) {
        self.send_input(part, Input::Waits { resource, token, why });
    }

    pub(super) fn opened(&mut self, part: &Part, resource: ResourceName, token: Token, settled: Settled) {
        self.log_failure(part, &settled);
        self.send_input(part, Input::Opened { resource, token, settled });
    }

    fn log_failure(&mut self, part: &Part, settled: &Settled) {
        if let Settled::Failed { why } | Settled::Refused { why } = settled {
            self.log_once(part, why);
        }
    }

    /// Logs a failure unless it repeats the previous one, since retries can fail the same way for a long time.
    pub(super) fn log_once(&mut self, part: &Part, why: &str) {
        let news = |runner: &&mut Runner| runner.trouble.as_deref() != Some(why);
        let Some(runner) = self.runners.get_mut(part).filter(news) else { return };
        runner.trouble = Some(why.to_owned());
        tracing::warn!(package = %part.package, "{why}");
        self.platform.log_line(&part.package, why);
    }

    /// Delivers the oldest report. Only one is in flight at a time.
    fn deliver_report(&mut self, part: &Part) {
        let name = &part.package;
        let Some(runner) = self.runners.get_mut(part).filter(|r| !r.reporting) else { return };
        let Some(PendingReport { report, after, turns }) = runner.reports.pop_front() else { return };
        runner.reporting = true;
        let line = report.line();
        tracing::info!(package = %name, token = %report.token, "{line}");
        self.platform.log_line(name, &line);
        let Report { token, phase, resources, note } = report;
        let now = self.platform.now();
        let steps = turns.iter().map(|turn| turn.told(now)).collect();
        let entry = self.entry(Command::Report { package: name.clone(), token, phase, resources, after, note, steps });
        let (consensus, back, part) = (self.consensus.clone(), self.to_self.clone(), part.clone());
        spawn::<P>(async move {
            // The displayed status depends on the latest report, so retry until it is committed or fails permanently.
            while let Err(error) = consensus.submit(entry.clone(), PROPOSAL_WITHIN).await {
                tracing::debug!(package = %part.package, %error, "report not delivered");
                let _ = back.send(AgentEvent::Log { answers: false }).await;
                match error {
                    ProposeError::NotLeader { .. } | ProposeError::NoLeader { .. } | ProposeError::Unknown { .. } => {
                        P::Rt::sleep(REPORT_AGAIN).await;
                    }
                    ProposeError::TooLarge { .. } | ProposeError::LevelTooLow { .. } | ProposeError::Fatal { .. } => {
                        break;
                    }
                }
            }
            let _ = back.send(AgentEvent::Reported(part)).await;
        });
    }

    pub(super) fn reported(&mut self, part: &Part) {
        if let Some(runner) = self.runners.get_mut(part) {
            runner.reporting = false;
            runner.reports_force &= !runner.reports.is_empty();
            let release = runner.deferred_release.take_if(|_| !runner.reports_force);
            if let Some((number, release)) = release.filter(|(number, _)| *number == runner.action) {
                self.execute(part.clone(), number, release, false);
            }
        }
        self.deliver_report(part);
    }

    pub(super) fn exited(&mut self, place: &Place, exit: Exit, left_others: bool) {
        let ended = Ended { how: exit.to_string(), is_well: exit == Exit::Code(0), left_others };
        if self.defer_unit_exit(place, &ended) {
            return;
        }
        let input = Input::Exited { resource: place.resource.clone(), token: place.token, ended };
        self.send_input(&Part::of(place), input);
    }

    pub(super) fn lapsed(&mut self, place: &Place, why: &str) {
        let line = format!("{} went down: {why}", place.resource);
        tracing::warn!(package = %place.package, "{line}");
        self.platform.log_line(&place.package, &line);
        let (resource, token, why) = (place.resource.clone(), place.token, why.to_owned());
        self.send_input(&Part::of(place), Input::Lapsed { resource, token, why });
    }

    fn send_input(&mut self, part: &Part, input: Input) {
        let now = self.platform.now();
        if let Some(runner) = self.runners.get_mut(part) {
            runner.handle(input, now);
        }
    }

    /// Records in the keeper's inventory that a resource is down. An agent that is still catching up adopts from this
    /// inventory later, so it must stay current.
    pub(super) fn ended(&mut self, place: &Place, exit: Option<Exit>) {
        self.inspections.soon(self.platform.now());
        self.keeper_host.ops.set_pid(place, None);
        let Some(keeper) = self.keeper.as_mut() else { return };
        match exit {
            None => keeper.running.retain(|running| running.place != *place),
            Some(exit) => {
                for running in keeper.running.iter_mut().filter(|running| running.place == *place) {
                    if let RunningKind::Program { exited, .. } = &mut running.what {
                        *exited = Some(exit);
                    }
                }
            }
        }
    }

    /// Notifies the supervisors of resources that went down while the connection to the keeper was broken.
    pub(super) fn report_missed_exits(&mut self) {
        let running = self.keeper.as_ref().map(|k| k.running.clone()).unwrap_or_default();
        let believed = |(part, runner): (&Part, &Runner)| {
            let up = runner.supervisor.up();
            up.into_iter().map(|(resource, token)| (part.clone(), resource, token)).collect::<Vec<_>>()
        };
        let believed: Vec<_> = self.runners.iter().flat_map(believed).collect();
        for (part, resource, token) in believed {
            let here = running
                .iter()
                .find(|r| Part::of(&r.place) == part && r.place.resource == resource && r.place.token == token);
            match here.map(|r| (r.place.clone(), ended(&r.what))) {
                Some((_, None)) => {}
                Some((place, Some(exit))) => self.exited(&place, exit, false),
                None => {
                    let why = "the resource stopped while the keeper was unreachable".to_owned();
                    self.send_input(&part, Input::Lapsed { resource, token, why });
                }
            }
        }
    }
}

pub(super) fn ended(what: &RunningKind) -> Option<Exit> {
    match what {
        RunningKind::Ip(_) | RunningKind::Storage(_) => None,
        RunningKind::Program { exited, .. } => *exited,
    }
}

/// Commits a release. Any reply, even a rejection, means that the ownership has ended in the log.
async fn commit_release<Rt: AsyncRuntime, Q: crate::raft::peers::Peers>(
    consensus: &crate::raft::Consensus<Rt, Q>,
    entry: Option<crate::engine::command::Entry>,
) -> Result<String, Trouble> {
    let Some(entry) = entry else { return Ok(String::new()) };
    match consensus.submit(entry, PROPOSAL_WITHIN).await {
        Ok(_) => Ok(String::new()),
        Err(error) => Err(Trouble::Failed(format!("cannot record yet that the package was released: {error}"))),
    }
}
