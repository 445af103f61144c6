//! Whether a node can be shut down, for `node drain --reboot-safe` and `node roll`.

use super::Status;
use super::diagnostics::NodeDiagnostics;
use crate::engine::reporting::view::{PackageView, StateWord};
use crate::package::NodeName;

impl Status {
    /// Why the cluster needs the node even if it is empty.
    pub(crate) fn shutdown_risk(&self, node: &NodeName) -> Option<String> {
        match &self.shutdown_risks {
            Some(risks) => risks.get(node).map(|why| format!("{node} cannot be shut down: {why}; see `pkgctl status`")),
            None => Some(format!("cannot tell whether quorum depends on {node}: no leader is reachable")),
        }
    }

    /// Why a package may still need a drained node.
    pub(crate) fn unsettled_package(&self, node: &NodeName) -> Option<String> {
        let view = self.packages.iter().find(|view| may_need(view, node))?;
        Some(format!(
            "{node} cannot be shut down yet, because package '{}' may need it: it is {}",
            view.name,
            view.headline()
        ))
    }
}

/// A package that fails to start after a switchover returns to the drained node, and one that waits for a current copy of its
/// data may find it only there.
fn may_need(view: &PackageView, node: &NodeName) -> bool {
    let is_settled = matches!(view.state, StateWord::Running | StateWord::Halted);
    view.owner.as_ref() == Some(node) || (!is_settled && view.nodes.iter().any(|listed| listed.name == *node))
}

impl NodeDiagnostics {
    /// Why the node may not return with the agent.toml that it has now.
    pub(crate) fn configuration_risk(self) -> Option<String> {
        let Self { node, host, error, .. } = self;
        match host {
            Some(host) if host.settings.is_empty() => Some(format!(
                "{node} cannot be shut down: it {}; correct the file on {node}",
                host.errors.join(", and ")
            )),
            Some(_) => None,
            None => Some(format!(
                "cannot check agent.toml on {node}: {}; see `systemctl status pkgctl-agent` there",
                error.unwrap_or_default()
            )),
        }
    }
}
