//! Implements openraft's outgoing RPC on the `Peers` trait.

use std::future::Future;
use std::marker::PhantomData;
use std::time::Duration;

use openraft::errors::{RPCError, ReplicationClosed, StreamingError, Timeout, Unreachable};
use openraft::network::{RPCOption, RPCTypes};
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, SnapshotResponse, TransferLeaderError, TransferLeaderRequest,
    TransferLeaderResponse, VoteRequest, VoteResponse,
};
use openraft::{AsyncRuntime, OptionalSend, RaftNetworkFactory, RaftNetworkV2};
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::disk_time::DiskTime;
use super::types::{RaftSnapshot, RaftVote, Types, log_id, mark, record, vote, vote_of};
use super::wire::{Answer, Append, Appended, Ask, Asked, SnapshotPart, SnapshotTaken, Transfer, Transferred};
use crate::engine::NodeId;
use crate::engine::base::codec::{decode, encode};
use crate::raft::compact::Sendings;
use crate::raft::peers::{PeerCall, PeerError, Peers};
use crate::raft::record::{Member, Vote};
use crate::raft::reverted::Acknowledgements;
use crate::raft::store::snapshot::SnapshotFile;

/// Maximum size of an append request, unless its first entry alone is larger. Well below the limit of `net`.
const APPEND_BYTES: usize = 2 << 20;
/// Size of a snapshot chunk. Chunks use separate connections, so they do not delay heartbeats.
const PART_BYTES: usize = 1 << 20;
/// Timeout for sending one chunk.
const PART_WITHIN: Duration = Duration::from_secs(10);
/// How long the whole snapshot may take to be synced, read and installed once it has arrived.
const INSTALL_WITHIN: Duration = Duration::from_secs(60);
/// Chunk failures tolerated after the first chunk has arrived, before the transfer starts over.
const RETRIES_MAX: u32 = 20;

/// Creates the RPC client for each peer.
pub struct Network<Rt, P> {
    pub me: NodeId,
    pub peers: P,
    /// Timeout of an append request that carries entries.
    pub append_within: Duration,
    /// Executes the reads of snapshot files.
    pub disk_time: DiskTime,
    /// The snapshot transfers in progress.
    pub transfers: Sendings,
    /// What followers have acknowledged; none if reverted logs are not tolerated.
    pub acknowledgements: Option<Acknowledgements>,
    pub runtime: PhantomData<fn() -> Rt>,
}

/// The RPC client for one peer.
pub struct Remote<Rt, P> {
    me: NodeId,
    peers: P,
    append_within: Duration,
    disk_time: DiskTime,
    transfers: Sendings,
    acknowledgements: Option<Acknowledgements>,
    to: NodeId,
    at: Member,
    _runtime: PhantomData<fn() -> Rt>,
}

impl<Rt: AsyncRuntime, P: Peers> RaftNetworkFactory<Types<Rt>> for Network<Rt, P> {
    type Network = Remote<Rt, P>;

    async fn new_client(&mut self, target: u64, member: &Member) -> Remote<Rt, P> {
        Remote {
            me: self.me,
            peers: self.peers.clone(),
            append_within: self.append_within,
            disk_time: self.disk_time,
            transfers: self.transfers.clone(),
            acknowledgements: self.acknowledgements.clone(),
            to: NodeId(target),
            at: *member,
            _runtime: PhantomData,
        }
    }
}

impl<Rt: AsyncRuntime, P: Peers> Remote<Rt, P> {
    async fn call<A: DeserializeOwned>(
        &self,
        call: PeerCall,
        body: Vec<u8>,
        within: Duration,
    ) -> Result<A, RPCError<Types<Rt>>> {
        let answer = self.peers.call(self.to, self.at.address, call, body, within).await;
        let bytes = answer.map_err(|e| match e {
            PeerError::Timeout { within, .. } => {
                RPCError::Timeout(Timeout { action: kind(call), id: self.me.0, target: self.to.0, timeout: within })
            }
            // Report a broken connection as unreachable so that openraft backs off; an immediate retry would fail
            // again.
            PeerError::Unreachable { .. } | PeerError::Broken { .. } => unreachable(e),
        })?;
        let answer: Answer<A> = decode(&bytes).map_err(unreachable)?;
        answer.map_err(unreachable)
    }

