//! `pkgctl replica`: shows, seeds, rebuilds and adopts the copies of replicated resources.

mod postgresql;

use std::time::Duration;

use clap::Parser;
use futures::FutureExt;
use serde_json::json;

use crate::api::route::Route;
use crate::api::types::operations::{CopyRequest, SeedRequest};
use crate::api::types::{Changed, Examined, NodeRequest, Progress};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::follow::{follow, report};
use crate::cli::grammar::ReplicaCommand;
use crate::cli::print::Out;
use crate::engine::LogIndex;
use crate::engine::model::state::Desired;
use crate::engine::replication::{FileComparison, ReplicaView};
use crate::engine::reporting::outcome::Outcome;
use crate::engine::reporting::outcome::start::started;
use crate::engine::reporting::view::{NodeView, PackageView};
use crate::package::{NodeName, NodeProblem, Package, PackageName};

/// A rebuild has failed if its problem lasts this long. Stopping the distribution's server takes a moment, for example.
const PROBLEM_GRACE: Duration = Duration::from_secs(30);
const RELOAD_WITHIN: Duration = Duration::from_secs(20);

pub(in crate::cli) const EXAMPLES: &str = "\
Examples:
  pkgctl replica status db
  pkgctl replica seed db --from n1       keep the data on n1, and start db
  pkgctl replica rebuild db --node n2    set n2's data aside, clone the primary
  pkgctl replica adopt db --node n2      keep n2's standby or restored backup";

/// Accept existing PostgreSQL data as a copy, instead of cloning the primary
///
/// While the package runs, the data is a stopped standby or a restored backup. It fetches the missing WAL, and joins once its files
/// have been checked. If it cannot, its data stays in place.
///
/// While the package is halted, the data is a copy that was moved to another disk. It keeps its standing if its WAL reaches the
/// position at which the primary stopped, and every file has the size that it had then. Otherwise nothing is changed.
#[derive(Debug, Parser)]
#[command(name = "adopt")]
pub struct Adopt {
    /// The package
    package: PackageName,
    /// The node with the data
    #[arg(long)]
    node: NodeName,
    /// Do not wait until a standby is in sync
    #[arg(long)]
    no_wait: bool,
}

pub(in crate::cli) async fn adopt(client: &Client, out: &Out, verb: &Adopt) -> Result<(), Failed> {
    let Adopt { package, node, .. } = verb;
    out.progress(&format!("checking the files on {node}"));
    let request = CopyRequest { node: node.clone() };
    let _: Changed = client.call(Route::AdoptReplica.of(&package), &request).await?;
    let view: PackageView = client.get(Route::PackageView.of(&package)).await?;
    let files = match view.desired {
        Desired::Running => start_adopted_standby(&client.after_change(), out, verb).await?,
        Desired::Halted => {
            let copies = copies(client, Some(package)).await?;
            let status = copies.iter().find(|copy| copy.node == *node).map_or("unlisted", ReplicaView::status_word);
            out.say(&format!(
                "the copy of '{package}' on {node} is adopted, and is {status}; `pkgctl run {package}` starts the package"
            ));
            None
        }
    };
    print_result(client, out, package, files).await
}

/// The JSON result of a rebuild or an adoption.
async fn print_result(
    client: &Client,
    out: &Out,
    package: &PackageName,
    files: Option<FileComparison>,
) -> Result<(), Failed> {
    let mut result = json!({"replicas": copies(client, Some(package)).await?});
    if let Some(files) = files {
        result["configuration_files"] = json!(files);
    }
    out.value(&result);
    Ok(())
}

/// Enables the node, which was stopped for the restore or has only just been listed.
async fn start_adopted_standby(client: &Client, out: &Out, verb: &Adopt) -> Result<Option<FileComparison>, Failed> {
    let Adopt { package, node, no_wait } = verb;
    let run = client.call(Route::RunPackage.of(&package), &NodeRequest { node: Some(node.clone()) }).await;
    let _: Changed = run.map_err(|failed| failed.after("the data was adopted, but its node was not enabled"))?;
    if *no_wait {
        out.say(&format!("the data was adopted; `pkgctl replica status {package}` shows the progress"));
        return Ok(None);
    }
    await_copy(client, out, package, node, Source::Adoption).await?;
    postgresql::report_files(client, out, package, node).await
}

