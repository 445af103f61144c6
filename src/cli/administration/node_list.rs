//! `pkgctl node list`: each node's state, version, role, drain or maintenance, and packages.

use std::collections::BTreeSet;

use itertools::Itertools;
use serde::Serialize;
use serde_json::json;

use crate::api::route::Route;
use crate::api::types::diagnostics::NodeDiagnostics;
use crate::api::types::{NodeStatus, Status, WorkedOn};
use crate::cli::client::Client;
use crate::cli::everyday::status::{outside, warnings};
use crate::cli::exit::Failed;
use crate::cli::print::{Out, when};
use crate::engine::scheduling::maintenance::{Directive, Scope};
use crate::package::NodeName;

#[derive(Serialize)]
struct Row<'a> {
    name: &'a NodeName,
    state: NodeState,
    #[serde(flatten)]
    versions: Versions,
    role: NodeRole,
    leader: bool,
    being_removed: bool,
    drained: Option<&'a Directive>,
    maintenance: Option<&'a Directive>,
    packages: &'a BTreeSet<String>,
}

#[derive(Clone, Copy, Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
enum NodeState {
    Up,
    #[strum(serialize = "shutting down")]
    ShuttingDown,
    Unresponsive,
    Down,
    Unknown,
}

#[derive(Clone, Copy, Serialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
enum NodeRole {
    Voter,
    Witness,
    Learner,
}

/// `None` is unknown.
#[derive(Default, Serialize)]
struct Versions {
    agent_version: Option<String>,
    keeper_version: Option<String>,
    /// The agent's last reported version, if the node cannot be asked now.
    last_known_version: Option<String>,
}

pub(super) async fn list(client: &Client, out: &Out) -> Result<(), Failed> {
    let status: Status = client.get(Route::Status).await?;
    let Some(cluster) = &status.cluster else { return Err(Failed::rejected(outside(&status))) };
    let maintenance: Vec<WorkedOn> = client.get(Route::Maintenance).await?;
    // Each node is asked now, because the leader's record of versions lags behind an upgrade.
    let reports = client.quiet().get::<Vec<NodeDiagnostics>>(Route::Diagnostics.query("files=false")).await;
    let mut rows = Vec::new();
    for node in &cluster.nodes {
        let report = reports.iter().flatten().find(|report| report.node == node.name);
        rows.push(Row {
            name: &node.name,
            state: state_of(&status, node),
            versions: versions_of(&status, node, report),
            role: role_of(node),
            leader: cluster.leader.as_ref() == Some(&node.name),
            being_removed: node.leaving,
            drained: node.drained.as_ref(),
            maintenance: maintenance_of(&maintenance, &node.name),
            packages: &node.owns,
        });
    }
    out.value(&json!({"stale": status.stale, "nodes": rows}));
    warnings(out, cluster, status.stale);
    match &reports {
        Ok(_) => {}
        Err(failed) if failed.is_any_of(&["not_permitted"]) => {
            out.warn("only an admin can see the other nodes' versions")
        }
        Err(failed) => out.warn(&format!("cannot ask the other nodes for their versions: {}", failed.message)),
    }
    let cells: Vec<Vec<String>> = rows.iter().map(Row::cells).collect();
    out.table(&["NODE", "STATE", "VERSION", "ROLE", "MODE", "PACKAGES"], &cells);
    Ok(())
}

fn state_of(status: &Status, node: &NodeStatus) -> NodeState {
    if status.stale {
        return NodeState::Unknown;
    }
    if node.session.is_none() {
        return NodeState::Down;
    }
    // A node never counts its own keeper as silent.
    if node.silent || (node.name == status.node && !status.local.holds_lease()) {
        return NodeState::Unresponsive;
    }
    if node.ending { NodeState::ShuttingDown } else { NodeState::Up }
}

fn role_of(node: &NodeStatus) -> NodeRole {
    if !node.voter {
        return NodeRole::Learner;
    }
    if node.witness { NodeRole::Witness } else { NodeRole::Voter }
}

fn versions_of(status: &Status, node: &NodeStatus, report: Option<&NodeDiagnostics>) -> Versions {
    if node.name == status.node {
        return Versions::current(&status.local.agent_version, status.local.keeper_version.clone());
    }
    let Some(report) = report else { return Versions::default() };
    match &report.host {
        Some(host) => Versions::current(&host.agent_version, host.keeper_version.clone()),
        None => Versions { last_known_version: report.version.clone(), ..Versions::default() },
    }
}

/// The node's own maintenance, or else that of the whole cluster.
fn maintenance_of<'a>(all: &'a [WorkedOn], node: &NodeName) -> Option<&'a Directive> {
    let find = |scope: Scope| all.iter().find(|one| one.scope == scope).map(|one| &one.word);
    find(Scope::Node(node.clone())).or_else(|| find(Scope::Everything))
}

impl Versions {
    fn current(agent: &str, keeper_version: Option<String>) -> Self {
        Self { agent_version: Some(agent.to_owned()), keeper_version, last_known_version: None }
    }

    fn cell(&self) -> String {
        match (&self.agent_version, &self.keeper_version, &self.last_known_version) {
            (Some(agent), Some(keeper), _) if agent == keeper => agent.clone(),
            (Some(agent), Some(keeper), _) => format!("{agent} (keeper {keeper})"),
            (Some(agent), None, _) => format!("{agent} (no keeper)"),
            (None, _, Some(last)) => format!("unknown (was {last})"),
            (None, _, None) => "unknown".to_owned(),
        }
    }
}

impl Row<'_> {
    fn cells(&self) -> Vec<String> {
        let state: &str = self.state.into();
        let role: &str = self.role.into();
        let role = if self.leader { format!("{role}, leader") } else { role.to_owned() };
        let mut modes = Vec::new();
        if self.being_removed {
            modes.push("being removed".to_owned());
        }
        modes.extend(self.drained.map(|drain| with_end("drained", drain)));
        modes.extend(self.maintenance.map(|maintenance| with_end("maintenance", maintenance)));
        let packages = or_dash(self.packages.iter().join(" "));
        vec![self.name.to_string(), state.to_owned(), self.versions.cell(), role, or_dash(modes.join(", ")), packages]
    }
}

fn with_end(mode: &str, directive: &Directive) -> String {
    match directive.until {
        Some(until) => format!("{mode} until {}", when(Some(until))),
        None => mode.to_owned(),
    }
}

fn or_dash(text: String) -> String {
    if text.is_empty() { "-".to_owned() } else { text }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_version_is_plain_only_if_both_daemons_report_it_now() {
        let with_keeper = |keeper: Option<&str>| Versions::current("0.7.0", keeper.map(str::to_owned)).cell();
        assert_eq!(with_keeper(Some("0.7.0")), "0.7.0");
        assert_eq!(with_keeper(Some("0.6.0")), "0.7.0 (keeper 0.6.0)");
        assert_eq!(with_keeper(None), "0.7.0 (no keeper)");
        let down = Versions { last_known_version: Some("0.6.0".to_owned()), ..Versions::default() };
        assert_eq!(down.cell(), "unknown (was 0.6.0)");
        assert_eq!(Versions::default().cell(), "unknown");
    }
}
