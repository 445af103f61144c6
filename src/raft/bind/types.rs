//! Openraft's type configuration, and conversions from and to our own records.
//!
//! Leader ids are the standard ones: at most one leader per term, so a log position is named by term and index alone.

use std::cmp::Ordering;
use std::fmt;
use std::marker::PhantomData;
use std::sync::Arc;

use openraft::entry::RaftEntry;
use openraft::impls::{BoxedErrorSource, ChangeMembers, InlineBatch, ProgressResponder, leader_id_std};
use openraft::vote::RaftLeaderId;
use openraft::{AsyncRuntime, EntryPayload, OptionalSend, RaftTypeConfig};
use serde::{Deserialize, Serialize};

use crate::engine::model::command::Entry;
use crate::engine::{NodeId, Reply};
use crate::raft::record::{LogMark, LogRecord, Member, Membership, Payload, Vote};
use crate::raft::store::snapshot::{SnapshotFile, SnapshotHead};

type LeaderId = leader_id_std::LeaderId<u64, u64>;
type Committed = <LeaderId as RaftLeaderId>::Committed;
/// Openraft's log position.
pub type LogId = openraft::LogId<Committed>;
/// Openraft's vote.
pub type RaftVote = openraft::Vote<LeaderId>;
/// Openraft's log entry.
pub type LogEntry = openraft::Entry<Committed, EntryPayload<Proposal, Members>>;
/// Openraft's membership.
pub type Members = openraft::impls::Membership<u64, Member>;
/// Openraft's membership with its log position.
pub(crate) type StoredMembers = openraft::StoredMembership<Committed, Members>;
/// Openraft's description of a snapshot.
pub(crate) type SnapshotMeta = openraft::SnapshotMeta<Committed, Members>;
/// Openraft's snapshot.
pub(crate) type RaftSnapshot = openraft::Snapshot<Committed, Members, SnapshotFile>;

/// Openraft's types on a given runtime.
pub(crate) struct Types<Rt>(PhantomData<fn() -> Rt>);

/// A command as the payload of an openraft entry.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Proposal(pub Arc<Entry>);

impl fmt::Display for Proposal {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "command by {}", self.0.by)
    }
}

impl<Rt: AsyncRuntime> RaftTypeConfig for Types<Rt> {
    type D = Proposal;
    type R = Reply;
    type NodeId = u64;
    type Node = Member;
    type Membership = Members;
    type MembershipEdit = ChangeMembers<u64, Member>;
    type Term = u64;
    type LeaderId = LeaderId;
    type Vote = RaftVote;
    type Payload = EntryPayload<Proposal, Members>;
    type Entry = LogEntry;
    type AsyncRuntime = Rt;
    type Responder<T>
        = ProgressResponder<Self, T>
    where
        T: OptionalSend + 'static;
    type Batch<T>
        = InlineBatch<T>
    where
        T: OptionalSend + 'static;
    type ErrorSource = BoxedErrorSource;
}

// Derived implementations would require `Rt` to implement these traits too.
impl<Rt> fmt::Debug for Types<Rt> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Types")
    }
}
impl<Rt> Clone for Types<Rt> {
    fn clone(&self) -> Self {
        *self
    }
}
impl<Rt> Copy for Types<Rt> {}
impl<Rt> Default for Types<Rt> {
    fn default() -> Self {
        Self(PhantomData)
    }
}
impl<Rt> PartialEq for Types<Rt> {
    fn eq(&self, _: &Self) -> bool {
        true
    }
}
impl<Rt> Eq for Types<Rt> {}
impl<Rt> PartialOrd for Types<Rt> {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}
impl<Rt> Ord for Types<Rt> {
    fn cmp(&self, _: &Self) -> Ordering {
        Ordering::Equal
    }
}

/// Converts from openraft's log ID.
pub fn mark(id: LogId) -> LogMark {
    LogMark { term: id.leader_id.term, index: id.index }
}

/// Converts to openraft's log ID.
pub(crate) fn log_id(mark: LogMark) -> LogId {
    LogId { leader_id: mark.term.into(), index: mark.index }
}

/// Converts from openraft's vote.
pub fn vote(vote: &RaftVote) -> Vote {
    Vote { term: vote.leader_id.term, node: NodeId(vote.leader_id.voted_for), committed: vote.committed }
}

/// Converts to openraft's vote.
pub(crate) fn vote_of(vote: Vote) -> RaftVote {
    let leader_id = LeaderId { term: vote.term, voted_for: vote.node.0 };
    RaftVote { leader_id, committed: vote.committed }
}

/// Converts from openraft's membership.
pub fn membership(from: &Members) -> Membership {
    Membership {
        configs: from.get_joint_config().iter().map(|set| set.iter().map(|id| NodeId(*id)).collect()).collect(),
        members: from.nodes().map(|(id, member)| (NodeId(*id), *member)).collect(),
    }
}

/// Converts to openraft's membership.
///
/// # Errors
/// When a voter is not a member, which cannot happen if openraft created the membership.
pub(crate) fn membership_of(from: &Membership) -> Result<Members, String> {
    if from.configs.is_empty() {
        return Ok(Members::default());
    }
    let configs = from.configs.iter().map(|set| set.iter().map(|id| id.0).collect()).collect();
    let members: std::collections::BTreeMap<u64, Member> = from.members.iter().map(|(id, at)| (id.0, *at)).collect();
    Members::new(configs, members).map_err(|e| format!("membership: {e}"))
}

/// Converts from openraft's log entry.
pub fn record(entry: LogEntry) -> LogRecord {
    let payload = match entry.payload {
        EntryPayload::Blank => Payload::Blank,
        EntryPayload::Normal(Proposal(command)) => Payload::Command(command),
        EntryPayload::Membership(members) => Payload::Membership(membership(&members)),
    };
    LogRecord { mark: mark(entry.log_id), payload }
}

/// Converts to openraft's log entry.
///
/// # Errors
/// When the membership is invalid.
pub(crate) fn entry_of(record: &LogRecord) -> Result<LogEntry, String> {
    let payload = match &record.payload {
        Payload::Blank => EntryPayload::Blank,
        Payload::Command(command) => EntryPayload::Normal(Proposal(command.clone())),
        Payload::Membership(members) => EntryPayload::Membership(membership_of(members)?),
    };
    Ok(LogEntry::new(log_id(record.mark), payload))
}

/// Converts a snapshot's head to openraft's stored membership.
///
/// # Errors
/// When the membership is invalid.
pub(crate) fn stored_membership(head: &SnapshotHead) -> Result<StoredMembers, String> {
    let at = head.membership_at.map(log_id);
    Ok(StoredMembers::new(at, membership_of(&head.membership)?))
}

/// Converts to openraft's snapshot.
///
/// # Errors
/// When the membership is invalid.
pub(crate) fn snapshot_of(snapshot: SnapshotFile) -> Result<RaftSnapshot, String> {
    let head = &snapshot.head;
    let meta = SnapshotMeta { last_log_id: head.last.map(log_id), last_membership: stored_membership(head)? };
    Ok(RaftSnapshot { meta, snapshot })
}