pub(in crate::cli) async fn replica(client: &Client, out: &Out, verb: &ReplicaCommand) -> Result<(), Failed> {
    match verb {
        ReplicaCommand::Status { package } => status(client, out, package.as_ref()).await,
        ReplicaCommand::Seed { package, from, accept_loss, no_wait } => {
            let request = SeedRequest { node: from.clone(), accept_loss: *accept_loss };
            seed(client, out, package, &request, *no_wait).await
        }
        ReplicaCommand::Adopt(verb) => adopt(client, out, verb).await,
        ReplicaCommand::Rebuild { package, node, no_wait } => {
            let request = CopyRequest { node: node.clone() };
            let _: Changed = client.call(Route::RebuildReplica.of(&package), &request).await?;
            if *no_wait {
                out.say(&format!("the rebuild was requested; `pkgctl replica status {package}` shows the progress"));
                return print_result(client, out, package, None).await;
            }
            let client = &client.after_change();
            until_in_sync(client, out, package, node).await?;
            let files = postgresql::report_files(client, out, package, node).await?;
            print_result(client, out, package, files).await
        }
    }
}

/// Works without quorum too, because the operator must then judge which copy to keep.
async fn status(client: &Client, out: &Out, package: Option<&PackageName>) -> Result<(), Failed> {
    let (copies, is_stale) = match copies(client, package).await {
        Err(failed) if failed.is_unreachable() => {
            let Ok(all) = client.get(Route::Replicas.query("?stale=true")).await else { return Err(failed) };
            let copies = of_package(all, package);
            if copies.is_empty() {
                return Err(failed);
            }
            out.warn("this node has no quorum, so the copies may have changed since their last reports");
            (copies, true)
        }
        current => (current?, false),
    };
    out.value(&json!({"replicas": copies, "stale": is_stale}));
    table(out, &copies);
    Ok(())
}

async fn seed(
    client: &Client,
    out: &Out,
    package: &PackageName,
    request: &SeedRequest,
    no_wait: bool,
) -> Result<(), Failed> {
    let from = &request.node;
    // Only a running server can list its roles: the old one now, or else the new one once it has started.
    let mut warnings = if no_wait { postgresql::login_warnings(client, package, from).await } else { Vec::new() };
    let _: Changed = client.call(Route::SeedPackage.of(&package), request).await?;
    let run = client.call(Route::RunPackage.of(&package), &NodeRequest { node: None }).await;
    let _: Changed = run.map_err(|failed| failed.after("the copy was chosen, but the package was not started"))?;
    if !no_wait {
        if let Err(failed) = follow(client, out, package, started).await {
            return Err(match start_blocker(client, package, from).await {
                Ok(Some(why)) => failed.and(&format!("on {from}, {why}")),
                Ok(None) | Err(_) => failed,
            });
        }
        warnings = postgresql::login_warnings(client, package, from).await;
    }
    let copies = copies(client, Some(package)).await?;
    warnings.extend(copies.iter().filter(|copy| copy.node == *from).flat_map(|copy| copy.warnings.clone()));
    for warning in &warnings {
        out.warn(&format!("{from}: {}; {}", warning.what, warning.remedy));
    }
    out.value(&json!({"replicas": copies, "warnings": warnings}));
    table(out, &copies);
    Ok(())
}

/// An unmet requirement that keeps the package from starting on a node, with its remedy.
pub(in crate::cli) async fn start_blocker(
    client: &Client,
    package: &PackageName,
    node: &NodeName,
) -> Result<Option<String>, Failed> {
    let nodes: Vec<Examined> = client.call(Route::CheckPackage.of(package), &json!({})).await?;
    let mut findings = nodes.iter().filter(|examined| examined.node == *node).flat_map(|examined| &examined.findings);
    Ok(findings.find(|finding| finding.prevents_start).map(NodeProblem::with_remedy))
}

fn of_package(mut copies: Vec<ReplicaView>, package: Option<&PackageName>) -> Vec<ReplicaView> {
    copies.retain(|copy| package.is_none_or(|package| copy.package == *package));
    copies
}

async fn copies(client: &Client, package: Option<&PackageName>) -> Result<Vec<ReplicaView>, Failed> {
    let copies = of_package(client.get(Route::Replicas).await?, package);
    if let Some(package) = package
        && copies.is_empty()
    {
        let _: PackageView = client.get(Route::PackageView.of(&package)).await?;
        return Err(Failed::rejected(format!("package '{package}' has no replicated resource")));
    }
    Ok(copies)
}

