//! `pkgctl show` and `pkgctl list`: the stored package definitions.

use clap::Parser;
use itertools::Itertools;
use serde_json::json;
use toml::{Table, Value};

use crate::api::route::Route;
use crate::api::types::Status;
use crate::api::types::health::{Finding, FindingKind};
use crate::api::types::{Asker, PackageDetail};
use crate::cli::client::Client;
use crate::cli::everyday::status::outside;
use crate::cli::exit::Failed;
use crate::cli::print::{Out, word};
use crate::display_control::is_display_control;
use crate::engine::LogIndex;
use crate::engine::access::operator::Role;
use crate::package::{NodeName, Package, PackageName, to_toml};

/// `pkgctl show`.
#[derive(Clone, Debug, Parser)]
pub struct Show {
    /// The package
    pub package: PackageName,
    #[command(flatten)]
    pub(super) freshness: Freshness,
    /// List the package's revisions: the current definition and the ten before it, even if the package was deleted
    #[arg(long, conflicts_with = "revision")]
    pub revisions: bool,
    /// Print this revision; `pkgctl init PACKAGE --update --revision N` restores it
    #[arg(long, value_name = "N")]
    pub revision: Option<u64>,
}

/// The option of reads that otherwise need quorum.
#[derive(Clone, Copy, Debug, Default, clap::Args)]
pub(in crate::cli) struct Freshness {
    /// Read this node's copy, which needs no quorum but may lack the latest changes
    #[arg(long)]
    pub(in crate::cli) stale: bool,
}

impl Freshness {
    /// Runs a request with the matching query string.
    pub(in crate::cli) async fn read<T>(
        self,
        out: &Out,
        request: impl AsyncFnOnce(&str) -> Result<T, Failed>,
    ) -> Result<T, Failed> {
        if self.stale {
            let value = request("?stale=true").await?;
            out.progress("this is the node's own copy, which may lack the latest changes");
            return Ok(value);
        }
        let advice = "If the agent runs but has no quorum, add --stale to read its own copy";
        request("").await.map_err(|failed| if failed.is_unreachable() { failed.and(advice) } else { failed })
    }
}

/// Prints a definition as a package file.
pub(in crate::cli) async fn show(client: &Client, out: &Out, verb: &Show) -> Result<(), Failed> {
    let request = async |query: &str| client.get(Route::Package.of(&verb.package).query(query)).await;
    let stored: PackageDetail = verb.freshness.read(out, request).await?;
    print_definition(out, stored.view.revision, &stored.definition, !is_admin(client).await?)
}

pub(super) fn print_definition(
    out: &Out,
    revision: LogIndex,
    definition: &Package,
    masked: bool,
) -> Result<(), Failed> {
    let toml = to_toml(definition);
    if out.is_json() {
        out.value(&json!({"revision": revision, "definition": definition, "toml": toml, "masked": masked}));
        return Ok(());
    }
    if masked {
        out.progress("values that may be secret are masked, because you are not an admin; do not store this output");
    }
    out.line(escape_controls(&toml).unwrap_or(toml).trim_end())
}

/// An equivalent package file without display controls; none if it has none. The TOML writer escapes only ASCII controls, and
/// may choose literal strings, which cannot contain escapes.
fn escape_controls(toml: &str) -> Option<String> {
    let mut package: Table = Some(toml).filter(|toml| toml.contains(is_display_control))?.parse().ok()?;
    let resources = package.remove("resource")?;
    let tables = std::iter::once(&package).chain(resources.as_array()?.iter().filter_map(Value::as_table));
    Some(tables.map(|table| assignments(table).join("\n")).join("\n\n[[resource]]\n"))
}

fn assignments(table: &Table) -> Vec<String> {
    let assignment = |(key, value): (&String, &Value)| {
        let is_bare = key.chars().all(|c| c.is_ascii_alphanumeric() || c == '_');
        format!("{} = {}", if is_bare { key.clone() } else { basic_string(key) }, escaped(value))
    };
    table.iter().map(assignment).collect()
}

