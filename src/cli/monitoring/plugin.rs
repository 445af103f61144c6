//! `pkgctl status --check`: the status as a Nagios plugin reports it, with one summary line and an exit code from 0 to 3.

use std::process::ExitCode;
use std::time::Duration;

use serde::Serialize;
use tokio::time::timeout;

use crate::api::misspelt::suggestion;
use crate::api::route::Route;
use crate::api::types::health::{Finding, FindingKind};
use crate::api::types::{ClusterStatus, Status};
use crate::cli::client::Client;
use crate::cli::everyday::status::outside;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::reporting::notice::Severity;
use crate::engine::reporting::view::StateWord;
use crate::package::PackageName;

/// Monitoring systems wait 10 s for a plugin by default. An agent without a leader needs 3 s.
const ANSWER_WITHIN: Duration = Duration::from_secs(7);
/// Monitoring systems keep only a few kilobytes of output.
const LINES_MAX: usize = 20;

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

    fn of(finding: &Finding, cluster: &ClusterStatus) -> Option<Self> {
        let state = match finding.severity {
            Severity::Info => return None,
            Severity::Warning => PluginState::Warning,
            Severity::Critical => PluginState::Critical,
        };
        // The warning adds the remedy, in the words that `status` prints.
        let warning = finding.find_warning(&cluster.warnings);
        Some(Self::new(state, warning.unwrap_or(finding.cause.as_str())))
    }
}

/// Queries the status, prints the result and returns the exit code.
pub(in crate::cli) fn run(out: &Out, client: Result<Client, Failed>, package: Option<&PackageName>) -> ExitCode {
    let status = client.and_then(|client| {
        let runtime = crate::cli::runtime()?;
        let status = runtime.block_on(async { timeout(ANSWER_WITHIN, client.quiet().get(Route::Status)).await });
        // Dropping the runtime would wait for a name lookup that hangs.
        runtime.shutdown_background();
        let late = format!("no agent has answered within {ANSWER_WITHIN:?}; check `systemctl status pkgctl-agent`");
        status.unwrap_or(Err(Failed::unreachable(late)))
    });
    report(out, &status, package)
}

/// Prints the result for the cluster, or for one package, and returns the exit code.
pub(in crate::cli) fn report(out: &Out, answer: &Result<Status, Failed>, package: Option<&PackageName>) -> ExitCode {
    let mut problems = match answer {
        Ok(answer) => problems(answer, package),
        Err(failed) => vec![Problem::new(PluginState::Unknown, &failed.message)],
    };
    problems.sort_by_key(|problem| std::cmp::Reverse(problem.state));
    let state = problems.first().map_or(PluginState::Ok, |worst| worst.state);
    let counts = answer
        .as_ref()
        .ok()
        .filter(|status| !status.stale)
        .and_then(|status| Some(Counts::of(status, status.cluster.as_ref()?)));
    let summary = match (problems.first(), package, &counts) {
        (Some(worst), _, _) => worst.message.clone(),
        (None, Some(package), _) => format!("package '{package}' is {}", serving_state(answer, package)),
        (None, None, counts) => counts.as_ref().map_or_default(Counts::summary),
    };
    let metrics = counts.as_ref().map_or_default(Counts::metrics);
    out.say(&format!("PKGCTL {} - {}{metrics}", format!("{state:?}").to_uppercase(), one_line(&summary)));
    for problem in problems.iter().take(LINES_MAX).skip(1) {
        out.say(&one_line(&problem.message));
    }
    if problems.len() > LINES_MAX {
        out.say(&format!("and {} more; --json lists all", problems.len() - LINES_MAX));
    }
    out.value(&serde_json::json!({"state": state, "exit": state as u8, "summary": summary, "problems": problems}));
    ExitCode::from(state as u8)
}

/// The state of a package that has no problem.
fn serving_state(answer: &Result<Status, Failed>, package: &PackageName) -> String {
    match answer.iter().flat_map(|answer| &answer.packages).find(|view| view.name == *package) {
        Some(view) if view.still_serving => format!("{}, and still serves clients", view.state.word()),
        Some(_) | None => "running".to_owned(),
    }
}

/// A bar would begin the performance data.
fn one_line(text: &str) -> String {
    text.replace('|', "/").replace('\n', " ")
}

fn problems(status: &Status, only: Option<&PackageName>) -> Vec<Problem> {
    let findings = &status.findings;
    let Some(cluster) = &status.cluster else { return vec![Problem::new(PluginState::Unknown, outside(status))] };
    let problem = |finding: &Finding| Problem::of(finding, cluster);
    let Some(name) = only else { return findings.iter().filter_map(problem).collect() };
    let Some(view) = status.packages.iter().find(|view| view.name == *name) else {
        let suggestion = suggestion(name.as_str(), status.packages.iter().map(|view| view.name.as_str()));
        return vec![Problem::new(PluginState::Unknown, format!("there is no package '{name}'{suggestion}"))];
    };
    let own: Vec<&Finding> = findings.iter().filter(|finding| finding.concerns(name)).collect();
    // A halted package is a finding only for a caller who asks for it.
    let has_state = own.iter().any(|finding| finding.kind == FindingKind::Package);
    let state = if has_state { None } else { Finding::of_view(view) };
    state.iter().chain(own).filter_map(problem).collect()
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
            running: status.packages.iter().filter(|it| it.state == StateWord::Running && !it.is_missed()).count(),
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
