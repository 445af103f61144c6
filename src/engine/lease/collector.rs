//! Collects the voters' agreements to expire a session. Any node may do this (rule 12); in practice the leader does.
//!
//! The node's keeper sends the `Ask` messages. Only `apply` decides whether the agreements suffice;
//! [`Collector::ready`] uses the same functions to predict that decision.

use std::collections::BTreeMap;

use super::{Rules, majority};
use crate::engine::reporting::event::Timeline;
use crate::engine::{Incarnation, NodeId, SessionId, State, VoterTime};
use crate::package::Millis;

/// Agreements to one session's expiry.
#[derive(Clone, Debug)]
pub struct Collector {
    session: SessionId,
    noticed: Millis,
    started_at: VoterTime,
    latest: VoterTime,
    agreed: BTreeMap<NodeId, Incarnation>,
    rules: Rules,
}

impl Collector {
    /// Starts collecting at `now`. The session's last renewal was received at `last_heard`.
    pub fn new(session: SessionId, last_heard: VoterTime, now: VoterTime) -> Self {
        let noticed = Millis::from(now.since(last_heard));
        Self { session, noticed, started_at: now, latest: now, agreed: BTreeMap::new(), rules: Rules::ALL }
    }

    /// Replaces the enforced rules, for tests.
    pub fn under(self, rules: Rules) -> Self {
        Self { rules, ..self }
    }

    pub fn session(&self) -> SessionId {
        self.session
    }

    /// Records an agreement. Only a voter's newest incarnation is kept, because an older one can never become current
    /// again.
    pub fn agreed(&mut self, voter: NodeId, incarnation: Incarnation, now: VoterTime) {
        let newer = self.agreed.get(&voter).is_none_or(|known| incarnation > *known);
        if newer {
            self.agreed.insert(voter, incarnation);
            self.latest = self.latest.max(now);
        }
    }

    /// The agreements to propose, once those of current incarnations form a majority of every unretired lease set.
    pub fn ready(&self, state: &State) -> Option<Vec<(NodeId, Incarnation)>> {
        let agreed: Vec<(NodeId, Incarnation)> =
            self.agreed.iter().map(|(voter, incarnation)| (*voter, *incarnation)).collect();
        let current = majority::current(state, &agreed, &self.rules);
        majority::of_every_set(state, &current, &self.rules).ok()?;
        Some(agreed.into_iter().filter(|(voter, _)| current.contains(voter)).collect())
    }

    /// The failover timings up to the last agreement.
    pub fn timeline(&self) -> Timeline {
        Timeline { noticed: self.noticed, agreed: Millis::from(self.latest.since(self.started_at)) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::model::state::VoterLife;
    use crate::engine::{Nonce, SetId};
    use std::collections::BTreeSet;

    fn state(lives: &[(u64, u64)], sets: &[&[u64]]) -> State {
        let life = |at: u64| VoterLife { nonce: Nonce(at), incarnation: Incarnation(at) };
        let set = |of: &[u64]| of.iter().map(|id| NodeId(*id)).collect::<BTreeSet<_>>();
        State {
            voter_lives: lives.iter().map(|(voter, at)| (NodeId(*voter), life(*at))).collect(),
            lease_sets: sets.iter().enumerate().map(|(at, of)| (SetId(at as u64), set(of))).collect(),
            ..State::default()
        }
    }

    fn collector(agreed: &[(u64, u64)]) -> Collector {
        let mut collector = Collector::new(SessionId(9), VoterTime::from_millis(100), VoterTime::from_millis(475));
        for (at, (voter, life)) in agreed.iter().enumerate() {
            collector.agreed(NodeId(*voter), Incarnation(*life), VoterTime::from_millis(500 + at as u64));
        }
        collector
    }

    #[test]
    fn a_majority_of_every_unretired_set_in_current_incarnations_is_ready() {
        let lives = [(1, 11), (2, 12), (3, 13), (4, 14)];
        let two = state(&lives, &[&[1, 2, 3], &[2, 3, 4]]);
        assert_eq!(collector(&[(1, 11), (2, 12)]).ready(&two), None, "no majority of the newer set");
        assert_eq!(collector(&[(1, 11), (2, 9), (3, 13)]).ready(&two), None, "an older incarnation");
        let all = collector(&[(1, 11), (2, 9), (3, 13), (2, 12)]).ready(&two).unwrap();
        assert_eq!(all, [(1, 11), (2, 12), (3, 13)].map(|(v, l)| (NodeId(v), Incarnation(l))));
    }

    #[test]
    fn an_older_incarnation_does_not_replace_a_newer_one() {
        let one = state(&[(1, 11)], &[&[1]]);
        assert!(collector(&[(1, 11), (1, 5)]).ready(&one).is_some());
    }

    #[test]
    fn the_timeline_reports_detection_and_agreement_times() {
        let timeline = collector(&[(1, 11), (2, 12), (2, 12)]).timeline();
        assert_eq!(timeline, Timeline { noticed: Millis(375), agreed: Millis(26) });
    }
}
