//! The checks of `pkgctl node drain --reboot-safe`.

use crate::api::route::Route;
use crate::api::types::Status;
use crate::api::types::diagnostics::NodeDiagnostics;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::reporting::view::{PackageView, StateWord};
use crate::package::NodeName;

/// Checks a node before it is drained.
pub(super) async fn preflight(client: &Client, node: &NodeName) -> Result<(), Failed> {
    let (status, mut risk) = assess(client, node).await?;
    let mut members = status.cluster.iter().flat_map(|cluster| &cluster.nodes);
    let is_up = members.any(|member| member.name == *node && member.session.is_some() && !member.silent);
    if risk.is_none() && (is_up || status.node == *node) {
        let reports: Vec<NodeDiagnostics> = client.get(Route::Diagnostics.query("files=false")).await?;
        risk = reports.into_iter().find(|report| report.node == *node).and_then(configuration_risk);
    }
    risk.map_or(Ok(()), |why| Err(Failed::rejected(format!("{why}; nothing was changed"))))
}

/// Why the node may not return with the agent.toml that it has now.
fn configuration_risk(NodeDiagnostics { node, host, error, .. }: NodeDiagnostics) -> Option<String> {
    match host {
        Some(host) if host.settings.is_empty() => {
            Some(format!("{node} cannot be shut down: it {}; correct the file on {node}", host.errors.join(", and ")))
        }
        Some(_) => None,
        None => Some(format!(
            "cannot check agent.toml on {node}: {}; see `systemctl status pkgctl-agent` there",
            error.unwrap_or_default()
        )),
    }
}

/// The status, and why the cluster needs the node even if it is empty.
async fn assess(client: &Client, node: &NodeName) -> Result<(Status, Option<String>), Failed> {
    let status: Status = client.get(Route::Status).await?;
    let risk = match &status.shutdown_risks {
        Some(risks) => risks.get(node).map(|why| format!("{node} cannot be shut down: {why}; see `pkgctl status`")),
        None => Some(format!("cannot tell whether quorum depends on {node}: no leader is reachable")),
    };
    Ok((status, risk))
}

/// Checks a drained node again, because another node may have failed or been drained meanwhile.
pub(super) async fn verify_safe(client: &Client, out: &Out, node: &NodeName) -> Result<(), Failed> {
    let (status, risk) = assess(client, node).await?;
    let unsettled = status.packages.iter().find(|view| may_need(view, node)).map(|view| {
        format!(
            "{node} cannot be shut down yet, because package '{}' may need it: it is {}",
            view.name,
            view.headline()
        )
    });
    if let Some(why) = risk.or(unsettled) {
        return Err(Failed::outcome(format!("{why}. It stays drained until `pkgctl node undrain {node}`")));
    }
    out.say(&format!("you can shut down {node} or restart its keeper"));
    Ok(())
}

/// A package that fails to start after a switchover returns to the drained node, and one that waits for a current copy of its
/// data may find it only there.
fn may_need(view: &PackageView, node: &NodeName) -> bool {
    let is_settled = matches!(view.state, StateWord::Running | StateWord::Halted);
    view.owner.as_ref() == Some(node) || (!is_settled && view.nodes.iter().any(|listed| listed.name == *node))
}
