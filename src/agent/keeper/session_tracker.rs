//! Tracks which sessions are ready to start packages. Being in the log is not enough: a node whose keeper is
//! unreachable registers one session after another and never gets a lease. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::engine::base::backoff::Backoff;
use crate::engine::model::state::State;
use crate::engine::{NodeId, SessionId, VoterTime};
use crate::keeper_protocol::LeaseView;

/// Within a quarter of its TTL plus this margin, an unresponsive session has been reported, even on a busy machine.
const DETECTION_MARGIN: Duration = Duration::from_millis(250);
/// Nodes register almost together when quorum returns. Waiting this long for the others preserves the preferred placement.
const REGISTER_TOGETHER: Duration = Duration::from_millis(100);
/// A session that can get a lease gets it within this time.
const ARRIVES_WITHIN: Duration = Duration::from_secs(1);
/// Initial delay before registering again after sessions that never got a lease. It doubles with each such session.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(500), max: Duration::from_secs(10) };

/// Local knowledge about sessions that is not in the log.
#[derive(Debug, Default)]
pub(crate) struct SessionTracker {
    /// Until when each session could be unresponsive without having been reported. Sessions that existed at the first
    /// update start without an entry.
    unconfirmed_until: BTreeMap<SessionId, VoterTime>,
    /// When each new session appeared, until its keeper has responded to a probe.
    unprobed: BTreeMap<SessionId, VoterTime>,
    /// The sessions at the last update.
    seen: Option<BTreeSet<SessionId>>,
    /// The newest session ever seen, even if it has ended.
    newest: Option<SessionId>,
    /// This node's session, while it has no lease.
    own: Option<SessionId>,
    /// When this node's current period without a lease began.
    leaseless_since: Option<VoterTime>,
    /// This node's latest session that had a lease.
    leased: Option<SessionId>,
    /// The number of this node's consecutive sessions that never had a lease, the last of them, and when it ended.
    leaseless_streak: Option<(u32, SessionId, VoterTime)>,
}

impl SessionTracker {
    /// Updates the tracker from the state and the keeper's lease.
    pub(crate) fn update(&mut self, state: &State, me: NodeId, lease: Option<&LeaseView>, now: VoterTime) {
        let live: BTreeSet<SessionId> = state.sessions.keys().copied().collect();
        if self.seen.as_ref() != Some(&live) {
            for (id, _) in state.sessions.iter().filter(|(_, session)| session.node != me) {
                if self.seen.as_ref().is_some_and(|seen| !seen.contains(id)) {
                    self.mark_unconfirmed(state, *id, now);
                    self.unprobed.insert(*id, now);
                }
            }
            self.unconfirmed_until.retain(|id, _| live.contains(id));
            self.unprobed.retain(|id, _| live.contains(id));
            self.newest = self.newest.max(Some(live.last().copied().unwrap_or(SessionId::NONE)));
            self.seen = Some(live);
        }
        let own = state.session_of(me);
        let has_lease = lease.is_some_and(|lease| lease.session == own && lease.is_live() && lease.left.0 > 0);
        self.own = if has_lease { None } else { own };
        self.leaseless_since = if has_lease { None } else { self.leaseless_since.or(Some(now)) };
        let Some(lease) = lease else { return };
        match lease.session {
            Some(session) if lease.left.0 > 0 && !lease.over => {
                (self.leased, self.leaseless_streak) = (Some(session), None)
            }
            Some(session) if lease.over && self.leased != Some(session) => {
                let before = self.leaseless_streak.map_or(0, |(count, _, _)| count);
                if self.leaseless_streak.is_none_or(|(_, last, _)| last != session) {
                    self.leaseless_streak = Some((before + 1, session, now));
                }
            }
            Some(_) | None => {}
        }
    }

