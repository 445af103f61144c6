//! `pkgctl run` and `pkgctl clear`.

use clap::Parser;

use crate::api::route::Route;
use crate::api::types::{Changed, NodeRequest};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::follow::follow;
use crate::cli::print::Out;
use crate::engine::Reply;
use crate::engine::reporting::outcome::start::started;
use crate::package::{NodeName, PackageName};

/// `pkgctl run`.
#[derive(Debug, clap::Args)]
pub struct RunCommand {
    /// One or more packages
    #[arg(id = "package", value_name = "PACKAGE", required = true, num_args = 1..)]
    pub packages: Vec<PackageName>,
    /// Re-enable only this node; the package may still start on another eligible node
    #[arg(long)]
    pub node: Option<NodeName>,
    /// Do not wait for the package to start
    #[arg(long)]
    pub no_wait: bool,
    /// Also print each step
    #[arg(short, long)]
    pub verbose: bool,
}

/// `pkgctl clear`.
#[derive(Clone, Debug, Parser)]
pub struct Clear {
    /// The package
    pub package: PackageName,
    /// The node on which the package failed, or on which you have verified that an unconfirmed stop is complete
    #[arg(long)]
    pub node: NodeName,
}

/// `pkgctl run P [--node N]`.
pub(super) async fn run(client: &Client, out: &Out, package: &PackageName, verb: &RunCommand) -> Result<(), Failed> {
    let changed = request(client, package, verb.node.clone()).await?;
    if verb.no_wait {
        out.say(&requested(package));
        out.value(&changed);
        return Ok(());
    }
    let view = follow(client, &out.brief(), package, started).await?;
    out.progress(&format!("next: `pkgctl status {package}` shows its resources and standbys"));
    out.value(&view);
    Ok(())
}

pub(super) async fn request(client: &Client, package: &PackageName, node: Option<NodeName>) -> Result<Changed, Failed> {
    client.call(Route::RunPackage.of(package), &NodeRequest { node }).await
}

/// The output of `--no-wait`.
pub(super) fn requested(package: &PackageName) -> String {
    format!("start of package '{package}' was requested; `pkgctl status {package}` shows the progress")
}

/// `pkgctl clear P --node N`.
pub async fn clear(client: &Client, out: &Out, verb: &Clear) -> Result<(), Failed> {
    let request = NodeRequest { node: Some(verb.node.clone()) };
    let changed: Changed = client.call(Route::ClearPackage.of(&verb.package), &request).await?;
    match changed.reply {
        Reply::Already => out.say(&format!(
            "package '{}' has no retry delay on {}: nothing to clear; `pkgctl run {}` undoes `pkgctl stop`",
            verb.package, verb.node, verb.package
        )),
        _ => out.say(&format!("cleared the failure of package '{}' on {}", verb.package, verb.node)),
    }
    out.value(&changed);
    Ok(())
}
