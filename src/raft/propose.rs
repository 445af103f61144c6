//! Proposing commands, and reads that reflect all previously acknowledged commands.
//!
//! Errors distinguish a definite rejection from an unknown outcome. Only after the former is it safe to resend a
//! command.
//!
//! The leader serves a default key/value read locally if it has applied an entry of its term and heard from a majority
//! within an election timeout. Followers first ask it for its position. Linearizable reads contact a majority. A member
//! that forwards a write applies it before answering.

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft::async_runtime::{Instant, Select2};
use openraft::errors::{ClientWriteError, Fatal, ForwardToLeader, LinearizableReadError, RaftError};
use openraft::metrics::WaitError;
use openraft::{AsyncRuntime, ReadPolicy};
use serde::{Deserialize, Serialize};

use super::bind::types::{Proposal, Types};
use super::bind::wire::ReadIndexed;
use super::consensus::Consensus;
use super::peers::{PeerCall, PeerError, Peers};
use super::record::Member;
use crate::engine::base::codec::{decode, encode};
use crate::engine::model::command::{Command, Entry};
use crate::engine::{Level, LogIndex, NodeId, Reply};
use crate::package::Millis;

/// Largest entry taken into the log. Every member must be able to store any entry in one durable step, and the storage
/// engine bounds that (`store::sled::SEGMENT_BYTES`); the largest command, a package's definition, is far smaller.
pub const ENTRY_MAX_BYTES: usize = 256 << 10;

/// The error of a read that reached a former leader.
const STEPPED_DOWN: &str = "the leader has stepped down and no new leader is known yet";
/// The error of a read that reached a leader without quorum.
const NO_QUORUM: &str = "the leader cannot reach a majority of voters";

/// A committed command and its result.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Committed {
    pub index: LogIndex,
    /// `Reply::Rejected` means that the command changed nothing.
    pub reply: Reply,
}

/// A failed proposal.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize, thiserror::Error)]
#[serde(rename_all = "snake_case")]
pub enum ProposeError {
    /// This node is not the leader. The command was not appended.
    #[error("this node is not the leader; the command was not applied (leader: {})", leader_name(*.leader))]
    NotLeader {
        /// The current leader, if known.
        leader: Option<(NodeId, SocketAddr)>,
    },
    /// No leader accepted the command in time. It was not appended.
    #[error(
        "no leader accepted the command within {0:?}; it was not applied. Changes need a majority of voters, and \
         packages keep running only while a majority of keepers is reachable (except in two-node mode, and in \
         maintenance with --keep-running). `pkgctl status` shows which nodes are down", .within.duration()
    )]
    NoLeader { within: Millis },
    /// The command exceeds [`ENTRY_MAX_BYTES`]. It was not appended.
    #[error(
        "the change is too large to replicate: it has {bytes} bytes, and the maximum is {ENTRY_MAX_BYTES}. Nothing \
         was changed"
    )]
    TooLarge { bytes: usize },
    /// Some member might be unable to decode the command. It was not appended.
    #[error(
        "this needs {} or later on every member (`pkgctl cluster status` shows which nodes run an older release); \
         nothing was changed", .needs.release()
    )]
    LevelTooLow {
        /// The cluster level that the command requires.
        needs: Level,
    },
    /// The command may have been committed, or may still be committed later.
    #[error("the command may or may not have been applied: {why}. Check `pkgctl status` before you retry")]
    Unknown { why: String },
    /// Raft has stopped on this node. The command's outcome is unknown.
    #[error("{why}")]
    Fatal { why: String },
}

fn fits(entry: &Entry) -> Result<(), ProposeError> {
    let bytes = encode(entry).len();
    if bytes <= ENTRY_MAX_BYTES { Ok(()) } else { Err(ProposeError::TooLarge { bytes }) }
}

fn leader_name(leader: Option<(NodeId, SocketAddr)>) -> String {
    leader.map_or("unknown".to_owned(), |(id, address)| format!("the node with ID {id} at {address}"))
}

/// `PeerCall::Propose`.
#[derive(Serialize, Deserialize)]
pub(super) struct Forwarded {
    /// How long the sender waits.
    pub within: Millis,
    pub entry: Entry,
}

/// A failed consistent read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ReadError {
    /// No leader responded in time, or this node did not catch up with it.
    #[error("cannot read the current state within {within:?}: {why}; `pkgctl status` shows which nodes are down")]
    Late { within: Duration, why: String },
    /// Raft has stopped on this node.
    #[error("{why}")]
    Fatal { why: String },
}