    /// Treats the session as unconfirmed until the keeper has had time to report it as unresponsive.
    pub(crate) fn mark_unconfirmed(&mut self, state: &State, session: SessionId, now: VoterTime) {
        self.unprobed.remove(&session);
        if let Some(known) = state.sessions.get(&session) {
            self.unconfirmed_until.insert(session, now + known.ttl.duration() / 4 + DETECTION_MARGIN);
        }
    }

    /// New sessions whose wait a successful probe would shorten.
    pub(crate) fn to_probe(&self, now: VoterTime) -> Vec<SessionId> {
        self.unprobed
            .keys()
            .filter(|id| self.unconfirmed_until.get(id).is_some_and(|until| *until > now))
            .copied()
            .collect()
    }

    /// Records that a new session's keeper has answered a probe, which shortens the wait.
    pub(crate) fn responded(&mut self, session: SessionId) {
        if let (Some(appeared), Some(until)) =
            (self.unprobed.remove(&session), self.unconfirmed_until.get_mut(&session))
        {
            *until = (appeared + REGISTER_TOGETHER).min(*until);
        }
    }

    /// Sessions whose readiness is not known yet. This includes the node's own during its first second without a lease.
    pub(crate) fn arriving(&self, now: VoterTime) -> BTreeSet<SessionId> {
        let new = self.unconfirmed_until.iter().filter(|(_, until)| **until > now).map(|(id, _)| *id);
        let mut arriving: BTreeSet<SessionId> = new.collect();
        if self.without_lease(now) < ARRIVES_WITHIN {
            arriving.extend(self.own);
        }
        arriving
    }

    /// The newest session seen. A caller with a newer state must treat later sessions as arriving.
    pub(crate) fn newest(&self) -> Option<SessionId> {
        self.newest
    }

    /// This node's own session, if it has no lease, and has had none for a while.
    pub(crate) fn unleased(&self, now: VoterTime) -> BTreeSet<SessionId> {
        if self.without_lease(now) < ARRIVES_WITHIN {
            return BTreeSet::new();
        }
        self.own.into_iter().collect()
    }

    /// How long this node has been without a lease: no majority of voters answers its keeper.
    pub(crate) fn without_lease(&self, now: VoterTime) -> Duration {
        self.leaseless_since.map_or_default(|since| now.since(since))
    }

    /// Whether the registration backoff has elapsed. Without it, an unreachable node would flood the log with sessions.
    pub(crate) fn may_register(&self, now: VoterTime) -> bool {
        self.register_at().is_none_or(|at| at <= now)
    }

    fn register_at(&self) -> Option<VoterTime> {
        let (count, _, ended) = self.leaseless_streak?;
        // The first failure is retried immediately.
        let doublings = count.checked_sub(2)?;
        Some(ended + BACKOFF.nth(doublings))
    }

