//! Changes of Raft membership and leadership. Lease sets are updated separately, afterwards (leases.md rule 14).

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
use super::status::{PeerProgress, RaftStatus, Role};
use crate::engine::command::Entry;
use crate::engine::{LogIndex, NodeId, State};

/// A learner this close to the leader's log may become a voter: commits do not have to wait for it to catch up.
pub const PROMOTE_LAG: u64 = 64;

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
    /// Initializes a one-node cluster and proposes its first entry (`CreateCluster`). It is safe to repeat after a
    /// crash; the entry is rejected if the cluster already exists.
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
        self.submit(entry, within).await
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
    pub async fn finish_change(&self) -> Result<LogIndex, MembersError> {
        self.leading()?;
        self.change_voters(VoterChange::Finish).await
    }

    /// Transfers leadership to a voter that has caught up, and waits until this node has stepped down.
    ///
    /// # Errors
    /// When the target is not eligible, or does not take over in time.
    pub async fn transfer_leader(&self, to: NodeId) -> Result<(), MembersError> {
        let status = self.leading()?;
        if to == self.node() {
            return Ok(());
        }
        if !status.voters.contains(&to) {
            return Err(MembersError::NotVoter { node: to });
        }
        self.caught_up(to, PROMOTE_LAG)?;
        // Use a task, because an abandoned transfer could leave writes rejected or heartbeats suspended.
        let (consensus, (finished, outcome)) = (self.clone(), async_channel::bounded(1));
        drop(Rt::spawn(async move {
            let result = consensus.run_transfer(to).await;
            let _ = finished.try_send(result);
        }));
        outcome.recv().await.map_err(|_| MembersError::Unknown { why: "the agent is stopping".to_owned() })?
    }

    /// Not cancellation-safe.
    async fn run_transfer(&self, to: NodeId) -> Result<(), MembersError> {
        let failed = |e: openraft::errors::Fatal<Types<Rt>>| MembersError::Unknown { why: e.to_string() };
        let before = self.status();
        self.inner.raft.trigger().transfer_leader(to.0).await.map_err(failed)?;
        let patience = 2 * self.profile().election().1;
        let mut successor = self.wait_for_successor(before.term, patience).await;
        if successor.is_none() {
            // After a failed transfer, a leader rejects writes until the next election. A voter calls that election
            // itself, but a leader that has lost its vote can only suspend its heartbeats.
            self.inner.raft.runtime_config().heartbeat(false);
            successor = self.wait_for_successor(before.term, 4 * patience).await;
            self.inner.raft.runtime_config().heartbeat(true);
        }
        let after = self.status();
        match successor {
            Some(successor) if successor == to => Ok(()),
            None if after.is_leader() => Err(self.no_successor_error(&after)),
            Some(_) | None => Err(MembersError::NotTaken { to }),
        }
    }

    /// Transfers leadership to the most up-to-date voter. A witness is chosen only if no other voter can lead.
    ///
    /// # Errors
    /// When there is no other voter, or none took over.
    pub async fn step_down(&self) -> Result<(), MembersError> {
        let status = self.leading()?;
        let others = status.voters.iter().filter(|id| **id != status.node);
        let witnesses = self.read(witnesses);
        let beyond = 2 * self.profile().election().1;
        let rank = |id: &&NodeId| {
            let peer = status.peers.get(id)?;
            let is_fit = !witnesses.contains(id) && can_lead(&status, peer, beyond);
            Some((is_fit, peer.matched, std::cmp::Reverse(peer.heard)))
        };
        let best = others.max_by_key(rank).copied().ok_or(MembersError::LastVoter)?;
        if all_silent(&status, beyond) {
            return Err(self.no_successor_error(&status));
        }
        self.transfer_leader(best).await
    }

    /// Stands for election now, unless a majority is in contact with a leader.
    ///
    /// # Errors
    /// When this node has no vote, or Raft has stopped.
    pub async fn stand(&self) -> Result<(), MembersError> {
        let me = self.node();
        if !self.status().voters.contains(&me) {
            return Err(MembersError::NotVoter { node: me });
        }
        self.inner.raft.trigger().elect(true).await.map_err(|e| MembersError::Unknown { why: e.to_string() })
    }

    /// Requests a snapshot regardless of the log's length.
    ///
    /// # Errors
    /// When Raft has stopped.
    pub async fn trigger_snapshot(&self) -> Result<(), MembersError> {
        self.inner.raft.trigger().snapshot().await.map_err(|e| MembersError::Unknown { why: e.to_string() })
    }

    fn no_successor_error(&self, status: &RaftStatus) -> MembersError {
        MembersError::Unheard { nodes: self.read(|state| describe_last_contacts(status, |id| state.name_of(id))) }
    }

    /// Waits until this node has voted for another node or been elected again, in a term after `term`.
    async fn wait_for_successor(&self, term: u64, within: Duration) -> Option<NodeId> {
        let me = self.node().0;
        let waiting = self.inner.raft.wait(Some(within));
        let decided = waiting.metrics(
            |m| m.vote.leader_id.term > term && (m.vote.committed || m.vote.leader_id.voted_for != me),
            "a successor",
        );
        decided.await.ok().map(|metrics| NodeId(metrics.vote.leader_id.voted_for))
    }

    fn leading(&self) -> Result<RaftStatus, MembersError> {
        let status = self.status();
        match status.role {
            Role::Leader => Ok(status),
            Role::Learner | Role::Follower | Role::Candidate | Role::Down => {
                Err(MembersError::NotLeader { leader: status.leader })
            }
        }
    }

    fn caught_up(&self, node: NodeId, lag: u64) -> Result<(), MembersError> {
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

fn witnesses(state: &State) -> BTreeSet<NodeId> {
    state.nodes.iter().filter(|(_, node)| node.witness).map(|(id, _)| *id).collect()
}

/// Whether a voter has responded recently and has nearly the whole log.
fn can_lead(status: &RaftStatus, peer: &PeerProgress, beyond: Duration) -> bool {
    let last = status.last_log.unwrap_or_default();
    let is_near = peer.matched.is_some_and(|matched| matched.0 + PROMOTE_LAG >= last.0);
    is_near && peer.heard.is_some_and(|ago| ago.duration() <= beyond)
}

/// Whether all other voters last responded more than `beyond` ago. False if one has not responded to this leader yet.
fn all_silent(status: &RaftStatus, beyond: Duration) -> bool {
    let mut others = status.voters.iter().filter(|id| **id != status.node);
    let heard = |id: &NodeId| status.peers.get(id).and_then(|peer| peer.heard);
    others.all(|id| heard(id).is_some_and(|ago| ago.duration() > beyond))
}

/// Lists the other voters with their last response times, for an error message.
fn describe_last_contacts(status: &RaftStatus, name: impl Fn(NodeId) -> String) -> String {
    let others = status.voters.iter().filter(|id| **id != status.node);
    let each = others.map(|id| match status.peers.get(id).and_then(|peer| peer.heard) {
        Some(ago) => format!("{} last responded {ago} ago", name(*id)),
        None => format!("{} has not responded yet", name(*id)),
    });
    each.collect::<Vec<_>>().join(", ")
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::Millis;

    fn leads(heard: &[Option<u64>]) -> RaftStatus {
        let peers =
            (2..).zip(heard).map(|(id, ago)| (NodeId(id), PeerProgress { matched: None, heard: ago.map(Millis) }));
        let peers: BTreeMap<NodeId, PeerProgress> = peers.collect();
        let voters = peers.keys().copied().chain([NodeId(1)]).collect();
        RaftStatus { voters, peers, ..RaftStatus::empty(NodeId(1), Role::Leader) }
    }

    #[test]
    fn step_down_error_names_the_unresponsive_voters() {
        let beyond = Duration::from_secs(2);
        for (heard, silent) in
            [(&[Some(9000), Some(2001)][..], true), (&[Some(9000), Some(100)], false), (&[Some(9000), None], false)]
        {
            assert_eq!(all_silent(&leads(heard), beyond), silent, "{heard:?}");
        }
        let nodes = describe_last_contacts(&leads(&[Some(9000), None]), |id| format!("n{id}"));
        assert_eq!(nodes, "n2 last responded 9s ago, n3 has not responded yet");
        let said = MembersError::Unheard { nodes }.to_string();
        assert!(said.contains("n2 last responded") && said.contains("nothing was changed"), "{said}");
    }
}