impl<Rt: AsyncRuntime, P: Peers> Consensus<Rt, P> {
    /// Proposes a command if this node is the leader.
    ///
    /// # Errors
    /// [`ProposeError::NotLeader`] on any other node. After `Unknown` or `Fatal`, the outcome is not known.
    pub async fn propose(&self, entry: Entry, within: Duration) -> Result<Committed, ProposeError> {
        let entry = self.readable(entry)?;
        self.write(entry, within).await
    }

    /// Proposes an entry whose size and level have already been checked.
    async fn write(&self, entry: Entry, within: Duration) -> Result<Committed, ProposeError> {
        let writing = self.inner.raft.client_write(Proposal(Arc::new(entry)));
        match Rt::timeout(within, writing).await {
            Ok(Ok(written)) => Ok(Committed { index: LogIndex(written.log_id.index), reply: written.data }),
            Ok(Err(RaftError::APIError(error))) => Err(self.not_written(error)),
            Ok(Err(RaftError::Fatal(fatal))) => Err(ProposeError::Fatal { why: self.fatal(&fatal) }),
            Err(_) => Err(ProposeError::Unknown { why: format!("no majority answered within {within:?}") }),
        }
    }

    /// Adapts an entry to the cluster's level, and checks that every member can decode and store it.
    fn readable(&self, entry: Entry) -> Result<Entry, ProposeError> {
        let level = self.read(|state| state.level);
        let entry = Entry { command: entry.command.told_to(level), ..entry };
        let needs = entry.command.level();
        if needs > level {
            return Err(ProposeError::LevelTooLow { needs });
        }
        fits(&entry)?;
        Ok(entry)
    }

    /// Proposes a command through the leader, waiting for one if necessary. The command is resent only if it was
    /// definitely not appended.
    ///
    /// # Errors
    /// [`ProposeError::NoLeader`] if no leader accepted it in time. After `Unknown` or `Fatal`, the outcome is not
    /// known.
    pub async fn submit(&self, entry: Entry, within: Duration) -> Result<Committed, ProposeError> {
        // Check before forwarding, because a leader on an older release would silently drop unknown fields.
        let entry = self.readable(entry)?;
        let deadline = Rt::Instant::now() + within;
        let mut hint = None;
        loop {
            let left = deadline.saturating_duration_since(Rt::Instant::now());
            if left.is_zero() {
                return Err(ProposeError::NoLeader { within: millis(within) });
            }
            let status = self.status();
            if let Some(why) = status.fatal {
                return Err(ProposeError::Fatal { why });
            }
            let leader = hint.take().or(status.leader);
            let is_leader_silent = status.leader_heard.is_some_and(|ago| ago.duration() > self.profile().election().1);
            let refused = match leader {
                Some((id, _)) if id == self.node() => self.write(entry.clone(), left).await,
                // Sent during a network outage, a registration would wait for TCP's backoff after the network returns. It is
                // useless until then, because a node learns of its session from the leader.
                Some(_) if is_leader_silent && matches!(entry.command, Command::Register { .. }) => {
                    Err(ProposeError::NotLeader { leader: None })
                }
                Some((id, address)) => self.forward(id, address, &entry, left).await,
                None => Err(ProposeError::NotLeader { leader: None }),
            };
            match refused {
                Err(ProposeError::NotLeader { leader }) => hint = leader.filter(|(id, _)| *id != self.node()),
                outcome @ (Ok(_)
                | Err(
                    ProposeError::NoLeader { .. }
                    | ProposeError::TooLarge { .. }
                    | ProposeError::LevelTooLow { .. }
                    | ProposeError::Unknown { .. }
                    | ProposeError::Fatal { .. },
                )) => {
                    return outcome;
                }
            }
            self.pause(left).await;
        }
    }

