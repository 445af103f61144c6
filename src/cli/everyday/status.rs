//! `pkgctl status [P]`.

use std::fmt::Display;

use clap::Parser;

use crate::api::local::LivePackage;
use crate::api::route::Route;
use crate::api::types::health::{Finding, FindingKind, has_kind};
use crate::api::types::networks::Networks;
use crate::api::types::{ClusterStatus, PackageDetail, Status};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::{Out, when, word};
use crate::engine::model::state::ResourceState;
use crate::engine::reporting::notice::Severity;
use crate::engine::reporting::view::{PackageView, ResourceView};
use crate::package::{ClusterName, On, PackageName};

/// How many of a package's latest events `status P` shows.
const EVENTS_SHOWN: usize = 5;
/// How many disabled nodes `status` shows.
const DISABLED_SHOWN: usize = 3;

/// `pkgctl status`.
#[derive(Clone, Debug, Parser)]
pub struct StatusArgs {
    /// Show this package in detail
    pub package: Option<PackageName>,
    /// Act as a Nagios plugin: print a summary and exit with 0 (OK), 1 (warning), 2 (critical) or 3 (unknown)
    #[arg(long)]
    pub check: bool,
    /// Exit with 0 only if the package runs on this node and the node holds its lease; with 12 if not, and with 3 if that
    /// is unknown. This is no lock: the package can move right afterwards
    #[arg(long, requires = "package", conflicts_with = "check")]
    pub here: bool,
}

/// The cluster in a line and its packages in a table, or one package in detail.
pub async fn status(client: &Client, out: &Out, package: Option<&PackageName>) -> Result<(), Failed> {
    match package {
        None => all(client, out).await,
        Some(package) => one(client, out, package).await,
    }
}

async fn all(client: &Client, out: &Out) -> Result<(), Failed> {
    let status: Status = client.get(Route::Status).await?;
    out.value(&status);
    let Status { findings, live, networks, .. } = &status;
    let Some(cluster) = &status.cluster else {
        out.say(&outside(&status));
        return Ok(());
    };
    out.say(&headline(cluster, &status, findings, networks.as_ref()));
    warnings(out, cluster, status.stale);
    // Neither the table nor the warnings show an outage that has not ended yet.
    findings
        .iter()
        .filter(|finding| finding.kind == FindingKind::Unavailable && finding.severity == Severity::Critical)
        .for_each(|finding| out.warn(&finding.cause));
    if status.packages.is_empty() {
        let template = client.places.template();
        let copy = if template.exists() { format!(", or copy {}", template.display()) } else { String::new() };
        out.say(&format!("no packages: write a file with `pkgctl new NAME --ip ADDRESS/PREFIX --unit UNIT`{copy}"));
        return Ok(());
    }
    packages(out, &status.packages, status.stale);
    jobs(out, &status.packages);
    restarts(out, findings);
    disabled_nodes(out, findings);
    live_packages(out, &status, live);
    Ok(())
}

fn jobs(out: &Out, packages: &[PackageView]) {
    let mut rows = Vec::new();
    for view in packages {
        for job in &view.jobs {
            let run = job.last_run.as_ref();
            let started = when(run.map(|run| run.started));
            let result = or_dash(run.map(|run| &run.result));
            rows.push(vec![
                view.name.to_string(),
                job.unit.clone(),
                started,
                or_dash(job.node.as_ref()),
                result,
                when(job.next_run),
            ]);
        }
    }
    if !rows.is_empty() {
        out.say("");
        out.table(&["PACKAGE", "TIMER", "LAST RUN", "NODE", "RESULT", "NEXT RUN"], &rows);
    }
}

fn restarts(out: &Out, findings: &[Finding]) {
    for finding in findings.iter().filter(|finding| finding.kind == FindingKind::Restarted) {
        out.say(&format!("info: {}", finding.cause));
    }
}

