//! Warns if a PostgreSQL copy would not serve the same clients: its configuration files differ, or a rule locks roles out.

use std::time::Duration;

use futures::FutureExt;
use serde_json::json;

use super::copies;
use crate::api::route::Route;
use crate::api::types::{Examined, PackageDetail, Progress};
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::LogIndex;
use crate::engine::replication::{FileComparison, FileDifferences, Warning};
use crate::package::kind::{HBA_KEY, PostgresqlResource, Replicated};
use crate::package::{NodeName, PackageName};

/// A server is examined every 5 s, so a copy can be in sync before its first report.
const COMPARED_WITHIN: Duration = Duration::from_secs(20);

async fn database(client: &Client, package: &PackageName) -> Result<Option<PostgresqlResource>, Failed> {
    let stored: PackageDetail = client.get(Route::Package.of(package)).await?;
    let Some((_, Replicated::Postgresql(database))) = stored.definition.replicated() else { return Ok(None) };
    Ok(Some(database.clone()))
}

/// Prints how a new copy's configuration files compare with the primary's. None if they are in the data directory.
pub(super) async fn report_files(
    client: &Client,
    out: &Out,
    package: &PackageName,
    node: &NodeName,
) -> Result<Option<FileComparison>, Failed> {
    let Some(directory) = database(client, package).await?.and_then(|it| it.config()) else { return Ok(None) };
    let comparison = await_comparison(client, package, node).await?;
    let warn_unknown = |reason: &str| {
        out.warn(&format!(
            "cannot compare the configuration files on {node} with the primary's: {reason}; compare {directory} \
             yourself, and run `pkgctl doctor` before a move"
        ));
    };
    match &comparison {
        FileComparison::Pending => warn_unknown("a server has not reported them yet"),
        FileComparison::Unknown { reason } => warn_unknown(reason),
        FileComparison::Equal => out.say(&format!("the configuration files on {node} match the primary's")),
        FileComparison::Different(differences) => print_differences(out, node, differences),
    }
    Ok(Some(comparison))
}

async fn await_comparison(client: &Client, package: &PackageName, node: &NodeName) -> Result<FileComparison, Failed> {
    let mut limit = Box::pin(tokio::time::sleep(COMPARED_WITHIN));
    let mut seen = LogIndex(0);
    loop {
        let copy = copies(client, Some(package)).await?.into_iter().find(|copy| copy.node == *node);
        let Some(comparison) = copy.and_then(|copy| copy.configuration_files) else {
            let reason = "the agent is older than pkgctl 0.7.0, or the primary has changed".to_owned();
            return Ok(FileComparison::Unknown { reason });
        };
        if comparison != FileComparison::Pending || limit.as_mut().now_or_never().is_some() {
            return Ok(comparison);
        }
        seen = client.get::<Progress>(Route::Changes.query(&format!("after={seen}&within_ms=1000"))).await?.applied;
    }
}

fn print_differences(out: &Out, node: &NodeName, differences: &FileDifferences) {
    let FileDifferences { changed, missing, extra, command } = differences;
    out.warn(&format!(
        "the configuration files on {node} differ from the primary's, so it may refuse or slow clients:"
    ));
    for (paths, how) in [(changed, "differs"), (missing, "is missing"), (extra, "is not on the primary")] {
        for path in paths {
            out.say(&format!("  {path} {how}"));
        }
    }
    out.say(&format!("to copy them, run this as root on {node}, and then restore any paths specific to that node:"));
    out.say(&format!("  {command}"));
}

/// The roles that the package's `hba` rules lock out of the database on `node`, or why that is unknown.
pub(super) async fn login_warnings(client: &Client, package: &PackageName, node: &NodeName) -> Vec<Warning> {
    check_logins(client, package, node).await.unwrap_or_else(|failed| {
        let what = format!("cannot check whether 'hba' locks out roles with an MD5 password: {}", failed.message);
        vec![Warning::new(false, what, format!("run `pkgctl check {package}`"))]
    })
}

async fn check_logins(client: &Client, package: &PackageName, node: &NodeName) -> Result<Vec<Warning>, Failed> {
    if !database(client, package).await?.is_some_and(|it| it.configuration.may_require_scram()) {
        return Ok(Vec::new());
    }
    let nodes: Vec<Examined> = client.call(Route::CheckPackage.of(package), &json!({})).await?;
    let Some(examined) = nodes.into_iter().find(|examined| examined.node == *node) else { return Ok(Vec::new()) };
    if let Some(why) = examined.unasked {
        return Err(Failed::outcome(why));
    }
    let findings = examined.findings.iter().filter(|finding| finding.key == HBA_KEY);
    Ok(findings.filter_map(|it| Some(Warning::new(false, it.risk()?, it.remedy.as_str()))).collect())
}
