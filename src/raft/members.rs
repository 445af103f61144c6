//! Changes of Raft membership. Lease sets are updated separately, afterwards (leases.md rule 14).

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use openraft::errors::{ChangeMembershipError, ClientWriteError, InitializeError, RaftError};
use openraft::impls::ChangeMembers;
use openraft::raft::Precondition;
use openraft::{AsyncRuntime, EntryPayload};

use super::bind::types::{LogId, Types, membership, membership_of};
use super::consensus::Consensus;
use super::peers::Peers;
use super::propose::{Committed, ProposeError};
use super::record::{Member, Membership};
use super::status::{RaftStatus, Role};
use crate::engine::model::command::Entry;
use crate::engine::{Command, Level, Reply};
use crate::engine::{LogIndex, NodeId};

/// A learner this close to the leader's log may become a voter: commits do not have to wait for it to catch up.
pub(crate) const PROMOTE_LAG: u64 = 64;

/// A failed change of membership or leadership.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum MembersError {
    #[error("this node is not the leader; send the request to the leader")]
    NotLeader {
        /// The current leader, if known.
        leader: Option<(NodeId, SocketAddr)>,
    },
    #[error("another membership change is in progress; wait for it to finish")]
    Busy,
    #[error("the node with ID {node} is not a Raft member")]
    NotMember { node: NodeId },
    #[error("the node with ID {node} is not a voter and cannot become the leader")]
    NotVoter { node: NodeId },
    /// The node has not caught up, or its progress is unknown.
    #[error("the node with ID {node} has replicated {matched} of {last} log entries; wait until it has caught up")]
    Behind {
        node: NodeId,
        /// The last entry replicated to the node.
        matched: LogIndex,
        /// The leader's last entry.
        last: LogIndex,
    },
    /// No other voter exists to remain or to become the leader.
    #[error("the cluster has no other voter")]
    LastVoter,
    /// Other voters exist, but none could take over.
    #[error(
        "cannot transfer leadership: no other voter can take over now ({nodes}). This node remains the leader while \
         it has quorum; nothing was changed. `pkgctl raft status` shows the last contact with each voter"
    )]
    Unheard {
        /// The other voters, each with the time since its last response.
        nodes: String,
    },
    /// The target did not take over in time, so a new election was forced.
    #[error("the node with ID {to} did not take over; the voters are holding a new election")]
    NotTaken { to: NodeId },
    /// The change may or may not have taken effect.
    #[error("the outcome of the Raft operation is unknown: {why}; check `pkgctl raft status`")]
    Unknown { why: String },
}

impl<Rt: AsyncRuntime, P: Peers> Consensus<Rt, P> {
    /// Initializes a one-node cluster and proposes its first entry (`CreateCluster`), which sets level 1 as in old
    /// logs. The next entry raises the level to this release's. It is safe to repeat after a crash; the first entry is rejected if
    /// the cluster already exists.
    ///
    /// # Errors
    /// As for `submit`.
    pub async fn found(&self, address: SocketAddr, entry: Entry, within: Duration) -> Result<Committed, ProposeError> {
        let members = BTreeMap::from([(self.node().0, Member { address })]);
        match self.inner.raft.initialize(members).await {
            Ok(()) | Err(RaftError::APIError(InitializeError::NotAllowed(_))) => {}
            Err(RaftError::APIError(
                e @ (InitializeError::NotInMembers(_) | InitializeError::InvalidMembership(_)),
            )) => {
                return Err(ProposeError::Fatal { why: e.to_string() });
            }
            Err(RaftError::Fatal(fatal)) => return Err(ProposeError::Fatal { why: self.fatal(&fatal) }),
        }
        let raise =
            Entry { wall: entry.wall, by: entry.by.clone(), command: Command::RaiseLevel { to: Level::PROGRAM } };
        let created = self.submit(entry, within).await?;
        if !matches!(created.reply, Reply::Rejected(_)) {
            self.submit(raise, within).await?;
        }
        Ok(created)
    }

    /// Adds a non-voting member. Returns the entry's index once it is committed.
    ///
    /// # Errors
    /// When this node is not the leader, or another change is in progress.
    pub async fn add_learner(&self, node: NodeId, address: SocketAddr) -> Result<LogIndex, MembersError> {
        let added = self.inner.raft.add_learner(node.0, Member { address }, false).await;
        self.changed(added.map(|written| written.log_id)).map(index_of)
    }

    /// Promotes a learner that has caught up to a voter.
    ///
    /// # Errors
    /// When the learner has not caught up, this node is not the leader, or another change is in progress.
    pub async fn promote(&self, node: NodeId) -> Result<LogIndex, MembersError> {
        let status = self.leading()?;
        if !status.addresses.contains_key(&node) {
            return Err(MembersError::NotMember { node });
        }
        self.caught_up(node, PROMOTE_LAG)?;
        self.change_voters(VoterChange::Promote(node)).await
    }

    /// Demotes a voter to a learner.
    ///
    /// # Errors
    /// When no voter would remain, this node is not the leader, or another change is in progress.
    pub async fn demote(&self, node: NodeId) -> Result<LogIndex, MembersError> {
        let status = self.leading()?;
        if status.voters == BTreeSet::from([node]) {
            return Err(MembersError::LastVoter);
        }
        self.change_voters(VoterChange::Demote(node)).await
    }

