//! Raft RPC messages. They are encoded by `engine::base::codec` and contain no openraft types.

use serde::{Deserialize, Serialize};

use crate::engine::{LogIndex, NodeId};
use crate::raft::record::{LogMark, LogRecord, Vote};

/// `PeerCall::Append`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Append {
    /// The leader's vote.
    pub vote: Vote,
    /// The entry that precedes `entries`.
    pub after: Option<LogMark>,
    /// Empty for a heartbeat.
    pub entries: Vec<LogRecord>,
    /// The leader's commit position.
    pub committed: Option<LogMark>,
}

impl Append {
    /// The end of a log that matches this request.
    pub(crate) fn last(&self) -> Option<LogMark> {
        self.entries.last().map(|entry| entry.mark).or(self.after)
    }
}

/// The answer to an [`Append`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Appended {
    /// All entries were stored.
    All,
    /// The entries up to this one were stored.
    UpTo(Option<LogMark>),
    /// The follower's log does not contain the entry `after`.
    Conflict,
    /// The follower has seen a higher vote.
    HigherVote(Vote),
}

/// A vote request: `PeerCall::Vote` or `PeerCall::PreVote`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ask {
    /// The candidate's vote.
    pub vote: Vote,
    /// The candidate's last entry.
    pub last: Option<LogMark>,
    /// Whether a leadership transfer triggered the election.
    pub transfer: bool,
}

/// The response to a vote request.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Asked {
    /// The voter's vote afterwards.
    pub vote: Vote,
    pub granted: bool,
    /// The voter's last entry.
    pub last: Option<LogMark>,
}

/// `PeerCall::Transfer`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    /// The leader's vote.
    pub from: Vote,
    /// The intended leader.
    pub to: NodeId,
    /// The entry that the intended leader must have.
    pub last: Option<LogMark>,
}

/// The answer to a [`Transfer`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Transferred {
    /// Accepted. If the receiver is the intended leader, it stands for election.
    Taken,
    /// The sender is no longer the leader.
    VoteChanged(Vote),
    /// The receiver has not written the required entry yet.
    Behind(Option<LogMark>),
}

/// A node's response, or the reason why it did not execute the request.
pub type Answer<T> = Result<T, String>;

/// The answer to `PeerCall::ReadIndex` and `PeerCall::LedIndex`.
pub type ReadIndexed = Result<LogIndex, String>;

/// `PeerCall::Snapshot`: a chunk of a snapshot file. An empty chunk after the last one requests installation.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct SnapshotPart {
    /// The leader's vote.
    pub vote: Vote,
    /// The last entry that the snapshot covers.
    pub last: Option<LogMark>,
    /// The size of the whole snapshot in bytes.
    pub total: u64,
    /// The offset of this chunk.
    pub at: u64,
    #[serde(with = "serde_bytes")]
    pub bytes: Vec<u8>,
}

/// The answer to a [`SnapshotPart`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SnapshotTaken {
    /// The offset of the next expected chunk.
    Next(u64),
    /// The snapshot was installed, or the follower has a higher vote. Carries the follower's current vote.
    Done(Vote),
}