fn table(out: &Out, copies: &[ReplicaView]) {
    let row = |copy: &ReplicaView| {
        let lag = copy.lag().unwrap_or_else(|| "-".to_owned());
        let cells = [copy.package.as_str(), copy.node.as_str(), copy.role.word(), copy.status_word(), &lag];
        cells.into_iter().map(str::to_owned).chain([copy.detail().unwrap_or_default()]).collect()
    };
    match copies {
        [] => out.say("no package has a replicated resource"),
        _ => out
            .table(&["PACKAGE", "NODE", "ROLE", "DATA", "LAG", "DETAIL"], &copies.iter().map(row).collect::<Vec<_>>()),
    }
    for copy in copies {
        for directory in &copy.kept {
            out.say(&format!(
                "'{}' on {}: data from before a failover or seed is kept in {directory}",
                copy.package, copy.node
            ));
        }
    }
}

/// Waits without a timeout, because a clone's duration depends on the size of the data.
pub(in crate::cli) async fn until_in_sync(
    client: &Client,
    out: &Out,
    package: &PackageName,
    node: &NodeName,
) -> Result<(), Failed> {
    await_copy(client, out, package, node, Source::Rebuild).await
}

/// How a copy gets its data.
#[derive(Clone, Copy)]
enum Source {
    Rebuild,
    Adoption,
}

async fn await_copy(
    client: &Client,
    out: &Out,
    package: &PackageName,
    node: &NodeName,
    source: Source,
) -> Result<(), Failed> {
    let mut shown = String::new();
    let mut seen = LogIndex(0);
    let mut grace = None;
    loop {
        let copy = copies(client, Some(package)).await?.into_iter().find(|copy| copy.node == *node);
        let copy = copy.ok_or_else(|| Failed::outcome(format!("package '{package}' no longer lists {node}")))?;
        let status = judge(&copy, &client.get(Route::PackageView.of(package)).await?, source);
        if copy.summary() != shown {
            shown = copy.summary();
            out.progress(&format!("  {node}: {shown}"));
        }
        match status {
            Outcome::InProgress => grace = None,
            Outcome::Unserved(text) => {
                if grace.get_or_insert_with(|| Box::pin(tokio::time::sleep(PROBLEM_GRACE))).now_or_never().is_some() {
                    return Err(Failed::outcome(text));
                }
            }
            ended => return report(out, ended),
        }
        seen = client.get::<Progress>(Route::Changes.query(&format!("after={seen}&within_ms=1000"))).await?.applied;
    }
}

/// After an update of `settings` or `hba`, waits until every running server has loaded them.
pub(in crate::cli) async fn until_reloaded(
    client: &Client,
    out: &Out,
    old: &Package,
    new: &Package,
) -> Result<(), Failed> {
    let configuration = |package: &Package| package.replicated()?.1.configuration_checksum();
    if configuration(new).is_none() || configuration(old) == configuration(new) {
        return Ok(());
    }
    let package = &new.name;
    let mut limit = Box::pin(tokio::time::sleep(RELOAD_WITHIN));
    let mut seen = LogIndex(0);
    loop {
        let copies = copies(client, Some(package)).await?;
        let Some(late) = copies.iter().find(|copy| copy.pending_reload) else {
            for copy in copies.iter().filter(|copy| !copy.pending_restart.is_empty()) {
                let names = copy.pending_restart.join(", ");
                out.say(&format!("{}: restart pending for {names}; run `pkgctl restart {package}`", copy.node));
            }
            return Ok(());
        };
        if limit.as_mut().now_or_never().is_some() {
            let node = &late.node;
            return Err(Failed::outcome(format!(
                "the definition is stored, but {node} has not loaded its settings; see `pkgctl doctor`"
            )));
        }
        seen = client.get::<Progress>(Route::Changes.query(&format!("after={seen}&within_ms=1000"))).await?.applied;
    }
}

fn judge(copy: &ReplicaView, view: &PackageView, source: Source) -> Outcome {
    let package = &copy.package;
    let node = &copy.node;
    let is_running = |it: &&NodeView| it.resources.iter().any(|it| it.state.is_up_or_failed());
    let problem = if view.owner.is_none() {
        Some(format!("the package is {}", view.headline()))
    } else if view.nodes.iter().filter(is_running).any(|it| it.name == *node) {
        copy.problem.clone()
    } else {
        copy.problem.clone().or(Some("the copy is not running".to_owned()))
    };
    match problem {
        _ if copy.is_ready() => {
            Outcome::Succeeded(format!("the copy of '{package}' on {node} is {}", copy.status.word()))
        }
        None => Outcome::InProgress,
        Some(why) => {
            let logs = format!("see `pkgctl logs {package} --node {node}`");
            Outcome::Unserved(match source {
                Source::Rebuild => {
                    format!("cannot rebuild the copy on {node}: {why}. The rebuild is retried automatically; {logs}")
                }
                Source::Adoption => format!("the adopted copy on {node} cannot join: {why}; {logs}"),
            })
        }
    }
}
