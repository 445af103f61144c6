//! `pkgctl stop` and `pkgctl halt`. The output always states whether a standby took over or the package is down.

use clap::Parser;
use serde::Serialize;

use crate::api::route::Route;
use crate::api::routes::WithEffects;
use crate::api::types::{Status, StopRequest, Stopped};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::forced::ForcedStops;
use crate::cli::print::Out;
use crate::engine::model::command::StopScope;
use crate::engine::reporting::outcome::stop::stopped;
use crate::engine::reporting::view::PackageView;
use crate::package::{NodeName, On, PackageName};

/// `pkgctl stop`.
#[derive(Debug, Clone, Parser)]
pub struct Stop {
    /// The package
    pub package: PackageName,
    /// Keep the package off this node until `pkgctl run`; if the package runs there, it stops and a standby takes over
    #[arg(long, conflicts_with = "everywhere")]
    pub node: Option<NodeName>,
    /// Stop the package on all nodes (same as `pkgctl halt`)
    #[arg(long)]
    pub everywhere: bool,
    /// With --everywhere, stop even if Redis cannot save its data
    #[arg(long, requires = "everywhere")]
    pub force: bool,
    /// Do not wait for the outcome
    #[arg(long)]
    pub no_wait: bool,
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
}

/// `pkgctl halt`.
#[derive(Debug, clap::Args)]
pub struct HaltCommand {
    /// One or more packages
    #[arg(id = "package", value_name = "PACKAGE", required_unless_present = "all", num_args = 1..)]
    pub packages: Vec<PackageName>,
    /// Halt every package, and print the command that starts them again
    #[arg(long, conflicts_with = "package")]
    pub all: bool,
    /// With --all, do not ask for confirmation at a terminal
    #[arg(short, long, requires = "all")]
    pub yes: bool,
    /// Halt even if Redis cannot save its data
    #[arg(long)]
    pub force: bool,
    /// Do not wait for the outcome
    #[arg(long)]
    pub no_wait: bool,
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
}

impl HaltCommand {
    /// The same as `stop --everywhere`.
    pub(super) fn of(&self, package: &PackageName) -> Stop {
        Stop {
            package: package.clone(),
            node: None,
            everywhere: true,
            force: self.force,
            no_wait: self.no_wait,
            verbose: self.verbose,
        }
    }
}

impl Stop {
    fn scope(&self) -> StopScope {
        match (&self.node, self.everywhere) {
            (_, true) => StopScope::Everywhere,
            (Some(node), false) => StopScope::Node(node.clone()),
            (None, false) => StopScope::Owner,
        }
    }
}

/// `pkgctl stop P [--node N | --everywhere]`.
pub async fn stop(client: &Client, out: &Out, verb: &Stop) -> Result<(), Failed> {
    let response = request(client, verb).await?;
    if verb.no_wait {
        out.say(&requested(&verb.package));
        out.value(&response.answer);
    } else {
        out.value(&wait(client, &out.brief(), verb, response).await?);
    }
    Ok(())
}

pub(super) async fn request(client: &Client, verb: &Stop) -> Result<WithEffects<Stopped>, Failed> {
    client.call(Route::StopPackage.of(&verb.package), &StopRequest { scope: verb.scope(), force: verb.force }).await
}

/// The output of `--no-wait`.
pub(super) fn requested(package: &PackageName) -> String {
    format!("package '{package}' is being stopped; `pkgctl status {package}` shows the progress")
}

/// Waits for the outcome of a request, and returns the JSON result.
pub(super) async fn wait(
    client: &Client,
    out: &Out,
    verb: &Stop,
    response: WithEffects<Stopped>,
) -> Result<impl Serialize + use<>, Failed> {
    let package = &verb.package;
    let scope = verb.scope();
    let stays_down = response.stopping.contains(package);
    let Stopped { index, node } = response.answer;
    let mut forced = ForcedStops::default();
    let view = forced
        .follow(client, out, package, index, |view| stopped(view, &scope, node.as_ref(), index, stays_down))
        .await?;
    if scope == StopScope::Everywhere && view.resources.iter().any(|one| one.resource.on == On::EveryNode) {
        warn_of_down_nodes(client, out, &view).await;
    }
    Ok(forced.added_to(view))
}

/// Every-node resources need no lease, so they outlast a partition. The halt is complete, so a failed request is only a warning.
async fn warn_of_down_nodes(client: &Client, out: &Out, view: &PackageView) {
    let consequence = "any every-node resources that still run there stop when it reconnects";
    let Ok(status) = client.get::<Status>(Route::Status).await else {
        out.warn(&format!("cannot check the nodes; if `pkgctl status` shows one as down, {consequence}"));
        return;
    };
    let down = status.cluster.iter().flat_map(|cluster| &cluster.nodes).filter(|node| node.session.is_none());
    for node in down.filter(|node| view.nodes.iter().any(|listed| listed.name == node.name)) {
        out.warn(&format!("{} is down; {consequence}", node.name));
    }
}
