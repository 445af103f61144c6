//! The event loop's part of two-node mode: informs the keeper, delays a shutdown until the vote is given up, and decides
//! when to fence the peer. Only availability depends on these decisions.

use std::collections::BTreeSet;
use std::time::Duration;

use super::auto_fence::{Attempt, Outcome};
use super::event_loop::{AgentEvent, EventLoop, MAJORITY_WITHIN};
use super::leading::KEEPER_SILENCE_MAX;
use super::platform::Platform;
use super::spawn;
use crate::engine::interfaces::DeadInterfaces;
use crate::engine::two_node::SILENCE_MIN;
use crate::engine::{LogIndex, NodeId, SessionId, State, VoterTime, fence};
use crate::keeper_protocol::{Op, OperationOutcome, PAIRS, ToKeeper};
use crate::raft::Unfit;

/// How long a keeper that is shutting down stays up so that the node can give up its vote.
const DEMOTION_WITHIN: Duration = Duration::from_secs(30);
/// How often the power of a peer that is not worth fencing is checked.
const USELESS_RETRY: Duration = Duration::from_secs(3);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);
/// The shortest time between two syncs of the commit mark, unless the mode changes.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);

#[derive(Debug, Default)]
pub(super) struct PeerWatch {
    /// The settings that were sent over the current connection to the keeper.
    pub(super) relayed: LogIndex,
    /// The last applied entry when the commit mark was synced, and the time of that sync.
    synced: LogIndex,
    synced_at: Option<VoterTime>,
    /// When a shutdown began to wait for the demotion.
    pub(super) demotion_awaited: Option<VoterTime>,
    /// When this loop first missed the peer's keeper, and a leader. The times of their last messages would make a node
    /// that resumes from a pause fence a healthy peer.
    keeper_missed: Option<VoterTime>,
    leader_missed: Option<VoterTime>,
    probed: Option<VoterTime>,
    /// The peer's keeper did not answer the last probe.
    pub(super) ignores_probes: bool,
    /// Since when the peer has been due for fencing.
    pub(super) overdue: Option<VoterTime>,
    is_fencing: bool,
    failures: u32,
    retry_at: Option<VoterTime>,
    /// The result of the last attempt.
    outcome: Option<Outcome>,
}

impl PeerWatch {
    pub(super) fn warning(&self) -> Option<String> {
        match self.outcome.as_ref()? {
            Outcome::Ended => None,
            Outcome::Useless => Some(
                "the other node is not fenced automatically, because this node could not run any of its packages. The takeover \
                 waits until that node is powered off"
                    .to_owned(),
            ),
            Outcome::Unreachable(why) | Outcome::Failed(why) => {
                Some(format!("automatic takeover failed, and is retried: {why}"))
            }
        }
    }

    pub(super) fn attempt_ended(&mut self, outcome: Outcome, now: VoterTime) {
        self.is_fencing = false;
        match &outcome {
            Outcome::Ended => {}
            Outcome::Useless => self.retry_at = Some(now + USELESS_RETRY),
            Outcome::Unreachable(why) | Outcome::Failed(why) => {
                tracing::warn!("automatic takeover failed: {why}");
                self.retry_at = Some(now + fence::BACKOFF.nth(self.failures));
                self.failures = self.failures.saturating_add(1);
            }
        }
        self.outcome = Some(outcome);
    }
}

impl<P: Platform> EventLoop<P> {
    /// Tells the keeper whether its own vote is enough for its lease (P1).
    pub(super) fn relay_two_node(&mut self) {
        let mode = self.consensus.read(|state| state.two_node);
        if mode.changed > self.peer_watch.relayed && self.keeper.as_ref().is_some_and(|keeper| keeper.version >= PAIRS)
        {
            self.peer_watch.relayed = mode.changed;
            self.send_to_keeper(ToKeeper::TwoNode { on: mode.on, index: mode.changed });
        }
    }

    /// Makes the applied state of a pair durable. After a crash, there may be no peer to confirm the last entries.
    pub(super) fn sync_pair_state(&mut self, now: VoterTime) {
        let (mode, applied) = self.consensus.read(|state| (state.two_node, state.applied));
        let watch = &mut self.peer_watch;
        let is_due = applied > watch.synced && watch.synced_at.is_none_or(|at| now.since(at) >= SYNC_INTERVAL);
        if mode.changed > watch.synced || (mode.on && is_due) {
            (watch.synced, watch.synced_at) = (applied, Some(now));
            self.consensus.sync_commit_mark();
        }
    }

    /// Whether the keeper's shutdown must wait until this node has given up its vote (P2).
    pub(super) fn awaits_demotion(&mut self, now: VoterTime) -> bool {
        let since = *self.peer_watch.demotion_awaited.get_or_insert(now);
        let silent = self.reported_silent();
        let is_possible = self.session().is_some() && self.consensus.read(|s| s.awaits_demotion(self.me, &silent));
        is_possible && now.since(since) < DEMOTION_WITHIN
    }

    /// The unresponsive sessions. A node that has given up its vote receives no renewals, but has a lease only while the
    /// peer's keeper responds.
    pub(super) fn reported_silent(&self) -> BTreeSet<SessionId> {
        let has_lease = self.keeper.as_ref().is_some_and(|keeper| keeper.lease.is_live() && keeper.lease.left.0 > 0);
        let is_demoted = self.consensus.read(|state| state.peer_of(self.me).is_some() && !state.grants_leases(self.me));
        self.silent.keys().copied().filter(|_| !(is_demoted && has_lease)).collect()
    }