    async fn forward(
        &self,
        to: NodeId,
        address: SocketAddr,
        entry: &Entry,
        within: Duration,
    ) -> Result<Committed, ProposeError> {
        let body = encode(&Forwarded { within: millis(within), entry: entry.clone() });
        let asking = self.inner.peers.call(to, address, PeerCall::Propose, body, within);
        let answer = match Rt::select2(asking, self.superseded(to)).await {
            Select2::First(answer) => answer,
            Select2::Second(()) => {
                return Err(ProposeError::Unknown { why: "the leader changed during the request".to_owned() });
            }
        };
        let bytes = match answer {
            Ok(bytes) => bytes,
            // The request was never sent, so it is safe to retry.
            Err(PeerError::Unreachable { .. }) => return Err(ProposeError::NotLeader { leader: None }),
            Err(e @ (PeerError::Timeout { .. } | PeerError::Broken { .. })) => {
                return Err(ProposeError::Unknown { why: e.to_string() });
            }
        };
        match decode::<Result<Committed, ProposeError>>(&bytes) {
            // The error is fatal for the remote node, not for this one.
            Ok(Err(ProposeError::Fatal { why })) => Err(ProposeError::Unknown { why }),
            Ok(answer) => answer,
            Err(e) => Err(ProposeError::Unknown { why: format!("invalid response from node {to}: {e}") }),
        }
    }

    /// Waits until this node learns of a different leader, so that a request to an isolated leader can be abandoned
    /// early.
    async fn superseded(&self, leader: NodeId) {
        let mut leadership = self.leadership();
        loop {
            if self.status().leader.is_some_and(|(id, _)| id != leader) {
                return;
            }
            if !leadership.changed().await {
                futures::future::pending::<()>().await;
            }
        }
    }

    /// Waits until this node has applied everything acknowledged anywhere before this call, and returns the applied
    /// index. Works on any node, and uses `ReadIndex` instead of a leader lease.
    ///
    /// # Errors
    /// When no leader can confirm its leadership in time, or this node does not catch up.
    pub async fn linearize(&self, within: Duration) -> Result<LogIndex, ReadError> {
        self.read_at(PeerCall::ReadIndex, within).await
    }

    /// Waits until this node has reached the leader's applied index. The leader responds without a quorum round if a
    /// majority has acknowledged it within an election timeout, so a leader that was replaced during that time may
    /// respond too. On the leader, no request is sent.
    ///
    /// # Errors
    /// When no leader answers in time, or this node does not catch up.
    pub async fn catch_up(&self, within: Duration) -> Result<LogIndex, ReadError> {
        match self.led_index() {
            Ok(index) => Ok(index),
            Err(_) => self.read_at(PeerCall::LedIndex, within).await,
        }
    }

    /// Obtains an index from the leader with `ReadIndex` or `LedIndex`, then waits until it is applied.
    async fn read_at(&self, call: PeerCall, within: Duration) -> Result<LogIndex, ReadError> {
        let deadline = Rt::Instant::now() + within;
        let left = || deadline.saturating_duration_since(Rt::Instant::now());
        let mut why = "no leader is known".to_owned();
        let index = loop {
            if left().is_zero() {
                return Err(ReadError::Late { within, why });
            }
            if let Some(fault) = self.inner.health.fault() {
                return Err(ReadError::Fatal { why: fault.to_string() });
            }
            let asked = match self.status().leader {
                Some((id, _)) if id == self.node() && call == PeerCall::LedIndex => self.led_index(),
                Some((id, _)) if id == self.node() => self.read_index(left()).await,
                Some((id, address)) => self.request_read_index(call, id, address, left()).await,
                None => Err(why),
            };
            match asked {
                Ok(index) => break index,
                Err(e) => why = e,
            }
            self.pause(left()).await;
        };
        self.applied(index, left()).await.map_err(|e| match e {
            ReadError::Late { why, .. } => ReadError::Late { within, why },
            fatal @ ReadError::Fatal { .. } => fatal,
        })
    }

    /// Confirms this node's leadership with a majority, and returns the index that a linearizable read must wait for.
    pub(super) async fn read_index(&self, within: Duration) -> ReadIndexed {
        let asking = self.inner.raft.get_read_log_id(ReadPolicy::ReadIndex);
        match Rt::timeout(within, asking).await {
            Ok(Ok((read, _))) => Ok(LogIndex(read.index())),
            Ok(Err(RaftError::APIError(LinearizableReadError::ForwardToLeader(_)))) => Err(STEPPED_DOWN.to_owned()),
            Ok(Err(RaftError::APIError(LinearizableReadError::QuorumNotEnough(_)))) => Err(NO_QUORUM.to_owned()),
            Ok(Err(RaftError::Fatal(fatal))) => Err(self.fatal(&fatal)),
            Err(_) => Err(NO_QUORUM.to_owned()),
        }
    }

