//! The subcommands of `cluster`, `node`, `raft` and `replica`, with their help texts.

use clap::Subcommand;

use super::examples;
use crate::cli::administration::cluster::{ClusterInit, ClusterJoin, ClusterRemove};
use crate::cli::administration::erase::Erase;
use crate::cli::administration::introduction::ClusterSecret;
use crate::cli::administration::kv::cluster_backup::{ClusterBackup, ClusterRestore};
use crate::cli::administration::leave::ClusterLeave;
use crate::cli::administration::members::RaftAdd;
use crate::cli::administration::node::{Drain, Leave, NodeStop, capacity};
use crate::cli::administration::raft::StepDown;
use crate::cli::administration::replica::Adopt;
use crate::cli::administration::roll::NodeRoll;
use crate::cli::administration::rotate_ca::RotateCa;
use crate::cli::administration::standalone::ForceStandalone;
use crate::cli::administration::tokens::TokenOptions;
use crate::cli::administration::two_node::TwoNodeArgs;
use crate::cli::administration::{leave, operators, standalone};
use crate::cli::confirm::Typed;
use crate::package::{NodeName, PackageName};

/// `pkgctl cluster …`.
#[derive(Debug, Subcommand)]
pub enum ClusterCommand {
    /// Create a cluster with this node as its only member
    Init(ClusterInit),
    /// Join a cluster with a join token, or with a member's address and the shared secret
    Join(ClusterJoin),
    /// Create a join token, which admits one node and expires after one hour
    Token(TokenOptions),
    /// Create the shared secret that lets nodes join without a token, or show its fingerprint if it exists
    Secret(ClusterSecret),
    /// Remove a node and its fence devices. An online node's packages move first; if one cannot, the removal waits
    /// or is refused. The machine can join again only as a new node
    Remove(ClusterRemove),
    /// Leave a cluster that has lost quorum or has no other voter; halt this node's packages first
    #[command(after_help = leave::EXAMPLES)]
    Leave(ClusterLeave),
    /// Issue a client certificate, so that a remote user can use pkgctl from outside the cluster
    #[command(after_help = examples::CLIENT)]
    Client(operators::ClusterClient),
    /// Change a remote user's role
    Role(operators::ClusterRole),
    /// List the remote users who have client certificates
    Clients,
    /// Permanently revoke a remote user's certificates; the name cannot be reused
    Revoke(operators::ClusterRevoke),
    /// Rotate the key that authenticates heartbeat datagrams, without interrupting service
    RotateKey,
    /// Save package definitions, the key-value store, fence devices, node capacities and drains to a file
    ///
    /// The backup does not include agent.toml, or drains that were set with --for.
    Backup(ClusterBackup),
    /// Restore a backup; packages are restored halted, and nothing is overwritten
    Restore(ClusterRestore),
    /// Show the cluster and its members
    Status,
    /// Let a cluster of two nodes outlast the loss of either, without a witness
    #[command(subcommand)]
    TwoNode(TwoNodeArgs),
    RotateCa(RotateCa),
    Erase(Erase),
}

