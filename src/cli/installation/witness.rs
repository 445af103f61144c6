//! The arguments of `pkgctl witness`, and the output of `--list`.

use std::path::PathBuf;

use clap::Parser;
use itertools::Itertools;
use serde::Serialize;

use crate::api::route::Route;
use crate::api::types::{ClusterStatus, Status};
use crate::cli::grammar::GlobalOptions;
use crate::cli::print::Out;
use crate::config::Places;
use crate::engine::ClusterId;
use crate::package::NodeName;
use crate::raft;

pub(in crate::cli) const EXAMPLES: &str = "\
Examples:
  pkgctl witness --raft-addr 192.0.2.7 --join TOKEN /srv/witness
                                    join a cluster and run as its witness;
                                    TOKEN comes from `pkgctl cluster token`
  pkgctl witness /srv/witness       restart the witness for all its clusters
  pkgctl witness --join TOKEN /srv/witness
                                    add a cluster without affecting the others
  pkgctl witness --list /srv/witness

The witness needs no root. Ctrl-C stops it; it resumes voting when restarted.";

/// `pkgctl witness`.
#[derive(Clone, Debug, Parser)]
pub struct WitnessArgs {
    /// The data directory, created if missing [default: --root, then the current directory]
    pub dir: Option<PathBuf>,
    /// Join the cluster that issued this token, in addition to any already joined
    #[arg(long, value_name = "TOKEN", value_delimiter = ',')]
    pub join: Vec<String>,
    /// The witness's node name; with --join, its name in the clusters being joined [default: its current name, then
    /// the host name]
    #[arg(long, value_name = "NAME")]
    pub id: Option<NodeName>,
    /// The address at which cluster nodes reach the witness (TCP and UDP; the default port is 7420)
    #[arg(long, value_name = "HOST[:PORT]")]
    pub raft_addr: Option<String>,
    /// List the clusters that this witness has joined, and exit
    #[arg(long, conflicts_with_all = ["join", "id", "raft_addr"])]
    pub list: bool,
}

/// A cluster as seen by its witness node on this machine.
#[derive(Debug, Serialize)]
struct Witnessed {
    /// The node's directory.
    directory: PathBuf,
    /// `None` until the node has joined.
    #[serde(skip_serializing_if = "Option::is_none")]
    id: Option<ClusterId>,
    /// None where the node does not answer, or is in no cluster.
    #[serde(skip_serializing_if = "Option::is_none")]
    cluster: Option<ClusterStatus>,
    /// The witness's state, for display.
    state: String,
}

/// Prints the cluster of each witness node. Each element of `nodes` has the options that select one node's agent.
pub async fn list(nodes: Vec<GlobalOptions>, as_json: bool) {
    let out = Out::new(as_json);
    let mut all = Vec::new();
    for node in nodes {
        all.push(query_node(&node).await);
    }
    out.value(&all);
    if all.is_empty() {
        return out.say("this witness has not joined any cluster; join one with --join TOKEN");
    }
    let row = |one: &Witnessed| {
        let named = one.cluster.as_ref().map(|cluster| {
            let nodes = cluster.nodes.iter().filter(|node| !node.witness);
            (cluster.name.clone(), nodes.map(|node| &node.name).join(" "))
        });
        let (name, nodes) = named.unwrap_or_else(|| ("-".to_owned(), "-".to_owned()));
        let id = one.id.map_or_else(|| "-".to_owned(), |id| id.to_string());
        vec![name, id, nodes, one.state.clone(), one.directory.display().to_string()]
    };
    out.table(&["CLUSTER", "ID", "NODES", "WITNESS", "DIRECTORY"], &all.iter().map(row).collect::<Vec<_>>());
}

async fn query_node(node: &GlobalOptions) -> Witnessed {
    let places = Places::under(node.root.as_deref());
    let status = match node.api_client() {
        Ok(client) => client.get::<Status>(Route::Status).await,
        Err(failed) => Err(failed),
    };
    let (cluster, state) = match status {
        Ok(Status { cluster: Some(cluster), node, .. }) => {
            let votes = cluster.nodes.iter().any(|member| member.name == node && member.voter);
            let state = match (&cluster.leader, votes) {
                (None, _) => "hears no leader",
                (Some(_), true) => "votes",
                (Some(_), false) => "joins",
            };
            (Some(cluster), state.to_owned())
        }
        Ok(Status { removed: Some(_), .. }) => (None, "was removed".to_owned()),
        Ok(_) => (None, "in no cluster".to_owned()),
        Err(_) => (None, "does not run".to_owned()),
    };
    let id = raft::identity(&places.state_dir()).ok().flatten().map(|identity| identity.cluster);
    Witnessed { directory: places.root().to_owned(), id, cluster, state }
}
