//! Reports the condition of this node's every-node resources when it differs from the log. Each report replaces the
//! previous one.

use super::LocalPackages;
use super::duties::Part;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::lifecycle::everywhere::{LocalHealth, LocalReport};
use crate::engine::lifecycle::supervisor::{Grounds, Report};
use crate::engine::model::command::RESOURCES_MAX;
use crate::engine::model::state::Phase;
use crate::engine::{Command, NodeId, State, WallMillis};
use crate::package::PackageName;

impl<P: Platform> LocalPackages<P> {
    /// Collects a supervisor's pending reports.
    pub(super) fn take_condition(&mut self, part: &Part) {
        let Some(runner) = self.runners.get_mut(part) else { return };
        for report in runner.supervisor.reports() {
            let line = report.line();
            tracing::info!(package = %part.package, "{line}");
            self.cx.platform.log_line(&part.package, &line);
            runner.is_stopping_on_request = report.phase == Phase::Stopping
                && (runner.is_stopping_on_request || runner.grounds.is_some_and(Grounds::yields));
            runner.has_outdated_report |= runner.is_stopping_on_request;
            let condition = local(report, self.cx.platform.wall());
            runner.condition = Some(condition.keeping_the_cause(runner.condition.as_ref()));
            runner.unreported.extend(runner.course.take());
            runner.unreported.drain(..runner.unreported.len().saturating_sub(RESOURCES_MAX));
            // The node's role for hooks depends on the condition.
            self.cx.schedule().mark(&part.package);
        }
    }

    /// Proposes the condition, unless the log has it.
    pub(super) fn report_condition(&mut self, part: &Part) {
        let node = self.cx.me;
        let mut runner = self.runners.get_mut(part);
        if let Some(runner) =
            runner.as_mut().filter(|runner| runner.has_outdated_report && !runner.is_stopping_on_request)
        {
            let is_stored = |state: &State| unreported(state, node, &part.package, None).is_some();
            runner.has_outdated_report = self.cx.read(is_stored);
        }
        // An intentional stop must not be reported as unhealthy.
        let here = runner.as_ref().and_then(|runner| {
            if runner.grounds.is_some_and(Grounds::yields) {
                Some(None)
            } else {
                (!runner.has_outdated_report).then_some(runner.condition.as_ref())
            }
        });
        let Some(report) = self.cx.read(|state| unreported(state, node, &part.package, here)) else {
            if let Some(runner) = runner {
                runner.unreported.clear();
            }
            return;
        };
        let turns = runner.iter().flat_map(|runner| &runner.unreported);
        let steps = turns.map(|turn| turn.told(self.cx.now())).collect();
        let command = Command::ReportLocalHealth { package: part.package.clone(), node, report, steps };
        self.cx.propose(Task::Package("condition", part.package.clone()), command);
    }
}

fn local(report: Report, since: WallMillis) -> LocalReport {
    let condition = match report.phase {
        Phase::Running => LocalHealth::Healthy,
        Phase::Starting => LocalHealth::Starting,
        Phase::Stopping | Phase::Held => LocalHealth::Unhealthy,
    };
    LocalReport { condition, since, resources: report.resources, note: report.note }
}

/// The report that the log lacks; `Some(None)` withdraws the stored one. `here` is `None` without a supervisor, and otherwise has
/// its latest report.
fn unreported(
    state: &State,
    me: NodeId,
    package: &PackageName,
    here: Option<Option<&LocalReport>>,
) -> Option<Option<LocalReport>> {
    state.nodes.get(&me)?;
    let stored = state.packages.get(package)?.every_node.get(&me);
    let Some(latest) = here else {
        return (stored.is_some() || state.unconfirmed_halts.contains(&(package.clone(), me))).then_some(None);
    };
    let latest = latest?;
    let is_stored = stored.is_some_and(|stored| LocalReport::after(Some(stored), latest).is_like(stored));
    (!is_stored).then(|| Some(latest.clone()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::node::self_report::tests::{founded, say};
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
            let Some(report) = unreported(&state, FOUNDER, &name, said) else { return 0 };
            say(
                &mut state,
                Command::ReportLocalHealth { package: name.clone(), node: FOUNDER, report, steps: Vec::new() },
            );
            1
        };
        let well = report(Phase::Running, "running");
        let ill = report(Phase::Starting, "it ended");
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

        state.unconfirmed_halts.insert((name.clone(), FOUNDER));
        assert_eq!(unreported(&state, FOUNDER, &name, Some(None)), None, "a supervisor is still stopping");
        assert_eq!(unreported(&state, FOUNDER, &name, None), Some(None));
    }
}