/// `pkgctl node …`.
#[derive(Debug, Subcommand)]
pub enum NodeCommand {
    /// List the nodes with their states, versions, roles and packages
    List,
    /// Start pkgctl's two daemons on this node: the agent (consensus and API) and the keeper (resources and lease)
    ///
    /// Starts the systemd units. If they are not installed, starts the node in the current directory. With --root DIR,
    /// always starts the node in DIR.
    Start,
    /// Move packages off this node, stop those that cannot move, then stop pkgctl's daemons
    Stop(NodeStop),
    /// Prepare this node for a shutdown: move its packages away, and accept no packages for the next two minutes. The
    /// node remains a cluster member
    Leave(Leave),
    /// Move packages off a node and place no new ones on it
    ///
    /// Without --force, a package that no other node can take keeps running on the node, and the command exits with 1.
    /// A package that fails to start on its target returns to the drained node.
    #[command(after_help = examples::DRAIN)]
    Drain(Drain),
    /// Allow a drained node to run packages again
    Undrain {
        /// The node
        node: NodeName,
    },
    /// Drain each node in turn, run a command there, and reboot it if asked
    ///
    /// Standbys come first. The cluster stores the roll, so it outlasts this command and the reboot of this node. It goes
    /// on only while the cluster is as healthy as before, and stops at the first failure with that node drained.
    #[command(after_help = crate::cli::administration::roll::EXAMPLES)]
    Roll(NodeRoll),
    /// Set a node's capacities, which packages consume through `needs`: `pkgctl node set n1 memory=64`
    Set {
        /// The node
        node: NodeName,
        /// A capacity and its amount; `none` means unlimited
        #[arg(required = true, value_name = "NAME=NUMBER", value_parser = capacity)]
        capacities: Vec<(String, Option<u32>)>,
    },
}

/// `pkgctl raft …`.
#[derive(Debug, Subcommand)]
pub enum RaftCommand {
    /// Show this node's role, term and indexes, and every member as the leader sees it
    Status,
    /// Add a running node that has the shared secret. On a node that is in no cluster, adding its own name creates a
    /// cluster
    Add(RaftAdd),
    /// Remove a node and its fence devices. An online node's packages move first; if one cannot, the removal waits
    /// or is refused. The machine can join again only as a new node
    Remove(ClusterRemove),
    /// Transfer leadership from the current leader to another voter
    StepDown(StepDown),
    /// Make this node the leader, by a transfer or, if there is no leader, by an election
    StartElection,
    /// Force this node to continue as a new single-node cluster after quorum is lost; all other nodes must be off
    #[command(after_help = standalone::EXAMPLES)]
    ForceStandalone(ForceStandalone),
    /// After `force-standalone`: declare that the old cluster is permanently gone
    ///
    /// Ends standalone mode and deletes the old members' fence devices. Every old member must first be fenced or
    /// confirmed off with `pkgctl fence confirm NODE`, and you must have run `pkgctl fence confirm --unlisted`.
    Whole(Typed),
}

/// `pkgctl replica`.
#[derive(Debug, Subcommand)]
pub enum ReplicaCommand {
    /// Show the role, sync state and lag of each copy
    Status {
        /// The package [default: all]
        package: Option<PackageName>,
    },
    /// Choose the node whose data is authoritative, and start the package as `pkgctl run` does
    ///
    /// This is refused if another node may have data that this one lacks, or if the package has served before. To replace
    /// that data, halt the package and add --accept-loss.
    ///
    /// A running database restarts once. pkgctl stops and disables the distribution's service if a PostgreSQL resource sets
    /// `cluster` (Debian, Ubuntu), or if a MariaDB or Redis resource uses the distribution's configuration file. Otherwise,
    /// disable that service yourself first, and stop PostgreSQL or MariaDB.
    Seed {
        /// The package
        package: PackageName,
        /// The node whose data to keep
        #[arg(long, value_name = "NODE")]
        from: NodeName,
        /// Use the node's copy even if it is not in sync; halt a running package first. The writes that the copy lacks
        /// are lost, and other database or DRBD copies are replaced
        #[arg(long)]
        accept_loss: bool,
        /// Do not wait for the package to start
        #[arg(long)]
        no_wait: bool,
    },
    /// Replace a node's database or DRBD data with a full copy of the primary, which must be running on another node
    ///
    /// The old data of PostgreSQL and MariaDB is kept. A DRBD device is overwritten. The distribution's service on that node
    /// is treated as for `replica seed`.
    Rebuild {
        /// The package
        package: PackageName,
        /// The node whose data to replace
        #[arg(long)]
        node: NodeName,
        /// Do not wait until the copy is in sync
        #[arg(long)]
        no_wait: bool,
    },
    Adopt(Adopt),
}
