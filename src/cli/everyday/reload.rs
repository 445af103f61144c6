//! `pkgctl reload P [RESOURCE]`: has a package's services reload their configuration or reopen their logs.

use std::time::Duration;

use clap::Parser;
use serde_json::json;

use crate::api::route::Route;
use crate::api::types::operations::{ReloadRequest, Reloaded, reload_limit};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::reporting::view::PackageView;
use crate::package::parse::signal;
use crate::package::{PackageName, ResourceName};

/// Added to the resources' own timeouts.
const SLACK: Duration = Duration::from_secs(30);

/// `pkgctl reload`.
#[derive(Clone, Debug, Parser)]
pub struct Reload {
    /// The package
    pub package: PackageName,
    /// The resource [default: every program, script, OCF agent, systemd unit, container and replicated resource]
    pub resource: Option<ResourceName>,
    /// Instead of the usual reload, send this signal (such as USR1) to the main process of a program, systemd unit or
    /// container
    #[arg(short, long, value_parser = signal_name)]
    pub signal: Option<String>,
    /// Reload only what runs on this node, and succeed if nothing does (for logrotate)
    #[arg(long)]
    pub local: bool,
}

fn signal_name(given: &str) -> Result<String, &'static str> {
    signal::by_name(given).map(signal::word).ok_or(signal::REMEDY)
}

/// `pkgctl reload P [RESOURCE]`.
pub async fn reload(client: &Client, out: &Out, verb: &Reload) -> Result<(), Failed> {
    let name = &verb.package;
    if verb.local {
        client.named_one("reload --local")?;
    }
    let view: PackageView = client.get(Route::PackageView.of(name)).await?;
    let per_node: Duration = view.resources.iter().map(|one| reload_limit(&one.resource)).sum();
    let within = view.nodes.iter().map(|_| per_node).sum::<Duration>() + SLACK;
    let request = ReloadRequest { resource: verb.resource.clone(), signal: verb.signal.clone(), local: verb.local };
    let target = Route::ReloadPackage.of(name);
    let results: Vec<Reloaded> = client.call_within(within, target, &request).await?;
    let line = |one: &Reloaded| {
        let resource = one.resource.label_among(view.resources.iter().map(|view| &view.resource));
        format!("{resource} on {}: {}", one.node, one.detail)
    };
    for one in results.iter().filter(|one| one.ok) {
        out.say(&line(one));
    }
    if results.is_empty() {
        out.say(&format!("nothing to reload: package '{name}' is not running on this node"));
    }
    let value = json!({"changed": results.iter().any(|one| one.ok), "results": results});
    let failures: Vec<String> = results.iter().filter(|one| !one.ok).map(line).collect();
    if !failures.is_empty() {
        return Err(Failed::outcome(format!("cannot reload {}", failures.join("\ncannot reload "))).with_found(&value));
    }
    out.value(&value);
    Ok(())
}