fn disabled_nodes(out: &Out, findings: &[Finding]) {
    let disabled: Vec<&Finding> = findings.iter().filter(|finding| finding.kind == FindingKind::Disabled).collect();
    for Finding { cause, remedy, .. } in disabled.iter().take(DISABLED_SHOWN) {
        out.say(&format!("info: {cause}{}", remedy.as_ref().map_or_default(|remedy| format!("; {remedy}"))));
    }
    if disabled.len() > DISABLED_SHOWN {
        out.say(&format!("info: and {} more; `pkgctl list` shows all disabled nodes", disabled.len() - DISABLED_SHOWN));
    }
}

fn live_packages(out: &Out, status: &Status, live: &[LivePackage]) {
    if live.is_empty() {
        return;
    }
    let row = |one: &LivePackage| vec![one.name.to_string(), one.state.word().to_owned(), one.reason.clone()];
    out.say("");
    out.table(&["PACKAGE", &format!("NOW ON {}", status.node), "REASON"], &live.iter().map(row).collect::<Vec<_>>());
}

/// Prints the table of packages. For a stale status, the state column is headed WAS.
fn packages(out: &Out, views: &[PackageView], stale: bool) {
    let rows: Vec<Vec<String>> = views.iter().map(row).collect();
    out.table(&["PACKAGE", if stale { "WAS" } else { "STATE" }, "OWNER", "TOKEN", "SINCE", "REASON"], &rows);
}

/// The message for a node that is in no cluster.
pub(crate) fn outside(status: &Status) -> String {
    let never = || {
        "this node is not in a cluster yet; create one with `pkgctl cluster init`, or join one with `pkgctl cluster \
         join TOKEN`"
            .to_owned()
    };
    status.removed.as_ref().map_or_else(never, |removed| removed.sentence.clone())
}

/// `cluster NAME (ID)`. The default name is omitted, because it is also "cluster".
pub(in crate::cli) fn title(name: &str, id: &impl Display) -> String {
    if name == ClusterName::default().as_str() { format!("cluster {id}") } else { format!("cluster {name} ({id})") }
}

fn headline(cluster: &ClusterStatus, status: &Status, findings: &[Finding], networks: Option<&Networks>) -> String {
    let voters = match cluster.nodes.iter().filter(|n| n.voter).count() {
        1 => "1 voter".to_owned(),
        n => format!("{n} voters"),
    };
    let witnesses: Vec<&str> = cluster.nodes.iter().filter(|n| n.witness).map(|n| n.name.as_str()).collect();
    let witnesses = if witnesses.is_empty() { String::new() } else { format!(" (witness: {})", witnesses.join(", ")) };
    let leader = cluster.leader.as_ref().map_or_else(|| "none".to_owned(), ToString::to_string);
    let scheduling = status.local.scheduling.as_deref().unwrap_or("unknown (no keeper)");
    let survives = match cluster.survives {
        _ if has_kind(findings, FindingKind::FailoverOff) => "FAILOVER IS OFF".to_owned(),
        1 => "survives 1 failure".to_owned(),
        n => format!("survives {n} failures"),
    };
    let tolerates_loss = networks.is_some_and(|networks| networks.tolerates_loss);
    let networks = if tolerates_loss { ", tolerates the loss of a network" } else { "" };
    format!(
        "{}: {voters}{witnesses}, leader {leader}, {survives}{networks}, profile {}, scheduling {scheduling}",
        title(&cluster.name, &cluster.id),
        cluster.profile.word()
    )
}

/// Prints the cluster's warnings, including a stale status and unresponsive nodes.
pub fn warnings(out: &Out, cluster: &ClusterStatus, stale: bool) {
    if stale {
        out.warn("cannot reach a leader: showing this node's last known state");
    }
    for text in &cluster.warnings {
        out.warn(text);
    }
    let unresponsive = cluster.nodes.iter().filter(|n| n.silent);
    for n in unresponsive {
        out.warn(&format!("{} is unresponsive", n.name));
    }
}

fn or_dash<T: ToString>(value: Option<&T>) -> String {
    value.map_or_else(|| "-".to_owned(), ToString::to_string)
}

