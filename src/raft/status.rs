//! This node's Raft status, for the agent, `status` and the API.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use openraft::async_runtime::{Instant, WatchReceiver};
use openraft::errors::Fatal;
use openraft::metrics::RaftServerMetrics;
use openraft::type_config::alias::WatchReceiverOf;
use openraft::{AsyncRuntime, RaftMetrics, ServerState};
use serde::{Deserialize, Serialize};

use super::bind::types::{LogId, RaftVote, Types};
use crate::engine::{LogIndex, NodeId};
use crate::package::Millis;

/// A node's Raft role.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// Replicates the log without voting.
    Learner,
    /// Follows a leader, or waits for one.
    Follower,
    /// Stands for election.
    Candidate,
    /// Believes itself to be the leader. Only `linearize` or a committed entry proves it.
    Leader,
    /// Has stopped or failed.
    Down,
}

/// Another member's replication progress, as the leader sees it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PeerProgress {
    /// The last entry known to be on its disk.
    pub matched: Option<LogIndex>,
    /// Time since the member's last response; `None` if it has not responded to this leader.
    pub heard: Option<Millis>,
}

/// One node's Raft status.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RaftStatus {
    pub node: NodeId,
    pub role: Role,
    pub term: u64,
    /// The last known leader.
    pub leader: Option<(NodeId, SocketAddr)>,
    pub voters: BTreeSet<NodeId>,
    pub learners: BTreeSet<NodeId>,
    /// The addresses of all members.
    pub addresses: BTreeMap<NodeId, SocketAddr>,
    /// Whether a change of voters is in progress, during which both voter sets need a majority.
    pub changing: bool,
    /// Last entry in its log.
    pub last_log: Option<LogIndex>,
    /// Last entry that it knows to be committed in the cluster.
    pub committed: Option<LogIndex>,
    /// Last entry applied.
    pub applied: Option<LogIndex>,
    /// Last entry in its newest snapshot.
    pub snapshot: Option<LogIndex>,
    /// The other members' progress; empty except on the leader.
    pub peers: BTreeMap<NodeId, PeerProgress>,
    /// Time since a majority last responded; `None` before the first response, and on nodes other than the leader.
    #[serde(default)]
    pub majority_heard: Option<Millis>,
    /// Time since a leader's last append request, or since startup. `leader` stays set even after contact is lost.
    #[serde(default)]
    pub leader_heard: Option<Millis>,
    /// The fatal error that stopped Raft on this node.
    pub fatal: Option<String>,
}

impl RaftStatus {
    /// The status of a node without any Raft state.
    pub fn empty(node: NodeId, role: Role) -> Self {
        Self {
            node,
            role,
            term: 0,
            leader: None,
            voters: BTreeSet::new(),
            learners: BTreeSet::new(),
            addresses: BTreeMap::new(),
            changing: false,
            last_log: None,
            committed: None,
            applied: None,
            snapshot: None,
            peers: BTreeMap::new(),
            majority_heard: None,
            leader_heard: None,
            fatal: None,
        }
    }

    /// Whether this node has had contact with a leader within that time. A leader needs contact with a majority.
    pub(crate) fn has_leader_contact(&self, within: Duration) -> bool {
        let heard = if self.role == Role::Leader { self.majority_heard } else { self.leader_heard };
        heard.is_some_and(|ago| ago.duration() < within)
    }

    /// Whether `node` has been in contact within that time, as this node's leader or follower.
    pub(crate) fn had_contact(&self, node: NodeId, within: Duration) -> bool {
        let since_contact = match self.leader {
            Some((leader, _)) if leader == node => self.leader_heard,
            Some(_) | None => self.peers.get(&node).and_then(|progress| progress.heard),
        };
        since_contact.is_some_and(|ago| ago.duration() < within)
    }

    /// Whether this node believes itself to be the leader.
    pub fn is_leader(&self) -> bool {
        self.role == Role::Leader
    }

    /// Whether this node is the leader and a majority has responded within `ago`. After an election timeout without
    /// such a response, another leader may have been elected.
    pub(crate) fn leads_within(&self, ago: Duration) -> bool {
        self.majority_heard.is_some_and(|heard| heard.duration() <= ago)
    }
}

