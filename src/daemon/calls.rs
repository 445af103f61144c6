//! Dispatches requests from other members to Raft or to the agent.

use super::connections::Inbox;
use crate::agent::Agent;
use crate::agent::platform::Platform;
use crate::engine::NodeId;
use crate::raft::peers::{PeerCall, PeerService};

pub(super) struct Calls<P: Platform> {
    pub agent: Agent<P>,
    pub connections: Inbox,
}

impl<P: Platform> PeerService for Calls<P> {
    async fn serve(&self, from: NodeId, call: PeerCall, body: Vec<u8>) -> Vec<u8> {
        match call {
            PeerCall::Ask => self.agent.answer(&body).await,
            PeerCall::Connections => self.connections.receive(&body),
            PeerCall::Append
            | PeerCall::Vote
            | PeerCall::PreVote
            | PeerCall::Snapshot
            | PeerCall::Transfer
            | PeerCall::Propose
            | PeerCall::ReadIndex
            | PeerCall::LedIndex => self.agent.consensus.serve(from, call, body, self.agent.wall()).await,
        }
    }
}
