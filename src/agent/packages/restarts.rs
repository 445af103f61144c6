//! Reports the restarts in place of the packages that this node owns, when they differ from the log. Each report replaces the
//! previous one.

use super::duties::Part;
use super::runner::Runner;
use super::{LocalPackages, PackageEvent};
use crate::agent::event_loop::Event;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::reporting::recovery::{PendingKill, RestartReport};
use crate::engine::{Command, State, VoterTime, WallMillis};
use crate::package::Resource;

impl Runner {
    fn pending_kill(&self) -> Option<PendingKill> {
        self.kill.clone().filter(|kill| self.supervisor.is_stopping_unhealthy(&kill.resource))
    }
}

impl<P: Platform> LocalPackages<P> {
    /// Called when a stop begins. If the resource is unhealthy, spawns the query for the time at which it is killed.
    pub(super) fn find_kill_time(&mut self, part: &Part, resource: &Resource) {
        let Some(runner) = self.runners.get_mut(part) else { return };
        runner.kill = None;
        if !runner.supervisor.is_stopping_unhealthy(&resource.name) {
            return;
        }
        let part = part.clone();
        let resource = resource.clone();
        let began = self.cx.platform.wall();
        self.cx.spawn("stop timeout query", |cx| async move {
            let delay = match cx.platform.inspector().zip(resource.hold().unit()) {
                Some((inspector, unit)) => inspector.unit_kill_delay(unit, resource.stop_timeout).await,
                None => Some(resource.stop_timeout),
            };
            if let Some(delay) = delay {
                let kill = PendingKill { resource: resource.name, at: WallMillis(began.0.saturating_add(delay.0)) };
                cx.send(Event::Package(PackageEvent::KillTime { part, kill }));
            }
        });
    }

    pub(super) fn report_restarts(&self, parts: &[Part; 2], now: VoterTime) {
        let [owner, _every_node] = parts;
        let Some(runner) = self.runners.get(owner) else { return };
        let Some(token) = runner.grounds.map(|grounds| grounds.token) else { return };
        let report = RestartReport {
            counts: runner.supervisor.restart_counts(now),
            kill: parts.iter().find_map(|part| self.runners.get(part)?.pending_kill()),
        };
        let is_due = |state: &State| {
            let Some(entry) = state.packages.get(&owner.package) else { return false };
            let is_current = entry.owner.as_ref().is_some_and(|ownership| ownership.token == token);
            is_current && report != state.restarts(entry).cloned().unwrap_or_default()
        };
        if self.cx.read(is_due) {
            let package = owner.package.clone();
            let task = Task::Package("restarts", package.clone());
            self.cx.propose(task, Command::ReportRestarts { package, token, report });
        }
    }
}
