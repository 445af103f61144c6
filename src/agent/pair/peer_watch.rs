//! Decides when to fence the peer of a pair. Only availability depends on these decisions.

use std::time::Duration;

use super::auto_fence::{Attempt, Outcome, measure};
use super::{Pair, PairEvent};
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::context::{MAJORITY_WITHIN, Pass};
use crate::agent::event_loop::Event;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::engine::membership::fence;
use crate::engine::membership::fence::turns::MEASURE_AHEAD;
use crate::engine::membership::two_node::SILENCE_MIN;
use crate::engine::{NodeId, State, VoterTime};
use crate::keeper_protocol::{Op, OperationOutcome};
use crate::raft::Unfit;

/// How often the power of a peer that is not worth fencing is checked.
const USELESS_RETRY: Duration = Duration::from_secs(3);
const PROBE_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub(super) struct PeerWatch {
    /// When this loop first missed the peer's keeper, and a leader. The times of their last messages would make a node
    /// that resumes from a pause fence a healthy peer.
    keeper_missed: Option<VoterTime>,
    leader_missed: Option<VoterTime>,
    probed: Option<VoterTime>,
    /// The peer's keeper did not answer the last probe.
    ignores_probes: bool,
    /// The peer's agent has last answered that its disk is stalled and its packages are healthy. That explains the lack of a leader.
    pub(super) spares_peer: bool,
    /// Since when the peer has been due for fencing.
    overdue: Option<VoterTime>,
    /// Whether the device was queried in this outage before an attempt was due, and how long it took to answer.
    is_measured: bool,
    usual_call: Option<Duration>,
    /// The peer is missed, and clients may be unable to reach this node.
    pub(super) has_network_fault: bool,
    is_fencing: bool,
    failures: u32,
    retry_at: Option<VoterTime>,
    /// The result of the last attempt.
    outcome: Option<Outcome>,
}

impl PeerWatch {
    pub(super) fn overdue(&self) -> Option<VoterTime> {
        self.overdue
    }

    pub(super) fn keeper_probed(&mut self, answered: bool) {
        self.ignores_probes = !answered;
    }

    pub(super) fn device_measured(&mut self, took: Option<Duration>) {
        self.usual_call = took;
    }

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

impl<P: Platform> Pair<P> {
    /// Begins an automatic takeover if one is due.
    pub(crate) fn fence_if_due(
        &mut self,
        pass: &Pass,
        keeper: &KeeperConnection<P>,
        has_unanswered_pings: impl FnOnce() -> bool,
    ) {
        let missed = self.missed_peer(pass, keeper);
        let watch = &mut self.peer_watch;
        let has_dead_interface = keeper.lease().is_some_and(|lease| !lease.dead_interfaces.is_empty());
        watch.has_network_fault =
            missed.is_some() && (has_dead_interface || self.gateways.is_any_lost() || has_unanswered_pings());
        let imminent = missed.filter(|(_, due)| *due <= pass.now + MEASURE_AHEAD);
        if let Some((peer, _)) = imminent
            && !watch.is_measured
        {
            watch.usual_call = None;
            self.cx.spawn("fence device probe", |cx| async move {
                cx.send(Event::Pair(PairEvent::DeviceMeasured(measure(&cx.fencer, peer).await)));
            });
        }
        watch.is_measured = imminent.is_some();
        let Some((peer, _)) = missed.filter(|(_, due)| *due <= pass.now) else {
            watch.overdue = None;
            watch.failures = 0;
            watch.retry_at = None;
            watch.outcome = None;
            return;
        };
        let overdue = *watch.overdue.get_or_insert(pass.now);
        if watch.is_fencing || watch.retry_at.is_some_and(|at| pass.now < at) {
            return;
        }
        watch.is_fencing = true;
        // The task is cancelled unless the view shows this outage.
        self.takeover.view.set_peer_overdue(overdue);
        let delay = self.cx.read(|state| state.fence_delay_of(self.cx.me, peer));
        let was_unreachable = matches!(watch.outcome, Some(Outcome::Unreachable(_)));
        let attempt = Attempt { peer, delay, overdue, was_unreachable, usual_call: watch.usual_call };
        let takeover = self.takeover.clone();
        self.cx.spawn("automatic takeover", |cx| async move {
            cx.send(Event::Pair(PairEvent::TakeoverEnded(attempt.run(&takeover).await)));
        });
    }

