//! JSON types for Raft status, leadership transfer, force-standalone and leaving the cluster.

use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::engine::{ClusterId, LogIndex, NodeId, Profile};
use crate::package::{Millis, NodeName, Package, PackageName};
use crate::raft::Role;

/// `GET /v1/raft`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RaftView {
    /// `None` on a node that has not received the cluster state yet.
    pub cluster: Option<ClusterId>,
    /// The cluster's profile, which determines the election timeout and heartbeat interval.
    pub profile: Option<Profile>,
    /// The responding node, which the following fields describe.
    pub node: String,
    pub id: NodeId,
    pub role: Role,
    pub term: u64,
    /// The last known leader.
    pub leader: Option<String>,
    /// Whether a change of voters is in progress, during which both voter sets need a majority.
    pub changing: bool,
    /// The last entry in the log.
    pub last_log: Option<LogIndex>,
    /// The last entry known to be committed.
    pub committed: Option<LogIndex>,
    /// The last applied entry.
    pub applied: Option<LogIndex>,
    /// The last entry in the newest snapshot.
    pub snapshot: Option<LogIndex>,
    /// Time since a majority last responded to the leader; `None` if no leader is reachable.
    pub majority_heard: Option<Millis>,
    /// Whether `members` comes from the leader. Otherwise their progress is unknown.
    pub by_the_leader: bool,
    pub members: Vec<RaftMember>,
}

/// One member of Raft.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RaftMember {
    pub id: NodeId,
    pub name: String,
    pub address: SocketAddr,
    pub voter: bool,
    pub leader: bool,
    /// The last entry known to be on its disk.
    pub matched: Option<LogIndex>,
    /// Time since the member last responded to the leader.
    pub heard: Option<Millis>,
}

/// `POST /v1/raft/step-down`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StepDownRequest {
    /// The new leader; by default the best candidate.
    #[serde(default)]
    pub to: Option<NodeName>,
}

/// The response to `step-down` and `start-election`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Leading {
    /// The current leader, if known yet.
    pub leader: Option<String>,
    pub term: u64,
}

/// `GET /v1/raft/force-standalone`: a preview of forcing this node standalone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StandalonePlan {
    /// The cluster's name, which the operator must type to confirm.
    pub cluster: String,
    pub id: ClusterId,
    /// The node that would become standalone.
    pub node: NodeName,
    /// The number of voters, including this node.
    pub voters: usize,
    /// The last entry in this node's log. Later entries are lost to the new cluster.
    pub last_log: Option<LogIndex>,
    /// Every other member.
    pub others: Vec<OtherMember>,
    /// The reason, if the request would be refused.
    pub refused: Option<String>,
    /// Human-readable descriptions of what would be lost.
    pub gives_up: Vec<String>,
}

/// A member other than the one that would become standalone.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct OtherMember {
    pub id: NodeId,
    pub name: NodeName,
    pub address: SocketAddr,
    pub voter: bool,
    /// Whether the member responds now. Only voters are probed.
    pub answers: bool,
    /// Whether the member has a fence device.
    pub fence_device: bool,
    /// The packages that the member was last known to own.
    pub owned: Vec<PackageName>,
}

/// `POST /v1/raft/force-standalone`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct StandaloneRequest {
    /// The cluster's name, as the operator typed it.
    pub cluster: String,
    /// Powers off the former members that have a fence device.
    #[serde(default)]
    pub fence: bool,
}

/// The response to a [`StandaloneRequest`]. The agent then restarts as a one-node cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct StandaloneBegun {
    /// The new cluster.
    pub cluster: ClusterId,
    /// The old cluster.
    pub from: ClusterId,
    /// Where the old store and identity are kept.
    pub kept: String,
}

/// `GET /v1/cluster/leave`: a preview of leaving the cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct LeavePlan {
    /// The cluster's name, which the operator must type to confirm.
    pub cluster: String,
    pub id: ClusterId,
    /// The node that would leave.
    pub node: NodeName,
    /// The reason, if the request would be refused.
    pub refused: Option<String>,
    /// The last entry in this node's log, which may be uncommitted.
    pub upto: LogIndex,
    /// After force-standalone, the index at which the logs diverge. The old cluster lacks all later entries.
    #[serde(default)]
    pub alone_after: Option<LogIndex>,
    /// All package definitions that this node knows.
    pub packages: Vec<Package>,
}

/// `POST /v1/cluster/leave`: this node leaves its cluster without being removed from it.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct LeaveRequest {
    /// The cluster's name, as the operator typed it.
    pub cluster: String,
    /// The log index up to which keys and packages were exported; `None` if no export is wanted.
    #[serde(default)]
    pub exported: Option<LogIndex>,
}

/// The response to a [`LeaveRequest`]. The agent then restarts without a cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Left {
    /// The cluster that was left.
    pub cluster: ClusterId,
    /// The node's former ID.
    pub node: NodeId,
    /// Where the old store and identity will be kept once the node joins another cluster.
    pub kept: String,
}