    /// The applied index, if this node is the leader and a majority has responded within an election timeout. The
    /// leader must also have applied an entry of its own term, or its state might lack writes that its predecessor
    /// acknowledged.
    pub(super) fn led_index(&self) -> ReadIndexed {
        let status = self.status();
        let last = self.last_applied();
        match last.filter(|last| status.is_leader() && last.term == status.term) {
            Some(_) if !status.leads_within(self.profile().election().1) => Err(NO_QUORUM.to_owned()),
            Some(last) => Ok(LogIndex(last.index)),
            None if status.is_leader() => Err("the leader was just elected and is not ready yet".to_owned()),
            None => Err(STEPPED_DOWN.to_owned()),
        }
    }

    async fn request_read_index(
        &self,
        call: PeerCall,
        to: NodeId,
        address: SocketAddr,
        within: Duration,
    ) -> ReadIndexed {
        let body = encode(&millis(within));
        let answer = self.inner.peers.call(to, address, call, body, within).await;
        decode::<ReadIndexed>(&answer.map_err(|e| e.to_string())?).map_err(|e| e.to_string())?
    }

    /// Waits until this node has applied `index`, and returns the applied index.
    ///
    /// # Errors
    /// On timeout, or when Raft has stopped.
    pub async fn applied(&self, index: LogIndex, within: Duration) -> Result<LogIndex, ReadError> {
        // The state is updated before openraft's metrics. On the leader, the entry is usually applied already.
        let here = self.read(|state| state.applied);
        if here >= index {
            return Ok(here);
        }
        let waiting = self.inner.raft.wait(Some(within));
        match waiting.applied_index_at_least(Some(index.0), "applied").await {
            Ok(metrics) => Ok(LogIndex(metrics.last_applied.map_or(0, |id| id.index))),
            Err(WaitError::Timeout(..)) => {
                let applied = self.read(|state| state.applied);
                Err(ReadError::Late {
                    within,
                    why: format!("this node has applied only {applied} of {index} log entries"),
                })
            }
            Err(WaitError::ShuttingDown) => {
                let why = self.inner.health.fault().map_or("Raft has stopped".to_owned(), |fault| fault.to_string());
                Err(ReadError::Fatal { why })
            }
        }
    }

    /// The last applied entry, once it is later than `after` or the time is up. For long waits: [`Self::applied`] watches
    /// openraft's metrics, which wake every watcher with each heartbeat.
    pub(crate) async fn applied_after(&self, after: LogIndex, within: Duration) -> LogIndex {
        if self.read(|state| state.applied) <= after {
            let mut progress = self.inner.raft.watch_apply_progress();
            let later = progress.wait_until(|applied| applied.is_some_and(|id| id.index > after.0));
            // Raft has stopped. Callers wait in loops, which must not spin.
            if let Ok(Err(_)) = Rt::timeout(within, later).await {
                Rt::sleep(within).await;
            }
        }
        self.read(|state| state.applied)
    }

    pub(super) fn not_written(&self, error: ClientWriteError<Types<Rt>>) -> ProposeError {
        match error {
            ClientWriteError::ForwardToLeader(forward) => ProposeError::NotLeader { leader: self.hint(&forward) },
            ClientWriteError::LogEntryDiscarded(_) => {
                ProposeError::Unknown { why: "the leader changed before it was committed".to_owned() }
            }
            e @ (ClientWriteError::ChangeMembershipError(_) | ClientWriteError::PreconditionFailed(_)) => {
                ProposeError::Unknown { why: e.to_string() }
            }
        }
    }

    pub(super) fn hint(&self, forward: &ForwardToLeader<Types<Rt>>) -> Option<(NodeId, SocketAddr)> {
        let at = |member: &Member| member.address;
        let named = forward.leader_id.map(NodeId).zip(forward.leader_node.as_ref().map(at));
        named.filter(|(id, _)| *id != self.node())
    }

    pub(super) fn fatal(&self, fatal: &Fatal<Types<Rt>>) -> String {
        self.inner.health.fault().map_or_else(|| fatal.to_string(), |fault| fault.to_string())
    }

    /// Waits before a retry, which gives a new leader time to announce itself.
    async fn pause(&self, left: Duration) {
        Rt::sleep(self.profile().retry_pause().min(left)).await;
    }
}

pub(super) fn millis(duration: Duration) -> Millis {
    Millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX))
}
