//! Steps a package's two supervisors.

use std::time::Duration;

use super::LocalPackages;
use super::duties::Part;
use super::reports::ReportQueue;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::engine::lifecycle::everywhere::LocalReport;
use crate::engine::lifecycle::supervisor::{
    Action, CheckResult, Course, Duty, Grounds, Input, Settled, Supervisor, Turn,
};
use crate::engine::reporting::recovery::PendingKill;
use crate::engine::{SessionId, Token, VoterTime};
use crate::package::{On, ResourceName};

/// How long an address that was released for this node is assumed to remain unused.
const VACATED_FOR: Duration = Duration::from_secs(1);

/// A supervisor with its pending actions and reports.
#[derive(Default)]
pub(super) struct Runner {
    pub supervisor: Supervisor,
    /// The inputs from which the current duty was derived.
    pub grounds: Option<Grounds>,
    /// Number of the newest action; outcomes of older ones are stale.
    pub action: u64,
    /// That action is a start.
    pub is_start: bool,
    /// The token of the latest ownership, and when this node learned of it.
    pub learned: Option<(Token, VoterTime)>,
    /// Another node released the package just before this ownership.
    was_handed_over: bool,
    /// The latest report of an every-node supervisor.
    pub condition: Option<LocalReport>,
    /// The every-node supervisor is carrying out a requested stop, which continues even if the request is cancelled.
    pub is_stopping_on_request: bool,
    /// The log's report precedes a requested stop. It is withdrawn before the next start is reported, which is then a first start.
    pub has_outdated_report: bool,
    /// The last definite result of [`Supervisor::is_service_down`].
    is_service_down: bool,
    /// State changes of the every-node resources that are not yet in the log.
    pub unreported: Vec<Turn>,
    /// State changes of the resources that are not yet part of a report.
    pub course: Course,
    pub reports: ReportQueue,
    /// When the unhealthy resource of the latest stop is killed.
    pub kill: Option<PendingKill>,
    /// The last failure logged under the current ownership.
    last_failure: Option<String>,
}

impl Runner {
    /// Whether it has nothing left to supervise or to report.
    pub(super) fn is_finished(&self) -> bool {
        self.supervisor.is_idle() && self.reports.is_delivered()
    }

    pub(super) fn set_duty(&mut self, duty: Duty, grounds: Option<Grounds>, was_handed_over: bool, now: VoterTime) {
        self.learn(&duty, was_handed_over, now);
        self.grounds = grounds;
        self.supervisor.set_stage(grounds.map_or_default(Grounds::stage));
        self.supervisor.set_can_return(grounds.is_some_and(|grounds| grounds.can_return));
        self.supervisor.handle(Input::Duty(duty), now);
    }

    pub(super) fn learn(&mut self, duty: &Duty, was_handed_over: bool, now: VoterTime) {
        let (Duty::Own { token, .. } | Duty::Yield { token, .. }) = duty else { return };
        if self.learned.is_none_or(|(known, _)| known != *token) {
            self.learned = Some((*token, now));
            self.was_handed_over = was_handed_over;
            self.last_failure = None;
            self.course = Course::default();
        }
    }

    pub(super) fn session_over(&mut self, session: SessionId, now: VoterTime) {
        self.supervisor.handle(Input::SessionOver { session }, now);
        // The supervisor has dropped its duty.
        self.grounds = None;
        if self.supervisor.is_idle() {
            self.action += 1;
        }
    }

    /// Whether the previous owner has only just released the addresses.
    pub(super) fn is_vacated(&self, now: VoterTime) -> bool {
        self.was_handed_over && self.learned.is_some_and(|(_, at)| now.since(at) < VACATED_FOR)
    }
}

