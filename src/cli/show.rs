//! `pkgctl show` and `pkgctl list`: the stored package definitions.

use clap::Parser;
use serde_json::json;

use super::client::Client;
use super::exit::Failed;
use super::print::{Out, word};
use super::status::outside;
use crate::api::types::{Asker, PackageDetail, Status};
use crate::engine::operator::Role;
use crate::engine::view::PackageView;
use crate::package::{PackageName, to_toml};

/// `pkgctl show`.
#[derive(Debug, Parser)]
pub struct Show {
    /// The package
    pub package: PackageName,
}

/// Prints a definition as a package file.
pub(super) async fn show(client: &Client, out: &Out, verb: &Show) -> Result<(), Failed> {
    let stored = stored(client, &verb.package).await?;
    let (toml, masked) = (to_toml(&stored.definition), !is_admin(client).await?);
    if out.is_json() {
        let revision = stored.view.revision;
        out.value(&json!({"revision": revision, "definition": stored.definition, "toml": toml, "masked": masked}));
        return Ok(());
    }
    if masked {
        out.progress("values that may be secret are masked, because you are not an admin; do not store this output");
    }
    out.line(toml.trim_end())
}

/// A package with its stored definition, which is complete for an admin and masked for other roles.
pub(super) async fn stored(client: &Client, package: &PackageName) -> Result<PackageDetail, Failed> {
    client.get(&format!("/v1/packages/{package}")).await
}

pub(super) async fn is_admin(client: &Client) -> Result<bool, Failed> {
    Ok(client.get::<Asker>("/v1/whoami").await?.grant.role == Role::Admin)
}

/// Prints one line for each package.
pub(super) async fn list(client: &Client, out: &Out) -> Result<(), Failed> {
    let status: Status = client.get("/v1/status").await?;
    if status.cluster.is_none() {
        return Err(Failed::rejected(outside(&status)));
    }
    if status.stale {
        out.progress("cannot reach a leader: showing this node's last known state");
    }
    let nodes = |view: &PackageView| view.nodes.iter().map(|node| node.name.to_string()).collect::<Vec<_>>();
    let summary = |view: &PackageView| {
        json!({
            "name": view.name, "state": view.state, "owner": view.owner, "nodes": nodes(view),
            "revision": view.revision, "stale": status.stale,
        })
    };
    out.value(&status.packages.iter().map(summary).collect::<Vec<_>>());
    let row = |view: &PackageView| {
        let owner = view.owner.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
        vec![view.name.to_string(), word(view.state), owner, nodes(view).join(",")]
    };
    out.table(&["PACKAGE", "STATE", "OWNER", "NODES"], &status.packages.iter().map(row).collect::<Vec<_>>());
    Ok(())
}