fn escaped(value: &Value) -> String {
    match value {
        Value::String(text) => basic_string(text),
        Value::Array(items) => format!("[{}]", items.iter().map(escaped).join(", ")),
        Value::Table(table) => format!("{{ {} }}", assignments(table).join(", ")),
        Value::Integer(_) | Value::Float(_) | Value::Boolean(_) | Value::Datetime(_) => value.to_string(),
    }
}

/// The escapes of a JSON string are also valid in TOML.
fn basic_string(text: &str) -> String {
    let escape = |c: char| if is_display_control(c) { format!("\\u{:04X}", u32::from(c)) } else { c.to_string() };
    json!(text).to_string().chars().map(escape).collect()
}

/// A package with its stored definition, which is complete for an admin and masked for other roles.
pub(in crate::cli) async fn stored(client: &Client, package: &PackageName) -> Result<PackageDetail, Failed> {
    client.get(Route::Package.of(package)).await
}

pub(super) async fn is_admin(client: &Client) -> Result<bool, Failed> {
    Ok(client.get::<Asker>(Route::Whoami).await?.grant.role == Role::Admin)
}

/// What `list` shows of a package's findings.
struct Notes<'f> {
    is_in_maintenance: bool,
    disabled_nodes: Vec<&'f NodeName>,
    check_warnings: Vec<&'f str>,
}

impl<'f> Notes<'f> {
    fn of(findings: &'f [Finding], package: &PackageName) -> Self {
        let of_kind = |kind| findings.iter().filter(move |it| it.kind == kind && it.subject.packages.contains(package));
        let checks = of_kind(FindingKind::CheckFailed).chain(of_kind(FindingKind::CheckOverdue));
        Self {
            is_in_maintenance: of_kind(FindingKind::Maintenance).next().is_some(),
            disabled_nodes: of_kind(FindingKind::Disabled).flat_map(|finding| &finding.subject.nodes).collect(),
            check_warnings: checks.map(|finding| finding.cause.as_str()).collect(),
        }
    }

    fn text(&self) -> String {
        let mut parts = Vec::new();
        if self.is_in_maintenance {
            parts.push("in maintenance".to_owned());
        }
        if !self.disabled_nodes.is_empty() {
            parts.push(format!("disabled on {}", self.disabled_nodes.iter().join(", ")));
        }
        parts.extend(self.check_warnings.iter().map(|cause| format!("warning: {cause}")));
        parts.join("; ")
    }
}

/// Prints one line for each package.
pub(in crate::cli) async fn list(client: &Client, out: &Out) -> Result<(), Failed> {
    let mut status: Status = client.get(Route::Status).await?;
    let findings = std::mem::take(&mut status.findings);
    if status.cluster.is_none() {
        return Err(Failed::rejected(outside(&status)));
    }
    if status.stale {
        out.progress("cannot reach a leader: showing this node's last known state");
    }
    let notes: Vec<Notes<'_>> = status.packages.iter().map(|view| Notes::of(&findings, &view.name)).collect();
    let has_notes = notes.iter().any(|notes| !notes.text().is_empty());
    let mut summaries = Vec::new();
    let mut rows = Vec::new();
    for (view, notes) in status.packages.iter().zip(&notes) {
        let nodes: Vec<&str> = view.nodes.iter().map(|node| node.name.as_str()).collect();
        summaries.push(json!({
            "name": view.name, "state": view.state, "owner": view.owner, "nodes": nodes,
            "revision": view.revision, "stale": status.stale, "maintenance": notes.is_in_maintenance,
            "disabled_nodes": notes.disabled_nodes, "check_warnings": notes.check_warnings,
        }));
        let owner = view.owner.as_ref().map_or_else(|| "-".to_owned(), ToString::to_string);
        let mut row = vec![view.name.to_string(), word(view.state), owner, nodes.join(",")];
        row.extend(has_notes.then(|| notes.text()));
        rows.push(row);
    }
    out.value(&summaries);
    let mut head = vec!["PACKAGE", "STATE", "OWNER", "NODES"];
    head.extend(has_notes.then_some("NOTES"));
    out.table(&head, &rows);
    Ok(())
}
