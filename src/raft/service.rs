//! Incoming Raft RPC: decodes requests and passes them to openraft.
//!
//! A request on behalf of a node other than the one in the caller's certificate is rejected. A restarted voter neither
//! votes nor campaigns for one election timeout, because an old leader may still rely on a lease that the voter
//! granted.

use std::sync::PoisonError;
use std::sync::atomic::Ordering;

use openraft::AsyncRuntime;
use openraft::async_runtime::{Instant, WatchReceiver};
use openraft::raft::{AppendEntriesRequest, AppendError, TransferLeaderError, TransferLeaderRequest, VoteRequest};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::arrival::Arrived;
use super::bind::types::{entry_of, log_id, mark, snapshot_of, vote, vote_of};
use super::bind::wire::{Answer, Append, Appended, Ask, Asked, SnapshotPart, SnapshotTaken, Transfer, Transferred};
use super::consensus::Consensus;
use super::peers::{PeerCall, Peers};
use super::propose::{Forwarded, ProposeError};
use super::record::Vote;
use super::store::level::{self, UnsupportedLevel};
use crate::engine::base::codec::{decode, encode};
use crate::engine::model::command::Entry;
use crate::engine::{NodeId, WallMillis};
use crate::package::Millis;

impl<Rt: AsyncRuntime, P: Peers> Consensus<Rt, P> {
    /// Handles one request. `from` is authenticated by its certificate. A forwarded command is restamped with `now`,
    /// because the planner compares timestamps and they must all come from the leader's clock.
    pub async fn serve(&self, from: NodeId, call: PeerCall, body: Vec<u8>, now: WallMillis) -> Vec<u8> {
        match call {
            PeerCall::Append => answer(self.append(from, &body).await),
            PeerCall::Vote => answer(self.vote(from, &body).await),
            PeerCall::PreVote => answer(self.pre_vote(from, &body).await),
            PeerCall::Snapshot => answer(self.install(from, &body).await),
            PeerCall::Transfer => answer(self.take_over(from, &body).await),
            PeerCall::Propose => encode(&self.forwarded(&body, now).await),
            PeerCall::ReadIndex => answer(self.read_for(&body).await),
            PeerCall::LedIndex => answer(self.led_index()),
            PeerCall::Ask | PeerCall::Connections => {
                answer::<()>(Err("this request is for the agent, not for Raft".to_owned()))
            }
        }
    }

    async fn append(&self, from: NodeId, body: &[u8]) -> Answer<Appended> {
        let append: Append = parse(body)?;
        check_sender(from, append.vote)?;
        self.check_can_follow()?;
        append.entries.iter().try_for_each(level::check_entry).map_err(needs_upgrade)?;
        // Openraft answers heartbeats without waiting for the disk, so the leader would count this node towards quorum.
        self.inner.stall.check().map_err(|stalled| stalled.to_string())?;
        let entries: Result<Vec<_>, String> = append.entries.iter().map(entry_of).collect();
        let last = append.last();
        let request = AppendEntriesRequest {
            vote: vote_of(append.vote),
            prev_log_id: append.after.map(log_id),
            entries: entries?,
            leader_commit: append.committed.map(log_id),
        };
        let answer = self.inner.raft.append_entries(request).await.map_err(|e| e.to_string())?;
        if !matches!(answer, Err(AppendError::HigherVote(_))) {
            *self.inner.last_leader_contact.lock().unwrap_or_else(PoisonError::into_inner) = Rt::Instant::now();
        }
        Ok(match answer {
            Ok(matching) if matching.map(mark) == last => Appended::All,
            Ok(matching) => Appended::UpTo(matching.map(mark)),
            Err(AppendError::Conflict { .. }) => Appended::Conflict,
            Err(AppendError::HigherVote(higher)) => Appended::HigherVote(vote(&higher)),
        })
    }

    /// P9: the only voter of a pair has no other leader. A peer that claims to be one has taken over too, and its log must not
    /// replace this one.
    fn check_can_follow(&self) -> Result<(), String> {
        let is_only_voter = || {
            let metrics = self.inner.raft.metrics();
            let metrics = metrics.borrow_watched();
            metrics.membership_config.membership().voter_ids().eq([self.node().0])
        };
        if self.read(|state| state.two_node.on) && is_only_voter() {
            return Err(format!("node {} is the only voter, and follows no other leader", self.node()));
        }
        Ok(())
    }

    async fn vote(&self, from: NodeId, body: &[u8]) -> Answer<Asked> {
        let request = self.vote_request(from, body)?;
        let given = self.inner.raft.vote(request).await.map_err(|e| e.to_string())?;
        Ok(Asked { vote: vote(&given.vote), granted: given.vote_granted, last: given.last_log_id.map(mark) })
    }

