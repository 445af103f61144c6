//! Reports the condition of this node's every-node resources when it differs from the log. Each report replaces the
//! previous one.

use std::collections::BTreeMap;

use super::event_loop::EventLoop;
use super::parts::Part;
use super::platform::Platform;
use crate::engine::command::RESOURCES_MAX;
use crate::engine::everywhere::{LocalHealth, LocalReport};
use crate::engine::state::Phase;
use crate::engine::supervisor::{Grounds, Report};
use crate::engine::{Command, NodeId, State, WallMillis};
use crate::package::{On, PackageName};

impl<P: Platform> EventLoop<P> {
    /// Collects a supervisor's pending reports.
    pub(super) fn take_condition(&mut self, part: &Part) {
        let wall = self.platform.wall();
        let Some(runner) = self.runners.get_mut(part) else { return };
        for report in runner.supervisor.reports() {
            let line = report.line();
            tracing::info!(package = %part.package, "{line}");
            self.platform.log_line(&part.package, &line);
            runner.condition = Some(local(report, wall).keeping_the_cause(runner.condition.as_ref()));
            runner.unreported.extend(runner.course.take());
            runner.unreported.drain(..runner.unreported.len().saturating_sub(RESOURCES_MAX));
            self.conditions_checked_at = None;
        }
    }

    /// Proposes the conditions that are not yet in the log.
    pub(super) fn report_conditions(&mut self) {
        // The running resources are unknown until the keeper has attached.
        let applied = self.consensus.read(|state| state.applied);
        if self.keeper.is_none() || self.conditions_checked_at == Some(applied) {
            return;
        }
        let here = self.runners.iter().filter(|(part, _)| part.on == On::EveryNode).map(|(part, runner)| {
            // An intentional stop must not be reported as unhealthy.
            let stays = !runner.grounds.is_some_and(Grounds::yields);
            (&part.package, runner.condition.as_ref().filter(|_| stays))
        });
        let here = here.collect();
        let unreported = self.consensus.read(|state| unreported(state, self.me, &here));
        self.conditions_checked_at = unreported.is_empty().then_some(applied);
        for (part, runner) in self.runners.iter_mut().filter(|(part, _)| part.on == On::EveryNode) {
            if !unreported.iter().any(|(package, _)| *package == part.package) {
                runner.unreported.clear();
            }
        }
        for (package, report) in unreported {
            let runner = self.runners.get(&Part { package: package.clone(), on: On::EveryNode });
            let now = self.platform.now();
            let steps = runner.iter().flat_map(|runner| &runner.unreported).map(|turn| turn.told(now)).collect();
            let command = Command::SayCondition { package: package.clone(), node: self.me, report, steps };
            self.propose(format!("condition {package}"), command);
        }
    }
}

fn local(report: Report, since: WallMillis) -> LocalReport {
    let condition = match report.phase {
        Phase::Running => LocalHealth::Well,
        Phase::Starting => LocalHealth::Coming,
        Phase::Stopping | Phase::Held => LocalHealth::Ill,
    };
    LocalReport { condition, since, resources: report.resources, note: report.note }
}

/// The packages with an every-node supervisor on this node, each with its latest report.
type Here<'a> = BTreeMap<&'a PackageName, Option<&'a LocalReport>>;

fn unreported(state: &State, me: NodeId, here: &Here<'_>) -> Vec<(PackageName, Option<LocalReport>)> {
    if !state.nodes.contains_key(&me) {
        return Vec::new();
    }
    let news = state.packages.iter().filter_map(|(name, entry)| {
        let stated = entry.every_node.get(&me);
        let said = match here.get(name) {
            None => return stated.map(|_| (name.clone(), None)),
            Some(said) => (*said)?,
        };
        let is_stated = stated.is_some_and(|stated| LocalReport::after(Some(stated), said).is_like(stated));
        (!is_stated).then(|| (name.clone(), Some(said.clone())))
    });
    news.collect()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::self_report::tests::{founded, say};
    use crate::engine::FOUNDER;

    #[test]
    fn start_error_remains_the_cause_when_the_stop_also_fails() {
        let said = |phase, note: &str| {
            local(
                Report { token: crate::engine::Token::NONE, phase, resources: vec![], note: note.into() },
                WallMillis(1),
            )
        };
        let failed = said(Phase::Stopping, "it did not start: no licence");
        let ended = said(Phase::Stopping, "ended by force: no pid file").keeping_the_cause(Some(&failed));
        assert_eq!(ended.note, failed.note);
        let again = said(Phase::Starting, "starting").keeping_the_cause(Some(&ended));
        assert_eq!(again.note, "starting");
        assert_eq!(said(Phase::Stopping, "no disk").keeping_the_cause(Some(&again)).note, "no disk");
    }

    #[test]
    fn conditions_are_reported_once_and_withdrawn_when_obsolete() {
        let mut state = founded();
        let text = "name = \"p\"\nnodes = [\"n1\"]\n[[resource]]\nkind = \"program\"\non = \"every-node\"\ncommand = [\"/bin/true\"]\n";
        let definition = crate::package::parse("p.toml", text).unwrap();
        let name = definition.name.clone();
        say(&mut state, Command::DefinePackage { definition, replaces: None });
        let report = |phase, note: &str| {
            local(
                Report { token: crate::engine::Token::NONE, phase, resources: vec![], note: note.into() },
                WallMillis(1),
            )
        };
        let mut settle = |said: Option<Option<&LocalReport>>| {
            let here = said.map(|said| (&name, said)).into_iter().collect();
            let unreported = unreported(&state, FOUNDER, &here);
            for (package, report) in &unreported {
                say(
                    &mut state,
                    Command::SayCondition {
                        package: package.clone(),
                        node: FOUNDER,
                        report: report.clone(),
                        steps: Vec::new(),
                    },
                );
            }
            unreported.len()
        };
        let (well, ill) = (report(Phase::Running, "running"), report(Phase::Starting, "it ended"));
        let said = [
            None,
            Some(None),
            Some(Some(&well)),
            Some(Some(&well)),
            Some(Some(&ill)),
            Some(Some(&ill)),
            Some(None),
            None,
            None,
        ];
        assert_eq!(said.map(&mut settle), [0, 0, 1, 0, 1, 0, 0, 1, 0]);
    }
}