    /// When the next timer expires.
    pub(crate) fn wake(&self, now: VoterTime) -> Option<VoterTime> {
        let own = self.own.and(self.leaseless_since).map(|since| since + ARRIVES_WITHIN);
        self.unconfirmed_until.values().copied().chain(self.register_at()).chain(own).filter(|at| *at > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::node::self_report::tests::{founded, say};
    use crate::engine::model::command::Command;
    use crate::engine::scheduling::placement::{ExcludedNodes, Obstacle};
    use crate::engine::{FOUNDER, Nonce};
    use crate::package::Millis;

    fn at(ms: u64) -> VoterTime {
        VoterTime::from_millis(1_000_000 + ms)
    }

    /// Registers a new session for the node.
    fn register(state: &mut State, node: NodeId) -> SessionId {
        let supersedes = state.session_of(node);
        say(state, Command::Register { node, nonce: Nonce(1), ttl: Millis(1500), supersedes });
        state.session_of(node).unwrap()
    }

    fn lease(session: SessionId, left: u64, over: bool) -> LeaseView {
        LeaseView { session: Some(session), left: Millis(left), over, ..LeaseView::default() }
    }

    #[test]
    fn new_remote_session_is_ready_after_the_detection_delay() {
        let mut state = founded();
        let mut session_tracker = SessionTracker::default();
        let other = NodeId(9);
        let first = register(&mut state, FOUNDER);
        session_tracker.update(&state, other, None, at(0));
        assert_eq!(session_tracker.arriving(at(0)), [].into(), "those that were there first are known");
        session_tracker.mark_unconfirmed(&state, first, at(0));
        assert_eq!(session_tracker.arriving(at(0)), [first].into(), "who was silent may still be");
        assert_eq!(session_tracker.arriving(at(1000)), [].into());
        let second = register(&mut state, FOUNDER);
        assert_ne!(first, second);
        let none = BTreeSet::new();
        let newest = session_tracker.newest();
        let barred = ExcludedNodes::new(newest, &none, &none, &none);
        assert_eq!((barred.get(first), barred.get(second)), (None, Some(Obstacle::Arriving)), "not looked at yet");
        session_tracker.update(&state, other, None, at(100));
        assert_eq!(session_tracker.newest(), Some(second));
        assert_eq!(session_tracker.arriving(at(724)), [second].into());
        assert_eq!(session_tracker.wake(at(100)), Some(at(725)));
        assert_eq!(session_tracker.arriving(at(725)), [].into());
    }

    #[test]
    fn a_new_session_counts_earlier_if_its_keeper_responds() {
        let mut state = founded();
        let mut session_tracker = SessionTracker::default();
        let other = NodeId(9);
        session_tracker.update(&state, other, None, at(0));
        let session = register(&mut state, FOUNDER);
        session_tracker.update(&state, other, None, at(0));
        assert_eq!((session_tracker.to_probe(at(0)), session_tracker.to_probe(at(625))), (vec![session], vec![]));
        session_tracker.responded(session);
        assert_eq!(
            (session_tracker.arriving(at(99)), session_tracker.arriving(at(100))),
            ([session].into(), [].into())
        );
        session_tracker.mark_unconfirmed(&state, session, at(200));
        session_tracker.responded(session);
        assert_eq!(
            session_tracker.arriving(at(500)),
            [session].into(),
            "a response does not clear a session that was silent"
        );
    }

    #[test]
    fn this_nodes_own_session_counts_while_it_has_a_lease() {
        let mut state = founded();
        let mut session_tracker = SessionTracker::default();
        let own = register(&mut state, FOUNDER);
        for (view, unleased) in
            [(lease(own, 0, false), true), (lease(own, 900, false), false), (lease(own, 0, true), true)]
        {
            session_tracker.update(&state, FOUNDER, Some(&view), at(0));
            assert_eq!(session_tracker.arriving(at(999)).contains(&own), unleased, "{view:?}");
            assert_eq!(session_tracker.unleased(at(1000)).contains(&own), unleased, "{view:?}");
        }
    }

    #[test]
    fn registration_backs_off_until_a_session_gets_a_lease() {
        let mut state = founded();
        let mut session_tracker = SessionTracker::default();
        let mut now = 0;
        let mut pauses = Vec::new();
        for _ in 0..8 {
            let own = register(&mut state, FOUNDER);
            session_tracker.update(&state, FOUNDER, Some(&lease(own, 0, false)), at(now));
            session_tracker.update(&state, FOUNDER, Some(&lease(own, 0, true)), at(now));
            let ended = now;
            while !session_tracker.may_register(at(now)) {
                now += 500;
            }
            pauses.push(now - ended);
        }
        assert_eq!(pauses, [0, 500, 1000, 2000, 4000, 8000, 10_000, 10_000]);
        let own = register(&mut state, FOUNDER);
        session_tracker.update(&state, FOUNDER, Some(&lease(own, 900, false)), at(now));
        session_tracker.update(&state, FOUNDER, Some(&lease(own, 0, true)), at(now));
        assert!(session_tracker.may_register(at(now)));
    }
}