    /// Removes a voter or learner from Raft.
    ///
    /// # Errors
    /// When no voter would remain, this node is not the leader, or another change is in progress.
    pub async fn remove(&self, node: NodeId) -> Result<LogIndex, MembersError> {
        let status = self.leading()?;
        if status.voters.contains(&node) {
            if status.voters.len() == 1 {
                return Err(MembersError::LastVoter);
            }
            return self.change_voters(VoterChange::Remove(node)).await;
        }
        let removed = self.inner.raft.change_membership(ChangeMembers::RemoveNodes([node.0].into()), true).await;
        self.changed(removed.map(|written| written.log_id)).map(index_of)
    }

    /// Completes a change of voters that an earlier leader left in the joint configuration. Removed voters become
    /// learners.
    ///
    /// # Errors
    /// When this node is not the leader, or the joint configuration is not committed yet.
    pub(crate) async fn finish_change(&self) -> Result<LogIndex, MembersError> {
        self.leading()?;
        self.change_voters(VoterChange::Finish).await
    }

    /// Requests a snapshot regardless of the log's length.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn trigger_snapshot(&self) -> Result<(), MembersError> {
        self.inner.raft.trigger().snapshot().await.map_err(|e| MembersError::Unknown { why: e.to_string() })
    }

    pub(super) fn leading(&self) -> Result<RaftStatus, MembersError> {
        let status = self.status();
        match status.role {
            Role::Leader => Ok(status),
            Role::Learner | Role::Follower | Role::Candidate | Role::Down => {
                Err(MembersError::NotLeader { leader: status.leader })
            }
        }
    }

    pub(super) fn caught_up(&self, node: NodeId, lag: u64) -> Result<(), MembersError> {
        let status = self.status();
        let last = status.last_log.unwrap_or_default();
        let matched = status.peers.get(&node).and_then(|peer| peer.matched);
        match matched {
            _ if node == status.node => Ok(()),
            Some(matched) if matched.0 + lag >= last.0 => Ok(()),
            Some(_) | None => Err(MembersError::Behind { node, matched: matched.unwrap_or_default(), last }),
        }
    }

    /// Changes the voters by joint consensus. Openraft's `change_membership` omits the joint step when a single voter
    /// changes, which would let one node of a pair demote the other without its agreement (two-nodes.md, P2).
    async fn change_voters(&self, change: VoterChange) -> Result<LogIndex, MembersError> {
        let current = self.inner.raft.with_raft_state(|state| state.membership_state.effective().clone()).await;
        let current = current.map_err(|fatal| MembersError::Unknown { why: self.fatal(&fatal) })?;
        let (joint, goal) = change.steps(membership(current.membership()))?;
        let mut last = *current.log_id();
        if let Some(joint) = joint {
            last = Some(self.append_membership(&joint, last).await?);
        }
        self.append_membership(&goal, last).await.map(index_of)
    }

    /// Commits a membership, unless another one has been written since the entry `last`.
    async fn append_membership(&self, next: &Membership, last: Option<LogId>) -> Result<LogId, MembersError> {
        let next = membership_of(next).map_err(|why| MembersError::Unknown { why })?;
        let unchanged = Precondition::LastMembershipLogId { last_membership_log_id: last };
        let appended = self.inner.raft.append_membership(next, EntryPayload::Blank, [unchanged]).await;
        self.changed(appended.map(|written| written.log_id))
    }

    fn changed(
        &self,
        outcome: Result<LogId, RaftError<Types<Rt>, ClientWriteError<Types<Rt>>>>,
    ) -> Result<LogId, MembersError> {
        match outcome {
            Ok(written) => Ok(written),
            Err(RaftError::APIError(ClientWriteError::ForwardToLeader(forward))) => {
                Err(MembersError::NotLeader { leader: self.hint(&forward) })
            }
            Err(RaftError::APIError(ClientWriteError::ChangeMembershipError(error))) => Err(match error {
                ChangeMembershipError::InProgress(_) | ChangeMembershipError::UncommittedLeaderLog(_) => {
                    MembersError::Busy
                }
                ChangeMembershipError::EmptyMembership(_) => MembersError::LastVoter,
                ChangeMembershipError::LearnerNotFound(e) => MembersError::NotMember { node: NodeId(e.node_id) },
                other => MembersError::Unknown { why: other.to_string() },
            }),
            Err(RaftError::APIError(ClientWriteError::PreconditionFailed(_))) => Err(MembersError::Busy),
            Err(RaftError::APIError(e @ ClientWriteError::LogEntryDiscarded(_))) => {
                Err(MembersError::Unknown { why: e.to_string() })
            }
            Err(RaftError::Fatal(fatal)) => Err(MembersError::Unknown { why: self.fatal(&fatal) }),
        }
    }
}

#[derive(Clone, Copy)]
enum VoterChange {
    Promote(NodeId),
    Demote(NodeId),
    Remove(NodeId),
    /// Leaves a joint configuration.
    Finish,
}

impl VoterChange {
    /// The joint membership, unless the voters stay the same, and the final one.
    fn steps(self, current: Membership) -> Result<(Option<Membership>, Membership), MembersError> {
        let old = current.configs.last().cloned().unwrap_or_default();
        let mut new = old.clone();
        let mut members = current.members.clone();
        match self {
            Self::Promote(node) if !members.contains_key(&node) => return Err(MembersError::NotMember { node }),
            Self::Promote(node) => {
                new.insert(node);
            }
            Self::Demote(node) => {
                new.remove(&node);
            }
            Self::Remove(node) => {
                new.remove(&node);
                members.remove(&node);
            }
            Self::Finish => {}
        }
        if new.is_empty() {
            return Err(MembersError::LastVoter);
        }
        let joint = (new != old).then(|| Membership { configs: vec![old, new.clone()], ..current });
        Ok((joint, Membership { configs: vec![new], members }))
    }
}

fn index_of(id: LogId) -> LogIndex {
    LogIndex(id.index)
}