impl<P: Platform> LocalPackages<P> {
    pub(super) fn step_supervisors(&mut self, parts: &[Part; 2], now: VoterTime, keeper: &KeeperConnection<P>) {
        let [owner, every_node] = parts;
        self.share_local_health(parts);
        self.share_copy_stop(parts);
        self.step(owner, now, keeper);
        self.step(every_node, now, keeper);
        if self.share_local_health(parts) {
            self.step(owner, now, keeper);
        }
        for part in parts {
            // An owner's runner lasts until its release is applied here. A new one would begin the old ownership again.
            let is_obsolete =
                |runner: &Runner| runner.is_finished() && (part == every_node || runner.grounds.is_none());
            if self.runners.get(part).is_some_and(is_obsolete) {
                self.runners.remove(part);
                self.cx.schedule().mark(&part.package);
            }
        }
    }

    /// Tells the owner's supervisor whether the every-node resources are down. Returns whether that is news.
    fn share_local_health(&mut self, [owner, every_node]: &[Part; 2]) -> bool {
        let copies = self.runners.get_mut(every_node).filter(|runner| runner.grounds.is_some());
        let is_down = copies.is_some_and(|runner| {
            runner.is_service_down = runner.supervisor.is_service_down().unwrap_or(runner.is_service_down);
            runner.is_service_down
        });
        self.runners.get_mut(owner).is_some_and(|runner| runner.supervisor.set_local_service_down(is_down))
    }

    /// Tells the owner's supervisor whether its copy is being stopped on purpose. The end of that stop causes another step.
    fn share_copy_stop(&mut self, [owner, every_node]: &[Part; 2]) {
        let is_stopping = self.runners.get(every_node).is_some_and(|it| it.supervisor.is_stopping_healthy_copy());
        if let Some(runner) = self.runners.get_mut(owner) {
            runner.supervisor.set_local_copy_stopping(is_stopping);
        }
    }

    fn step(&mut self, part: &Part, now: VoterTime, keeper: &KeeperConnection<P>) {
        let Some(runner) = self.runners.get_mut(part) else { return };
        runner.supervisor.set_alone(self.is_alone);
        let mut due = Vec::new();
        while let Some(action) = runner.supervisor.next_within(now, self.starts.has_room(now)) {
            let is_start = matches!(action, Action::Start { .. });
            if is_start {
                self.starts.enter(part.clone(), now);
                self.inspections.soon(now);
            }
            // Opens and checks run concurrently with other actions, and their results carry the resource instead of a
            // number.
            if !matches!(action, Action::Open { .. } | Action::Check { .. }) {
                runner.action += 1;
                runner.is_start = is_start;
            }
            due.push((runner.action, action));
        }
        if runner.supervisor.is_held_back() {
            self.held_back.insert(part.package.clone());
        }
        runner.course.look(runner.supervisor.states(), now);
        match part.on {
            On::Owner => runner.collect_reports(now),
            On::EveryNode => self.take_condition(part),
        }
        for (number, action) in due {
            if let Action::Stop { resource, .. } = &action {
                self.find_kill_time(part, resource);
            }
            self.execute(part, number, action, keeper);
        }
        self.deliver_report(part);
    }

    pub(super) fn log_failure(&mut self, part: &Part, settled: &Settled) {
        if let Settled::Failed { why } | Settled::Refused { why } = settled {
            self.log_once(part, why);
        }
    }

    /// A failed check is logged regardless of the supervisor's reaction.
    pub(super) fn log_finding(&mut self, part: &Part, resource: &ResourceName, finding: &CheckResult) {
        if let CheckResult::Unhealthy { why } | CheckResult::Gone { why } = finding {
            self.log_once(part, &format!("{resource}: health check failed: {why}"));
        }
    }

    /// Logs a failure unless it repeats the previous one, since retries can fail the same way for a long time.
    fn log_once(&mut self, part: &Part, why: &str) {
        let is_new = |runner: &&mut Runner| runner.last_failure.as_deref() != Some(why);
        let Some(runner) = self.runners.get_mut(part).filter(is_new) else { return };
        runner.last_failure = Some(why.to_owned());
        tracing::warn!(package = %part.package, "{why}");
        self.cx.platform.log_line(&part.package, why);
    }
}
