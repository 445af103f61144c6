//! The checks of `pkgctl node drain --reboot-safe`.

use std::collections::BTreeMap;

use serde::Deserialize;

use crate::api::types::Status;
use crate::api::types::warning::WarningKind;
use crate::cli::client::Client;
use crate::cli::exit::Failed;
use crate::cli::print::Out;
use crate::engine::view::{PackageView, StateWord};
use crate::package::NodeName;

#[derive(Deserialize)]
struct Risks {
    /// Absent without a leader, and from agents up to 0.4.0.
    shutdown_risks: Option<BTreeMap<NodeName, String>>,
}

/// The status, and why the node cannot be shut down even if it is empty.
pub(super) async fn assess(client: &Client, node: &NodeName) -> Result<(Status, Option<String>), Failed> {
    let json: serde_json::Value = client.get("/v1/status").await?;
    let unreadable = |error| Failed::outcome(format!("cannot parse the agent's status: {error}"));
    let risk = match Risks::deserialize(&json).map_err(unreadable)?.shutdown_risks {
        Some(risks) => risks.get(node).map(|why| format!("{node} cannot be shut down: {why}; see `pkgctl status`")),
        None => Some(format!(
            "cannot tell whether quorum depends on {node}: no leader is reachable, or the agent is too old"
        )),
    };
    let status = Status::deserialize(&json).map_err(unreadable)?;
    // Only the node's own agent has this warning.
    let mut warnings = status.cluster.iter().filter(|_| status.node == *node).flat_map(|cluster| &cluster.warnings);
    let invalid = warnings.find(|warning| WarningKind::of(warning) == Some(WarningKind::InvalidConfiguration));
    let risk = risk.or(invalid.map(|warning| format!("{node} cannot be shut down: {warning}")));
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
