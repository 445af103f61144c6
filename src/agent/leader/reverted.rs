//! The leader's response to a follower that has lost acknowledged log entries; `raft::reverted` detects it.

use super::Leader;
use crate::agent::context::PROPOSAL_WITHIN;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::raft::RaftStatus;

impl<P: Platform> Leader<P> {
    /// Lets each reverted follower catch up, once a majority without it has confirmed that no newer leader exists.
    pub(super) fn readmit_reverted(&self, status: &RaftStatus) {
        let term = status.term;
        // With two voters, no other node can have been elected without this one's vote.
        let is_certain = status.voters.len() <= 2;
        for node in self.cx.consensus.excluded(term).into_iter().filter(|node| status.peers.contains_key(node)) {
            self.cx.run(Task::Member("readmit", node), |cx| async move {
                let name = cx.read(|state| state.name_of(node));
                tracing::warn!(
                    "{name} has lost log entries that it acknowledged, probably because it booted from an older disk \
                     snapshot. It counts as a voter again when the other voters have confirmed this leader and it has \
                     caught up. Next time, run `pkgctl cluster remove {name}` before restoring the disk, and rejoin the \
                     node afterwards"
                );
                let succeeded = is_certain || cx.consensus.linearize(PROPOSAL_WITHIN).await.is_ok();
                if succeeded {
                    cx.consensus.readmit(node, term);
                }
                succeeded
            });
        }
    }
}