    /// The peer and the time at which it is due for fencing, if its keeper or its agent is unresponsive and this node may fence it.
    fn missed_peer(&mut self, pass: &Pass, keeper: &KeeperConnection<P>) -> Option<(NodeId, VoterTime)> {
        let now = pass.now;
        let Some(peer) = self.fenceable_peer(pass, keeper) else {
            self.peer_watch.keeper_missed = None;
            self.peer_watch.leader_missed = None;
            self.peer_watch.spares_peer = false;
            return None;
        };
        let session = self.cx.read(|state| state.session_of(peer));
        let is_leaderless = !pass.raft.has_leader_contact(MAJORITY_WITHIN);
        self.probe_peer(peer, is_leaderless, now);
        let is_silent = session.is_some_and(|session| {
            keeper.unresponsive_sessions().contains_key(&session) || self.peer_watch.ignores_probes
        });
        self.peer_watch.spares_peer &= is_leaderless && !is_silent;
        // The wait starts anew after a stall, so that Raft has time to recover.
        let is_agent_missed = is_leaderless && !self.peer_watch.spares_peer;
        let keeper_limit = self.cx.ttl().max(SILENCE_MIN);
        let agent_limit = if session.is_some() { self.cx.platform.agent_grace() } else { keeper_limit };
        self.watch_gateways(is_silent || is_leaderless, now);
        let due = |since: &mut Option<VoterTime>, holds: bool, limit: Duration| {
            *since = holds.then(|| since.unwrap_or(now));
            since.map(|since| since + limit)
        };
        let keeper_due = due(&mut self.peer_watch.keeper_missed, is_silent, keeper_limit);
        let agent_due = due(&mut self.peer_watch.leader_missed, is_agent_missed, agent_limit);
        Some((peer, keeper_due.into_iter().chain(agent_due).min()?))
    }

    /// A peer that cannot receive still sends heartbeats, but misses this node's. The probe makes both nodes notice such a
    /// fault together; otherwise the fence delay would not keep their attempts apart.
    fn probe_peer(&mut self, peer: NodeId, is_leaderless: bool, now: VoterTime) {
        if self.peer_watch.probed.is_some_and(|at| now.since(at) < PROBE_INTERVAL) {
            return;
        }
        self.peer_watch.probed = Some(now);
        self.cx.spawn("peer probe", |cx| async move {
            if let OperationOutcome::Reached(reached) = cx.keeper_host.execute(Op::Reach { nodes: vec![peer] }).await {
                cx.send(Event::Pair(PairEvent::KeeperProbed { answered: reached.contains_key(&peer) }));
            }
        });
        if is_leaderless {
            self.cx.spawn("peer agent probe", |cx| async move {
                let answer = cx.fencer.call_agent(peer, &AgentRequest::OutlastsStall, PROBE_INTERVAL).await;
                let outlasts_stall = matches!(answer, Ok(AgentResponse::OutlastsStall(true)));
                cx.send(Event::Pair(PairEvent::AgentProbed { outlasts_stall }));
            });
        }
    }

    /// The peer, if this node needs its vote, and is healthy and current. The attempt makes the binding check.
    fn fenceable_peer(&self, pass: &Pass, keeper: &KeeperConnection<P>) -> Option<NodeId> {
        let cx = &self.cx;
        let is_exiting = keeper.is_leaving() || self.takeover.has_stopped_raft();
        if is_exiting || keeper.is_unresponsive(pass.now) || !cx.read(|state| state.fences_automatically(cx.me)) {
            return None;
        }
        let session = keeper.present()?.lease.session;
        // Every commit leaves a node behind for a moment, which must neither delay nor cancel an attempt.
        if matches!(cx.consensus.fit(), Err(Unfit::Failed { .. } | Unfit::Stalled(_))) {
            return None;
        }
        let voters = &pass.raft.voters;
        let peer_in = |state: &State| {
            state.check_current(cx.me, session, std::slice::from_ref(voters)).ok()?;
            state.voting_peer_of(cx.me, voters)
        };
        cx.read(peer_in).or_else(|| {
            // The peer may have failed before confirming the entries that restored this node's vote.
            let may_be_current = voters.len() == 2 && session.is_some();
            peer_in(&may_be_current.then(|| cx.consensus.apply_whole_log())?.ok()?.state)
        })
    }
}