/// Reads openraft's metrics.
pub(super) fn status_of<Rt: AsyncRuntime>(
    metrics: &RaftMetrics<Types<Rt>>,
    last_leader_contact: Rt::Instant,
    fatal: Option<String>,
) -> RaftStatus {
    let node = NodeId(metrics.id);
    let membership = metrics.membership_config.membership();
    let addresses: BTreeMap<_, _> = membership.nodes().map(|(id, member)| (NodeId(*id), member.address)).collect();
    // A requested shutdown is not a failure.
    let failed =
        metrics.running_state.as_ref().err().filter(|why| !matches!(why, Fatal::Stopped)).map(Fatal::to_string);
    let fatal = fatal.or(failed);
    let role = match metrics.state {
        _ if fatal.is_some() => Role::Down,
        ServerState::Learner => Role::Learner,
        ServerState::Follower => Role::Follower,
        ServerState::Candidate => Role::Candidate,
        ServerState::Leader => Role::Leader,
        ServerState::Shutdown => Role::Down,
    };
    // A restarted leader still has its old vote, but is no longer the leader.
    let leader = metrics.current_leader.map(NodeId).filter(|leader| *leader != node || role == Role::Leader);
    RaftStatus {
        node,
        role,
        term: metrics.current_term,
        leader: leader.and_then(|id| Some((id, *addresses.get(&id)?))),
        voters: membership.voter_ids().map(NodeId).collect(),
        learners: membership.non_write_voter_ids().map(NodeId).collect(),
        changing: membership.get_joint_config().len() > 1,
        last_log: metrics.last_log_index.map(LogIndex),
        committed: metrics.cluster_committed.map(|id| LogIndex(id.index)),
        applied: metrics.last_applied.map(|id| LogIndex(id.index)),
        snapshot: metrics.snapshot.map(|id| LogIndex(id.index)),
        peers: progress(metrics, &addresses, node),
        majority_heard: if role == Role::Leader { since_majority_response(metrics) } else { None },
        leader_heard: Some(millis_since(last_leader_contact.elapsed())),
        addresses,
        fatal,
    }
}

/// Time since a majority last responded to this leader; zero if it is the only voter.
fn since_majority_response<Rt: AsyncRuntime>(metrics: &RaftMetrics<Types<Rt>>) -> Option<Millis> {
    if metrics.membership_config.membership().voter_ids().all(|id| id == metrics.id) {
        return Some(Millis(0));
    }
    metrics.last_quorum_acked.map(|at| millis_since(at.elapsed()))
}

fn millis_since(ago: Duration) -> Millis {
    Millis(u64::try_from(ago.as_millis()).unwrap_or(u64::MAX))
}

fn progress<Rt: AsyncRuntime>(
    metrics: &RaftMetrics<Types<Rt>>,
    addresses: &BTreeMap<NodeId, SocketAddr>,
    me: NodeId,
) -> BTreeMap<NodeId, PeerProgress> {
    let Some(replication) = &metrics.replication else { return BTreeMap::new() };
    let peer = |id: &NodeId| {
        let matched = replication.get(&id.0).copied().flatten().map(|mark| LogIndex(mark.index));
        let heard = metrics.heartbeat.as_ref().and_then(|heard| heard.get(&id.0).copied().flatten());
        let heard = heard.map(|at| millis_since(at.elapsed()));
        (*id, PeerProgress { matched, heard })
    };
    addresses.keys().filter(|id| **id != me).map(peer).collect()
}

/// Notifies of changes to this node's role, leader, term or membership, but not of heartbeats.
pub struct LeadershipWatch<Rt: AsyncRuntime> {
    server: WatchReceiverOf<Types<Rt>, RaftServerMetrics<Types<Rt>>>,
    all: WatchReceiverOf<Types<Rt>, RaftMetrics<Types<Rt>>>,
    reported: Leadership,
    has_ended: bool,
}

/// Openraft's server metrics without the time of the last heartbeat.
#[derive(PartialEq)]
struct Leadership {
    vote: RaftVote,
    state: ServerState,
    leader: Option<u64>,
    membership: Option<LogId>,
    committed_membership: Option<LogId>,
}

impl Leadership {
    fn of<Rt: AsyncRuntime>(metrics: &RaftServerMetrics<Types<Rt>>) -> Self {
        Self {
            vote: metrics.vote,
            state: metrics.state,
            leader: metrics.current_leader,
            membership: *metrics.membership_config.log_id(),
            committed_membership: *metrics.committed_membership_config.log_id(),
        }
    }
}

impl<Rt: AsyncRuntime> LeadershipWatch<Rt> {
    /// Watches for changes from now on.
    pub(super) fn new(
        server: WatchReceiverOf<Types<Rt>, RaftServerMetrics<Types<Rt>>>,
        all: WatchReceiverOf<Types<Rt>, RaftMetrics<Types<Rt>>>,
    ) -> Self {
        let reported = Leadership::of(&server.borrow_watched());
        Self { server, all, reported, has_ended: false }
    }

    /// Waits for the next change. Shutdown counts as a final change, after which this returns false.
    pub async fn changed(&mut self) -> bool {
        while Leadership::of(&self.server.borrow_watched()) == self.reported {
            if self.server.changed().await.is_err() {
                return !std::mem::replace(&mut self.has_ended, true);
            }
        }
        // The metrics that `status` reads are published slightly later. Wait for them, or the caller could miss the
        // change.
        while !self.is_in_status() && self.all.changed().await.is_ok() {}
        self.reported = Leadership::of(&self.server.borrow_watched());
        true
    }

    fn is_in_status(&self) -> bool {
        let server = self.server.borrow_watched();
        let all = self.all.borrow_watched();
        (server.vote, server.state, server.current_leader, server.membership_config.log_id())
            == (all.vote, all.state, all.current_leader, all.membership_config.log_id())
    }
}