    async fn request<A: DeserializeOwned>(
        &self,
        call: PeerCall,
        message: &impl Serialize,
        within: Duration,
    ) -> Result<A, RPCError<Types<Rt>>> {
        self.call(call, encode(message), within).await
    }

    /// Sends a snapshot in chunks, resuming from the last acknowledged offset after a failure.
    async fn send(&self, vote: Vote, snapshot: SnapshotFile) -> Result<Vote, RPCError<Types<Rt>>> {
        let last = snapshot.head.last;
        let total = snapshot.bytes;
        let mut at = 0;
        let mut retries = 0;
        let sent = self.transfers.begin(self.to, last.map_or(0, |last| last.index));
        loop {
            let file = snapshot.clone();
            let read = self.disk_time.aside::<Rt, _>(move || file.read_at(at, PART_BYTES));
            let bytes = read.await.map_err(unreachable)?;
            let within = if bytes.is_empty() { INSTALL_WITHIN } else { PART_WITHIN };
            let part = SnapshotPart { vote, last, total, at, bytes };
            match self.request(PeerCall::Snapshot, &part, within).await {
                Ok(SnapshotTaken::Done(vote)) => {
                    sent.arrived();
                    return Ok(vote);
                }
                Ok(SnapshotTaken::Next(next)) if next > at => at = next,
                Ok(SnapshotTaken::Next(_)) if retries == RETRIES_MAX => {
                    return Err(unreachable(format!("node {} repeatedly discarded snapshot chunks", self.to)));
                }
                Ok(SnapshotTaken::Next(next)) => {
                    retries += 1;
                    at = next;
                }
                Err(e) if at == 0 || retries == RETRIES_MAX => return Err(e),
                Err(_) => {
                    retries += 1;
                    Rt::sleep(self.append_within).await;
                }
            }
        }
    }

    async fn request_vote(
        &self,
        call: PeerCall,
        rpc: VoteRequest<Types<Rt>>,
        within: Duration,
    ) -> Result<VoteResponse<Types<Rt>>, RPCError<Types<Rt>>> {
        let transfer = rpc.leadership_transfer_from.is_some();
        let request = Ask { vote: vote(&rpc.vote), last: rpc.last_log_id.map(mark), transfer };
        let response: Asked = self.request(call, &request, within).await?;
        Ok(VoteResponse {
            vote: vote_of(response.vote),
            vote_granted: response.granted,
            last_log_id: response.last.map(log_id),
        })
    }
}

impl<Rt: AsyncRuntime, P: Peers> RaftNetworkV2<Types<Rt>> for Remote<Rt, P> {
    type SnapshotData = SnapshotFile;

    async fn append_entries(
        &mut self,
        rpc: AppendEntriesRequest<Types<Rt>>,
        option: RPCOption,
    ) -> Result<AppendResult<Types<Rt>>, RPCError<Types<Rt>>> {
        // A heartbeat gets the hard limit instead of the soft one, for high-latency links.
        let within = if rpc.entries.is_empty() { option.hard_ttl() } else { self.append_within };
        let mut append = Append {
            vote: vote(&rpc.vote),
            after: rpc.prev_log_id.map(mark),
            entries: rpc.entries.into_iter().map(record).collect(),
            committed: rpc.leader_commit.map(mark),
        };
        let body = encode_bounded(&mut append);
        let known = self.acknowledgements.as_ref().map(|all| (all, all.before_sending(self.to, append.vote.term)));
        let appended: Appended = self.call(PeerCall::Append, body, within).await?;
        if known.is_some_and(|(all, before)| !all.admit(self.to, before, &append, &appended)) {
            return Err(unreachable(format!("node {} has lost log entries that it acknowledged", self.to)));
        }
        Ok(match appended {
            // If the request was shortened, openraft sends the rest next.
            Appended::All => Ok(append.last().map(log_id)),
            Appended::UpTo(last) => Ok(last.map(log_id)),
            Appended::Conflict => {
                let invalid = || unreachable(format!("node {} reported a conflict before the first entry", self.to));
                // The wire format has no hint, so openraft bisects the log.
                Err(AppendError::Conflict { log_id: log_id(append.after.ok_or_else(invalid)?), hint: None })
            }
            Appended::HigherVote(higher) => Err(AppendError::HigherVote(vote_of(higher))),
        })
    }

