//! Transfers leadership away from a node whose keeper is dead, frozen or partitioned. Such a leader can neither detect failures nor
//! collect agreements, so nothing would fail over (I4).

use std::time::Duration;

use super::{Leader, Term, answering};
use crate::agent::context::Pass;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::NodeId;
use crate::engine::lease::majority;

/// A keeper without a lease for this long is not reaching a majority. Longer than a keeper restart takes.
const LEASELESS_MAX: Duration = Duration::from_secs(5);
/// Minimum interval between step-downs, so that leadership does not keep rotating if every keeper is partitioned.
const STEP_DOWN_INTERVAL: Duration = Duration::from_secs(30);

impl<P: Platform> Leader<P> {
    pub(super) fn step_down_if_keeper_unreachable(
        &mut self,
        term: &mut Term,
        pass: &Pass,
        keeper: &KeeperConnection<P>,
    ) {
        let now = pass.now;
        // Right after quorum returns, every session looks unresponsive to any leader, and another election would only delay packages.
        term.followed_since = self.is_followed(&pass.raft).then(|| term.followed_since.unwrap_or(now));
        let has_settled = term.followed_since.is_some_and(|since| now.since(since) >= self.cx.ttl() / 3);
        if keeper.is_unresponsive(now) && pass.raft.voters.len() > 1 {
            self.step_down("this node's keeper is unresponsive");
        } else if has_settled
            && self.is_cut_off(pass, keeper)
            && self.stepped_down_at.is_none_or(|at| now.since(at) >= STEP_DOWN_INTERVAL)
        {
            self.stepped_down_at = Some(now);
            self.step_down(
                "this node's keeper cannot reach a majority of voters over UDP, although they respond over TCP",
            );
        }
    }

    /// Whether this node's keeper is cut off from a majority whose agents still respond, for example by a firewall that
    /// drops UDP in either direction. Such a leader cannot expire leases, and may see all nodes as unresponsive.
    fn is_cut_off(&self, pass: &Pass, keeper: &KeeperConnection<P>) -> bool {
        let me = self.cx.me;
        let lacks_lease = keeper.sessions().without_lease(pass.now) > LEASELESS_MAX;
        self.cx.read(|state| {
            let answering = answering(state, &pass.raft);
            let voters = &state.raft_voters;
            // A voter without a session is ignored, because its keeper is not up.
            let is_silent = |id: &&NodeId| {
                state.session_of(**id).map(|session| keeper.unresponsive_sessions().contains_key(&session))
            };
            let heard = voters.iter().filter(|id| **id == me || is_silent(id) == Some(false)).count();
            let missed = voters.iter().filter(|id| **id != me && is_silent(id) == Some(true));
            let missed = missed.filter(|id| answering.contains(id)).count();
            let misses_heartbeats =
                missed > 0 && heard < majority(voters.len()) && heard + missed >= majority(voters.len());
            let others = voters.iter().filter(|id| **id != me && answering.contains(id)).count();
            misses_heartbeats || lacks_lease && voters.len() > 1 && others + 1 >= majority(voters.len())
        })
    }

    pub(super) fn step_down(&self, why: &str) {
        if self.cx.run(Task::Node("step down"), |cx| async move { cx.consensus.step_down().await.is_ok() }) {
            tracing::warn!("{why}: transferring leadership");
        }
    }
}
