//! Reports this node's warnings about a package's health checks, when they differ from the log. Each report replaces the previous
//! one.

use super::LocalPackages;
use super::duties::Part;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::reporting::check_warning::CheckWarning;
use crate::engine::{Command, Feature, State, VoterTime};

impl<P: Platform> LocalPackages<P> {
    pub(super) fn report_check_warnings(&self, parts: &[Part; 2], now: VoterTime) {
        let package = &parts[0].package;
        let node = self.cx.me;
        let runners = parts.iter().filter_map(|part| self.runners.get(part));
        let warnings = CheckWarning::bounded(runners.flat_map(|runner| runner.supervisor.check_warnings(now)));
        let is_due = |state: &State| {
            state.supports(Feature::CheckWarnings)
                && state.packages.contains_key(package)
                && state.reported_check_warnings(package, node) != warnings.as_slice()
        };
        if self.cx.read(is_due) {
            let command = Command::ReportChecks { package: package.clone(), node, warnings };
            self.cx.propose(Task::Package("check warnings", package.clone()), command);
        }
    }
}
