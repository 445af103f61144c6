//! The checks of `pkgctl node drain --reboot-safe`.

use crate::api::route::Route;
use crate::api::types::Status;
use crate::api::types::diagnostics::NodeDiagnostics;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::package::NodeName;

/// Checks a node before it is drained.
pub(super) async fn preflight(client: &Client, node: &NodeName) -> Result<(), Failed> {
    let status: Status = client.get(Route::Status).await?;
    let mut risk = status.shutdown_risk(node);
    let mut members = status.cluster.iter().flat_map(|cluster| &cluster.nodes);
    let is_up = members.any(|member| member.name == *node && member.session.is_some() && !member.silent);
    if risk.is_none() && (is_up || status.node == *node) {
        let reports: Vec<NodeDiagnostics> = client.get(Route::Diagnostics.query("files=false")).await?;
        risk = reports.into_iter().find(|report| report.node == *node).and_then(NodeDiagnostics::configuration_risk);
    }
    risk.map_or(Ok(()), |why| Err(Failed::rejected(format!("{why}; nothing was changed"))))
}

/// Checks a drained node again, because another node may have failed or been drained meanwhile.
pub(super) async fn verify_safe(client: &Client, out: &Out, node: &NodeName) -> Result<(), Failed> {
    let status: Status = client.get(Route::Status).await?;
    if let Some(why) = status.shutdown_risk(node).or_else(|| status.unsettled_package(node)) {
        return Err(Failed::outcome(format!("{why}. It stays drained until `pkgctl node undrain {node}`")));
    }
    out.say(&format!("you can shut down {node} or restart its keeper"));
    Ok(())
}