    /// Whether this node is a voter of a pair, whose peer can take nothing over without it.
    pub(super) fn votes_in_pair(&self) -> bool {
        self.consensus.read(|state| state.votes_in_pair(self.me))
    }

    /// Begins an automatic takeover if one is due.
    pub(super) fn watch_peer(&mut self, now: VoterTime) {
        let Some(peer) = self.overdue_peer(now) else {
            let watch = &mut self.peer_watch;
            (watch.overdue, watch.failures, watch.retry_at, watch.outcome) = (None, 0, None, None);
            return;
        };
        let overdue = *self.peer_watch.overdue.get_or_insert(now);
        if self.peer_watch.is_fencing || self.peer_watch.retry_at.is_some_and(|at| now < at) {
            return;
        }
        self.peer_watch.is_fencing = true;
        // The task reads `overdue` from the view.
        self.publish();
        let has_dead_interface = self.keeper.as_ref().is_some_and(|keeper| !keeper.lease.dead_interfaces.is_empty());
        let delay = self.consensus.read(|state| {
            let pings =
                DeadInterfaces::default().with_unanswered_pings(self.pings.unreachable(state.interfaces.get(&self.me)));
            state.fence_delay_of(self.me, peer, has_dead_interface || !pings.is_empty())
        });
        let was_unreachable = matches!(self.peer_watch.outcome, Some(Outcome::Unreachable(_)));
        let attempt = Attempt { peer, delay, overdue, was_unreachable };
        let (takeover, back) = (self.takeover.clone(), self.to_self.clone());
        spawn::<P>(async move {
            let _ = back.send(AgentEvent::TakeoverEnded(attempt.run(&takeover).await)).await;
        });
    }

    /// The peer, if its keeper or its agent has been unresponsive for too long and this node may fence it.
    fn overdue_peer(&mut self, now: VoterTime) -> Option<NodeId> {
        let Some(peer) = self.fenceable_peer(now) else {
            (self.peer_watch.keeper_missed, self.peer_watch.leader_missed) = (None, None);
            return None;
        };
        let session = self.consensus.read(|state| state.session_of(peer));
        self.probe_peer(peer, now);
        let is_silent =
            session.is_some_and(|session| self.silent.contains_key(&session) || self.peer_watch.ignores_probes);
        let is_leaderless = !self.consensus.status().has_leader_contact(MAJORITY_WITHIN);
        let keeper_limit = self.ttl().max(SILENCE_MIN);
        let agent_limit = if session.is_some() { self.platform.agent_grace() } else { keeper_limit };
        let lasts = |since: &mut Option<VoterTime>, holds: bool, limit: Duration| {
            *since = holds.then(|| since.unwrap_or(now));
            since.is_some_and(|since| now.since(since) >= limit)
        };
        let keeper_is_lost = lasts(&mut self.peer_watch.keeper_missed, is_silent, keeper_limit);
        let agent_is_lost = lasts(&mut self.peer_watch.leader_missed, is_leaderless, agent_limit);
        (keeper_is_lost || agent_is_lost).then_some(peer)
    }

    /// A peer that cannot receive still sends heartbeats, but misses this node's. The probe makes both nodes notice such a
    /// fault together; otherwise the fence delay would not keep their attempts apart.
    fn probe_peer(&mut self, peer: NodeId, now: VoterTime) {
        let watch = &mut self.peer_watch;
        if watch.probed.is_some_and(|at| now.since(at) < PROBE_INTERVAL) {
            return;
        }
        watch.probed = Some(now);
        let (keeper_host, back) = (self.keeper_host.clone(), self.to_self.clone());
        spawn::<P>(async move {
            if let OperationOutcome::Reached(reached) = keeper_host.execute(Op::Reach { nodes: vec![peer] }).await {
                let _ = back.send(AgentEvent::PeerProbed { answered: reached.contains_key(&peer) }).await;
            }
        });
    }

    /// The peer, if this node needs its vote, and is healthy and current. The attempt makes the binding check.
    fn fenceable_peer(&self, now: VoterTime) -> Option<NodeId> {
        let is_exiting = self.leaving || self.takeover.has_stopped_raft();
        if is_exiting || !self.consensus.read(|state| state.fences_automatically(self.me)) {
            return None;
        }
        let keeper = self.present_keeper().filter(|_| now.since(self.last_keeper_message) <= KEEPER_SILENCE_MAX)?;
        // Every commit leaves a node behind for a moment, which must neither delay nor cancel an attempt.
        if matches!(self.consensus.fit(), Err(Unfit::Failed { .. } | Unfit::Stalled(_))) {
            return None;
        }
        let voters = self.consensus.status().voters;
        let peer_in = |state: &State| {
            state.check_current(self.me, keeper.lease.session, std::slice::from_ref(&voters)).ok()?;
            state.voting_peer_of(self.me, &voters)
        };
        self.consensus.read(peer_in).or_else(|| {
            // The peer may have failed before confirming the entries that restored this node's vote.
            let may_be_current = voters.len() == 2 && keeper.lease.session.is_some();
            peer_in(&may_be_current.then(|| self.consensus.apply_whole_log())?.ok()?.state)
        })
    }
}