fn row(view: &PackageView) -> Vec<String> {
    vec![
        view.name.to_string(),
        word(view.state),
        or_dash(view.owner.as_ref()),
        or_dash(view.token.as_ref()),
        when(view.since),
        view.reason.clone(),
    ]
}

async fn one(client: &Client, out: &Out, package: &PackageName) -> Result<(), Failed> {
    let detail: PackageDetail = match client.get(Route::Package.of(package)).await {
        Err(failed) if failed.is_unreachable() && !out.is_json() => {
            last_known(client, out, package).await;
            return Err(failed);
        }
        answer => answer?,
    };
    let detail = PackageDetail { definition: detail.definition.masked(), ..detail };
    out.value(&detail);
    let view = &detail.view;
    packages(out, std::slice::from_ref(view), false);
    restarts(out, &detail.findings);
    out.say("");
    let resources: Vec<Vec<String>> = view.resources.iter().flat_map(|resource| rows(&detail, resource)).collect();
    out.table(&["RESOURCE", "KIND", "STATE", "GUARANTEE", "DETAIL"], &resources);
    jobs(out, std::slice::from_ref(view));
    view.jobs.iter().filter_map(|job| job.problem.as_ref()).for_each(|problem| out.warn(problem));
    out.say("");
    let nodes: Vec<Vec<String>> = view
        .nodes
        .iter()
        .map(|n| {
            vec![n.name.to_string(), if n.eligible { "yes" } else { "no" }.to_owned(), when(n.since), n.why.clone()]
        })
        .collect();
    out.table(&["NODE", "ELIGIBLE", "SINCE", "REASON"], &nodes);
    let latest = &detail.events[detail.events.len().saturating_sub(EVENTS_SHOWN)..];
    if !latest.is_empty() {
        out.say("");
        let rows: Vec<Vec<String>> =
            latest.iter().map(|e| vec![when(Some(e.wall)), or_dash(e.node.as_ref()), e.why.to_string()]).collect();
        out.table(&["WHEN", "NODE", "WHAT HAPPENED"], &rows);
    }
    Ok(())
}

/// Prints this node's last known state of a package, or nothing if the agent is unreachable.
async fn last_known(client: &Client, out: &Out, package: &PackageName) {
    let Ok(mut status) = client.get::<Status>(Route::Status).await else { return };
    let mut live = std::mem::take(&mut status.live);
    if let Some(cluster) = &status.cluster {
        warnings(out, cluster, status.stale);
    }
    if let Some(view) = status.packages.iter().find(|view| view.name == *package) {
        packages(out, std::slice::from_ref(view), status.stale);
    }
    live.retain(|one| one.name == *package);
    live_packages(out, &status, &live);
}

/// A resource's table rows. Every-node and replicated resources have one per node, without a guarantee because no lease
/// covers them.
fn rows(detail: &PackageDetail, view: &ResourceView) -> Vec<Vec<String>> {
    let name = &view.resource.name;
    let kind = view.resource.kind.word();
    let row = |name: String, up: ResourceState, guarantee: &str, detail: &str| {
        vec![name, kind.to_owned(), up.word().to_owned(), guarantee.to_owned(), view.resource.described(detail)]
    };
    let owned = view.resource.on.is_owner().then(|| row(name.to_string(), view.state, &view.guarantee, &view.detail));
    let is_everywhere = view.resource.on == On::EveryNode || view.resource.is_replicated();
    if !is_everywhere {
        return owned.into_iter().collect();
    }
    let each = detail.view.nodes.iter().map(|node| {
        let said = node.resources.iter().find(|said| said.name == *name);
        let (up, shown) = said.map_or((ResourceState::Down, ""), |said| (said.state, said.detail.as_str()));
        row(format!("{name} on {}", node.name), up, "-", shown)
    });
    owned.into_iter().chain(each).collect()
}

#[cfg(test)]
mod tests {
    #[test]
    fn the_default_cluster_name_is_not_repeated() {
        assert_eq!(["cluster", "prod"].map(|name| super::title(name, &7)), ["cluster 7", "cluster prod (7)"]);
    }
}
