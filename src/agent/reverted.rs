//! The leader's response to a follower that has lost acknowledged log entries; `raft::reverted` detects it.

use super::event_loop::{AgentEvent, EventLoop, PROPOSAL_WITHIN};
use super::platform::Platform;
use super::spawn;
use crate::engine::VoterTime;
use crate::raft::RaftStatus;

impl<P: Platform> EventLoop<P> {
    /// Lets each reverted follower catch up, once a majority without it has confirmed that no newer leader exists.
    pub(super) fn readmit_reverted(&mut self, status: &RaftStatus, now: VoterTime) {
        let term = status.term;
        for node in self.consensus.excluded(term) {
            let key = format!("readmit {node}");
            if !status.peers.contains_key(&node) || !self.in_flight.begin(&key, now) {
                continue;
            }
            let name = self.consensus.read(|state| state.name_of(node));
            tracing::warn!(
                "{name} has lost log entries that it acknowledged, probably because it booted from an older disk \
                 snapshot. It counts as a voter again when the other voters have confirmed this leader and it has \
                 caught up. Next time, run `pkgctl cluster remove {name}` before restoring the disk, and rejoin the \
                 node afterwards"
            );
            // With two voters, no other node can have been elected without this one's vote.
            let is_certain = status.voters.len() <= 2;
            let (consensus, back) = (self.consensus.clone(), self.to_self.clone());
            spawn::<P>(async move {
                let succeeded = is_certain || consensus.linearize(PROPOSAL_WITHIN).await.is_ok();
                if succeeded {
                    consensus.readmit(node, term);
                }
                let _ = back.send(AgentEvent::Finished { key, succeeded }).await;
            });
        }
    }
}
