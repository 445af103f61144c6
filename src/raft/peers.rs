//! The request/response interface through which Raft and the agent call other nodes.
//!
//! `net` implements it over mutual TLS, the simulator over its own network.

use std::collections::BTreeMap;
use std::future::Future;
use std::net::SocketAddr;
use std::time::Duration;

use crate::engine::NodeId;

/// The type of a request, encoded as one byte.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
#[repr(u8)]
pub enum PeerCall {
    /// Raft: append entries, heartbeats included.
    Append = 1,
    /// Raft: vote.
    Vote = 2,
    /// Raft: pre-vote.
    PreVote = 3,
    /// Raft: a part of a snapshot.
    Snapshot = 4,
    /// Raft: leadership transfer.
    Transfer = 5,
    /// A command for the leader.
    Propose = 6,
    /// A query to a node's agent, for example about its running packages or its keeper's connectivity.
    Ask = 7,
    /// Raft: asks the leader for the index that a linearizable read must wait for.
    ReadIndex = 8,
    /// Raft: asks the leader for its applied index, without having a majority confirm its leadership.
    LedIndex = 9,
    /// An owner's TCP connections, for a standby's agent. Requires level 4.
    Connections = 10,
}

impl TryFrom<u8> for PeerCall {
    type Error = u8;
    fn try_from(byte: u8) -> Result<Self, u8> {
        Ok(match byte {
            1 => Self::Append,
            2 => Self::Vote,
            3 => Self::PreVote,
            4 => Self::Snapshot,
            5 => Self::Transfer,
            6 => Self::Propose,
            7 => Self::Ask,
            8 => Self::ReadIndex,
            9 => Self::LedIndex,
            10 => Self::Connections,
            other => return Err(other),
        })
    }
}

/// A failed call. Unless the error is `Unreachable`, the request may have been executed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum PeerError {
    /// No connection could be made; the request was not sent.
    #[error("the node with ID {node} at {address} cannot be reached: {why}")]
    Unreachable { node: NodeId, address: SocketAddr, why: String },
    #[error("the node with ID {node} did not answer within {within:?}")]
    Timeout { node: NodeId, within: Duration },
    /// The connection broke after the request was sent.
    #[error("lost the connection to the node with ID {node}: {why}")]
    Broken { node: NodeId, why: String },
}

/// Requests to other nodes.
pub trait Peers: Clone + Send + Sync + 'static {
    /// Sends a request and returns the response body, with a timeout of `within`.
    fn call(
        &self,
        to: NodeId,
        address: SocketAddr,
        call: PeerCall,
        body: Vec<u8>,
        within: Duration,
    ) -> impl Future<Output = Result<Vec<u8>, PeerError>> + Send;

    /// Sets each member's addresses, which calls try if the address that they name does not connect.
    fn set_addresses(&self, _members: BTreeMap<NodeId, Vec<SocketAddr>>) {}
}

/// Handles requests from other nodes. `from` is authenticated by the caller's certificate.
pub trait PeerService: Send + Sync + 'static {
    /// Answers one request.
    fn serve(&self, from: NodeId, call: PeerCall, body: Vec<u8>) -> impl Future<Output = Vec<u8>> + Send;
}
