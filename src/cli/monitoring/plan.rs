//! `pkgctl plan` previews the effect of a failure, drain or update on each package. `pkgctl why P` explains a package's
//! placement.

use std::path::PathBuf;

use clap::{ArgGroup, Parser};

use crate::api::route::Route;
use crate::api::types::{PlanRequest, Status, Verdict};
use crate::cli::client::Client;
use crate::cli::definitions::init::load;
use crate::cli::everyday::status::outside;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::scheduling::forecast::{Forecast, PackageForecast};
use crate::package::{NodeName, PackageName};

pub const EXAMPLES: &str = "\
Examples:
  pkgctl plan --lose n1        preview a failure of n1
  pkgctl plan --drain n1       preview `pkgctl node drain n1`
  pkgctl plan web -f web.toml  preview an update of package web
  pkgctl plan --worst          find packages that could not fail over";

/// `pkgctl plan`.
#[derive(Clone, Debug, Parser)]
#[command(group(ArgGroup::new("of").required(true).args(["lose", "drain", "worst", "file"])))]
pub struct PlanArgs {
    /// The package to update (with --file)
    #[arg(requires = "file")]
    pub package: Option<PackageName>,
    /// Preview a power failure of this node
    #[arg(long, value_name = "NODE")]
    pub lose: Option<NodeName>,
    /// Preview draining this node
    #[arg(long, value_name = "NODE")]
    pub drain: Option<NodeName>,
    /// Preview the failure of each node in turn, and list packages left without an eligible node or capacity
    #[arg(long)]
    pub worst: bool,
    /// Preview storing this package file
    #[arg(short, long, value_name = "FILE", requires = "package")]
    pub file: Option<PathBuf>,
}

pub async fn plan(client: &Client, out: &Out, verb: &PlanArgs) -> Result<(), Failed> {
    if verb.worst {
        return worst(client, out).await;
    }
    let forecast: Forecast = match (&verb.lose, &verb.drain, &verb.package) {
        (Some(node), _, _) => client.get(Route::Plan.query(&format!("lose={node}"))).await?,
        (None, Some(node), _) => client.get(Route::Plan.query(&format!("drain={node}"))).await?,
        (None, None, Some(package)) => {
            let loaded = load(client, package, verb.file.as_deref()).await?;
            client.call(Route::PlanDefinition, &PlanRequest { definition: loaded.definition }).await?
        }
        (None, None, None) => {
            return Err(Failed::usage("specify what to preview; see `pkgctl plan --help`".to_owned()));
        }
    };
    let Some(node) = &verb.drain else {
        out.value(&forecast);
        show(client, out, &forecast).await;
        return Ok(());
    };
    let staying = staying(client, node, &forecast).await?;
    let mut value = serde_json::json!(forecast);
    value["staying"] = serde_json::json!(staying);
    out.value(&value);
    show(client, out, &forecast).await;
    for one in staying {
        out.say(&format!("{} would stay on {node}: {}", one.package, one.why));
    }
    Ok(())
}

/// The packages that a drain would leave on its node.
async fn staying(client: &Client, node: &NodeName, forecast: &Forecast) -> Result<Vec<PackageForecast>, Failed> {
    let status: Status = client.get(Route::Status).await?;
    let mut staying = Vec::new();
    for view in status.packages {
        let package = view.name;
        if view.owner.as_ref() != Some(node) || forecast.packages.iter().any(|one| one.package == package) {
            continue;
        }
        let why = match client.get::<Forecast>(Route::Plan.query(&format!("move={package}"))).await {
            Err(refused) => refused.message,
            Ok(_) => format!("no other node would take it; see `pkgctl why {package}`"),
        };
        staying.push(PackageForecast { package, from: view.owner.clone(), to: view.owner, why });
    }
    Ok(staying)
}

/// What follows from the loss of quorum.
async fn without_quorum(client: &Client) -> &'static str {
    if crate::cli::administration::two_node::mode(client).await.peer.is_some_and(|peer| peer.votes) {
        "failover and synchronously replicated writes would wait for `pkgctl fence confirm`"
    } else {
        "all packages would stop"
    }
}

async fn show(client: &Client, out: &Out, forecast: &Forecast) {
    if forecast.packages.is_empty() {
        out.say("no package would move or stop");
    } else {
        let rows: Vec<Vec<String>> = forecast.packages.iter().map(row).collect();
        out.table(&["PACKAGE", "FROM", "TO", "REASON"], &rows);
    }
    match (forecast.majority, forecast.survives) {
        (false, _) => {
            let effect = without_quorum(client).await;
            out.warn(&format!("the cluster would lose quorum: {effect}, and no changes would be possible"));
        }
        (true, 0) => out.warn("the cluster could not tolerate another failure"),
        (true, _) => {}
    }
}

fn row(one: &PackageForecast) -> Vec<String> {
    let name = |node: Option<&NodeName>, none: &str| node.map_or_else(|| none.to_owned(), ToString::to_string);
    vec![one.package.to_string(), name(one.from.as_ref(), "-"), name(one.to.as_ref(), "nowhere"), one.why.clone()]
}

/// Previews the loss of each node, and lists only the packages that could not fail over.
async fn worst(client: &Client, out: &Out) -> Result<(), Failed> {
    let status: Status = client.get(Route::Status).await?;
    let Some(cluster) = &status.cluster else { return Err(Failed::rejected(outside(&status))) };
    let mut rows = Vec::new();
    let mut all = Vec::new();
    let mut stops = Vec::new();
    for node in &cluster.nodes {
        let mut forecast: Forecast = client.get(Route::Plan.query(&format!("lose={}", node.name))).await?;
        forecast.packages.retain(|one| one.to.is_none());
        if forecast.majority {
            rows.extend(forecast.packages.iter().map(|one| {
                let mut cells = row(one);
                cells.remove(2);
                cells[1] = node.name.to_string();
                cells
            }));
        } else {
            stops.push(node.name.to_string());
        }
        all.push(serde_json::json!({"lost": node.name, "forecast": forecast}));
    }
    out.value(&all);
    if !stops.is_empty() {
        let effect = without_quorum(client).await;
        out.warn(&format!("the loss of {} would leave no quorum: {effect}", stops.join(" or ")));
    }
    if !rows.is_empty() {
        out.table(&["PACKAGE", "LOST", "REASON"], &rows);
    } else if stops.is_empty() {
        out.say("every running package can fail over after the loss of any one node");
    }
    Ok(())
}

/// `pkgctl why`.
#[derive(Clone, Debug, Parser)]
pub struct WhyArgs {
    /// The package
    pub package: PackageName,
}

/// Prints why each of the package's nodes is or is not eligible.
pub async fn why(client: &Client, out: &Out, verb: &WhyArgs) -> Result<(), Failed> {
    let verdict: Verdict = client.get(Route::PackageWhy.of(&verb.package)).await?;
    out.value(&verdict);
    out.say(&verdict.sentence);
    let rows: Vec<Vec<String>> = verdict
        .nodes
        .iter()
        .map(|node| vec![node.name.to_string(), if node.may { "yes" } else { "no" }.to_owned(), node.why.clone()])
        .collect();
    out.table(&["NODE", "ELIGIBLE", "REASON"], &rows);
    Ok(())
}
