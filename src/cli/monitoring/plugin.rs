//! `pkgctl status --check`: the status as a Nagios plugin reports it, with one summary line and an exit code from 0 to 3.

use std::process::ExitCode;

use serde::Serialize;

use crate::api::types::warning::WarningKind;
use crate::api::types::{ClusterStatus, Status};
use crate::cli::everyday::status::outside;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::state::Desired;
use crate::engine::view::{PackageView, StateWord};
use crate::package::PackageName;

/// The value is the exit code.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize)]
#[serde(rename_all = "snake_case")]
enum PluginState {
    Ok = 0,
    Warning = 1,
    Critical = 2,
    Unknown = 3,
}

#[derive(Debug, Serialize)]
struct Problem {
    state: PluginState,
    message: String,
}

impl Problem {
    fn new(state: PluginState, message: impl Into<String>) -> Self {
        Self { state, message: message.into() }
    }
}

/// Prints the result for the cluster, or for one package, and returns the exit code.
pub(in crate::cli) fn report(out: &Out, status: &Result<Status, Failed>, package: Option<&PackageName>) -> ExitCode {
    let mut problems = match status {
        Ok(status) => problems(status, package),
        Err(failed) => vec![Problem::new(PluginState::Unknown, &failed.message)],
    };
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.state));
    let state = problems.first().map_or(PluginState::Ok, |worst| worst.state);
    let counts = status
        .as_ref()
        .ok()
        .filter(|status| !status.stale)
        .and_then(|status| Some(Counts::of(status, status.cluster.as_ref()?)));
    let summary = match (problems.first(), package, &counts) {
        (Some(worst), _, _) => worst.message.clone(),
        (None, Some(package), _) => format!("package '{package}' is running"),
        (None, None, counts) => counts.as_ref().map(Counts::summary).unwrap_or_default(),
    };
    let metrics = counts.as_ref().map(Counts::metrics).unwrap_or_default();
    out.say(&format!("PKGCTL {} - {}{metrics}", format!("{state:?}").to_uppercase(), one_line(&summary)));
    for problem in problems.iter().skip(1) {
        out.say(&one_line(&problem.message));
    }
    out.value(&serde_json::json!({"state": state, "exit": state as u8, "summary": summary, "problems": problems}));
    ExitCode::from(state as u8)
}

/// A bar would begin the performance data.
fn one_line(text: &str) -> String {
    text.replace('|', "/").replace('\n', " ")
}

fn problems(status: &Status, only: Option<&PackageName>) -> Vec<Problem> {
    let Some(cluster) = &status.cluster else { return vec![Problem::new(PluginState::Unknown, outside(status))] };
    let mut all = Vec::new();
    if status.stale {
        all.push(Problem::new(
            PluginState::Critical,
            format!("{} cannot reach a leader: quorum may be lost", status.node),
        ));
    }
    let Some(name) = only else {
        let expected =
            status.packages.iter().filter(|view| view.desired == Desired::Running || view.state == StateWord::Held);
        all.extend(expected.filter_map(package_problem));
        all.extend(cluster.warnings.iter().filter_map(|warning| match WarningKind::of(warning) {
            Some(WarningKind::SplitBrain | WarningKind::AddressConflict) => {
                Some(Problem::new(PluginState::Critical, warning))
            }
            // The operator's choice, which would otherwise hide every other warning.
            Some(WarningKind::ManualTakeover) => None,
            _ => Some(Problem::new(PluginState::Warning, warning)),
        }));
        return all;
    };
    all.extend(match status.packages.iter().find(|view| view.name == *name) {
        Some(view) => package_problem(view),
        None => Some(Problem::new(PluginState::Unknown, format!("there is no package '{name}'"))),
    });
    all
}

/// The problem of a package that is expected to run.
fn package_problem(view: &PackageView) -> Option<Problem> {
    let state = match view.state {
        StateWord::Running if !view.unreached => return None,
        StateWord::Starting if view.owner.is_some() => PluginState::Warning,
        StateWord::Stopping | StateWord::Moving => PluginState::Warning,
        StateWord::Running
        | StateWord::Starting
        | StateWord::Halted
        | StateWord::FailingOver
        | StateWord::Held
        | StateWord::Awaiting => PluginState::Critical,
    };
    Some(Problem::new(state, format!("package '{}' is {}", view.name, view.headline())))
}

struct Counts {
    nodes: usize,
    nodes_up: usize,
    packages: usize,
    running: usize,
    survives: usize,
}

impl Counts {
    fn of(status: &Status, cluster: &ClusterStatus) -> Self {
        Self {
            nodes: cluster.nodes.len(),
            nodes_up: cluster.nodes.iter().filter(|node| node.session.is_some() && !node.silent).count(),
            packages: status.packages.len(),
            running: status.packages.iter().filter(|view| view.state == StateWord::Running).count(),
            survives: cluster.survives,
        }
    }

    fn summary(&self) -> String {
        format!("{} of {} nodes up, {} of {} packages running", self.nodes_up, self.nodes, self.running, self.packages)
    }

    fn metrics(&self) -> String {
        let Self { nodes, nodes_up, packages, running, survives } = self;
        format!(" | nodes_up={nodes_up};;;0;{nodes} packages_running={running};;;0;{packages} survives={survives};;;0")
    }
}