    async fn vote(
        &mut self,
        rpc: VoteRequest<Types<Rt>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<Rt>>, RPCError<Types<Rt>>> {
        self.request_vote(PeerCall::Vote, rpc, option.soft_ttl()).await
    }

    async fn pre_vote(
        &mut self,
        rpc: VoteRequest<Types<Rt>>,
        option: RPCOption,
    ) -> Result<VoteResponse<Types<Rt>>, RPCError<Types<Rt>>> {
        self.request_vote(PeerCall::PreVote, rpc, option.soft_ttl()).await
    }

    async fn full_snapshot(
        &mut self,
        leader: RaftVote,
        snapshot: RaftSnapshot,
        cancel: impl Future<Output = ReplicationClosed> + OptionalSend + 'static,
        _option: RPCOption,
    ) -> Result<SnapshotResponse<Types<Rt>>, StreamingError<Types<Rt>>> {
        match Rt::select2(cancel, self.send(vote(&leader), snapshot.snapshot)).await {
            openraft::async_runtime::Select2::First(closed) => Err(StreamingError::Closed(closed)),
            openraft::async_runtime::Select2::Second(answer) => {
                Ok(SnapshotResponse::new(vote_of(answer.map_err(streaming)?)))
            }
        }
    }

    async fn transfer_leader(
        &mut self,
        req: TransferLeaderRequest<Types<Rt>>,
        option: RPCOption,
    ) -> Result<TransferLeaderResponse<Types<Rt>>, RPCError<Types<Rt>>> {
        let transfer = Transfer {
            from: vote(req.from_leader()),
            to: NodeId(*req.to_node_id()),
            last: req.last_log_id().copied().map(mark),
        };
        let done: Transferred = self.request(PeerCall::Transfer, &transfer, option.soft_ttl()).await?;
        Ok(match done {
            Transferred::Taken => Ok(()),
            Transferred::VoteChanged(actual) => {
                Err(TransferLeaderError::VoteChanged { expected: *req.from_leader(), actual: vote_of(actual) })
            }
            Transferred::Behind(actual) => Err(TransferLeaderError::LogNotFlushed {
                expected: req.last_log_id().copied(),
                actual: actual.map(log_id),
            }),
        })
    }
}

/// Encodes a request, dropping trailing entries until it fits or only one remains.
fn encode_bounded(append: &mut Append) -> Vec<u8> {
    loop {
        let body = encode(append);
        let entries = append.entries.len();
        if body.len() <= APPEND_BYTES || entries <= 1 {
            return body;
        }
        append.entries.truncate(entries / 2);
    }
}

fn kind(call: PeerCall) -> RPCTypes {
    match call {
        PeerCall::Append
        | PeerCall::Propose
        | PeerCall::ReadIndex
        | PeerCall::LedIndex
        | PeerCall::Ask
        | PeerCall::Connections => RPCTypes::AppendEntries,
        PeerCall::Vote | PeerCall::PreVote => RPCTypes::Vote,
        PeerCall::Snapshot => RPCTypes::InstallSnapshot,
        PeerCall::Transfer => RPCTypes::TransferLeader,
    }
}

fn unreachable<Rt: AsyncRuntime>(why: impl ToString) -> RPCError<Types<Rt>> {
    RPCError::Unreachable(Unreachable::from_string(why))
}

fn streaming<Rt: AsyncRuntime>(error: RPCError<Types<Rt>>) -> StreamingError<Types<Rt>> {
    match error {
        RPCError::Timeout(e) => StreamingError::Timeout(e),
        RPCError::Unreachable(e) => StreamingError::Unreachable(e),
        RPCError::Network(e) => StreamingError::Network(e),
        RPCError::RemoteError(never) => match never.source {},
    }
}