    async fn pre_vote(&self, from: NodeId, body: &[u8]) -> Answer<Asked> {
        let request = self.vote_request(from, body)?;
        let given = self.inner.raft.pre_vote(request).await.map_err(|e| e.to_string())?;
        Ok(Asked { vote: vote(&given.vote), granted: given.vote_granted, last: given.last_log_id.map(mark) })
    }

    fn vote_request(&self, from: NodeId, body: &[u8]) -> Answer<VoteRequest<super::bind::types::Types<Rt>>> {
        let ask: Ask = parse(body)?;
        check_sender(from, ask.vote)?;
        let last_log_id = ask.last.map(log_id);
        // The request does not name the leader that began the transfer. It is the leader of the preceding term.
        let followed = self.inner.raft.metrics().borrow_watched().vote;
        let is_transfer = ask.transfer && followed.committed && followed.leader_id.term + 1 == ask.vote.term;
        // A leader that transfers leadership has given up the lease that the quiet period protects.
        if !is_transfer && self.inner.quiet.load(Ordering::Acquire) {
            return Err(format!("node {} restarted a moment ago and does not vote yet", self.node()));
        }
        Ok(VoteRequest {
            vote: vote_of(ask.vote),
            last_log_id,
            leadership_transfer_from: is_transfer.then_some(followed),
        })
    }

    async fn install(&self, from: NodeId, body: &[u8]) -> Answer<SnapshotTaken> {
        let part: SnapshotPart = parse(body)?;
        let leader = part.vote;
        check_sender(from, leader)?;
        self.check_can_follow()?;
        let known = vote(&self.inner.raft.metrics().borrow_watched().vote);
        if known.term > leader.term {
            return Ok(SnapshotTaken::Done(known));
        }
        let arrived = self.inner.arrivals.take::<Rt>(part).await.map_err(|e| match UnsupportedLevel::of(&e) {
            Some(cause) => needs_upgrade(cause),
            None => format!("cannot receive the snapshot: {e}"),
        })?;
        let whole = match arrived {
            Arrived::UpTo(at) => return Ok(SnapshotTaken::Next(at)),
            Arrived::Whole(whole) => whole,
        };
        let state = whole.state().map_err(|e| e.to_string())?;
        if let Some(cluster) = &state.cluster
            && cluster.id != self.identity().cluster
        {
            return Err(format!("the snapshot belongs to cluster {}", cluster.id));
        }
        drop(state);
        let done = self.inner.raft.install_full_snapshot(vote_of(leader), snapshot_of(whole)?).await;
        Ok(SnapshotTaken::Done(vote(&done.map_err(|e| e.to_string())?.vote)))
    }

    async fn take_over(&self, from: NodeId, body: &[u8]) -> Answer<Transferred> {
        let transfer: Transfer = parse(body)?;
        check_sender(from, transfer.from)?;
        let request = TransferLeaderRequest::new(vote_of(transfer.from), transfer.to.0, transfer.last.map(log_id));
        match self.inner.raft.handle_transfer_leader(request).await {
            Ok(Ok(())) => Ok(Transferred::Taken),
            Ok(Err(TransferLeaderError::VoteChanged { actual, .. })) => Ok(Transferred::VoteChanged(vote(&actual))),
            Ok(Err(TransferLeaderError::LogNotFlushed { actual, .. })) => Ok(Transferred::Behind(actual.map(mark))),
            Err(fatal) => Err(fatal.to_string()),
        }
    }

    async fn forwarded(&self, body: &[u8], now: WallMillis) -> Result<super::propose::Committed, ProposeError> {
        match decode::<Forwarded>(body) {
            Ok(Forwarded { within, entry }) => self.propose(Entry { wall: now, ..entry }, within.duration()).await,
            Err(e) => Err(ProposeError::Fatal { why: format!("the leader cannot decode the command: {e}") }),
        }
    }

    async fn read_for(&self, body: &[u8]) -> Answer<crate::engine::LogIndex> {
        let within: Millis = parse(body)?;
        self.read_index(within.duration()).await
    }
}

fn answer<T: Serialize>(answer: Answer<T>) -> Vec<u8> {
    encode(&answer)
}

fn parse<T: DeserializeOwned>(body: &[u8]) -> Result<T, String> {
    decode(body).map_err(|e| e.to_string())
}

/// The answer to a leader whose entries or snapshot this node could misread.
fn needs_upgrade(cause: UnsupportedLevel) -> String {
    format!("{cause}; upgrade the follower")
}

fn check_sender(from: NodeId, vote: Vote) -> Result<(), String> {
    if vote.node == from { Ok(()) } else { Err(format!("node {from} sent a request on behalf of node {}", vote.node)) }
}
