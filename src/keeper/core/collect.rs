//! Collects the voters' agreements to expire a session. Requests repeat until the session ends or the agent abandons
//! the attempt.
//!
//! Voters that have agreed are still queried, because a new incarnation invalidates their agreement (rule 12). A voter
//! starts a new incarnation if it keeps receiving renewals from a fenced session (rule 11).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::limits::{ASK_REPEAT_MIN, ASKED_MAX, COLLECTIONS_MAX};
use crate::engine::lease::{Knowledge, Message};
use crate::engine::{Incarnation, NodeId, SessionId, VoterTime};
use crate::keeper_protocol::FromKeeper;
use crate::package::Millis;

/// The expiries in progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Collections(BTreeMap<SessionId, Collection>);

#[derive(Clone, Debug)]
struct Collection {
    ttl: Millis,
    voters: BTreeSet<NodeId>,
    agreed: BTreeMap<NodeId, Incarnation>,
    since: VoterTime,
    next_request_at: VoterTime,
}

impl Collections {
    /// Starts querying `voters`. A repeated call for a session clears its agreements, so that they are reported to the
    /// agent again.
    ///
    /// # Errors
    /// A limit would be exceeded.
    pub fn begin(
        &mut self,
        session: SessionId,
        ttl: Millis,
        voters: Vec<NodeId>,
        now: VoterTime,
    ) -> Result<(), String> {
        if voters.len() > ASKED_MAX {
            return Err(format!(
                "cannot confirm that lease {session} has expired: the cluster has {} voters, but at most {ASKED_MAX} \
                 can be queried",
                voters.len()
            ));
        }
        if !self.0.contains_key(&session) && self.0.len() >= COLLECTIONS_MAX {
            return Err(format!(
                "cannot confirm that lease {session} has expired: {COLLECTIONS_MAX} other leases are being checked"
            ));
        }
        let since = self.0.get(&session).map_or(now, |old| old.since);
        let voters = voters.into_iter().collect();
        self.0.insert(session, Collection { ttl, voters, agreed: BTreeMap::new(), since, next_request_at: now });
        Ok(())
    }

    pub(crate) fn abandon(&mut self, session: SessionId) {
        self.0.remove(&session);
    }

    /// Drops the collections of sessions that have ended.
    pub fn learn(&mut self, knowledge: &Knowledge) {
        self.0.retain(|session, _| !knowledge.has_ended(*session));
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    /// Records an agreement. Returns the message for the agent, unless the agreement is a duplicate or was not
    /// requested.
    pub fn agreed(
        &mut self,
        session: SessionId,
        voter: NodeId,
        incarnation: Incarnation,
        now: VoterTime,
    ) -> Option<FromKeeper> {
        let collection = self.0.get_mut(&session)?;
        if !collection.voters.contains(&voter) || collection.agreed.insert(voter, incarnation) == Some(incarnation) {
            return None;
        }
        let after = Millis::from(now.since(collection.since));
        Some(FromKeeper::Agreed { session, voter, incarnation, after })
    }

    /// The requests to send now.
    pub fn due(&mut self, now: VoterTime) -> Vec<(NodeId, Message)> {
        let mut questions = Vec::new();
        for (session, collection) in self.0.iter_mut().filter(|(_, c)| c.next_request_at <= now) {
            collection.next_request_at = now + collection.repeat();
            let ask = Message::Ask { session: *session, ttl: collection.ttl };
            questions.extend(collection.voters.iter().map(|voter| (*voter, ask.clone())));
        }
        questions
    }

    /// When the next request is due.
    pub fn wake(&self) -> Option<VoterTime> {
        self.0.values().map(|c| c.next_request_at).min()
    }
}

impl Collection {
    fn repeat(&self) -> Duration {
        (self.ttl.duration() / 20).max(ASK_REPEAT_MIN)
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const S: SessionId = SessionId(7);
    const TTL: Millis = Millis(1000);

    fn at(ms: u64) -> VoterTime {
        VoterTime::from_millis(ms)
    }

    fn asked(collections: &mut Collections, ms: u64) -> Vec<u64> {
        collections.due(at(ms)).into_iter().map(|(to, _)| to.0).collect()
    }

    #[test]
    fn voters_are_asked_every_twentieth_of_the_ttl_whether_they_have_agreed_or_not() {
        let mut c = Collections::default();
        c.begin(S, TTL, vec![NodeId(1), NodeId(2)], at(0)).unwrap();
        assert_eq!(asked(&mut c, 0), [1, 2]);
        assert_eq!(asked(&mut c, 49), [0; 0]);
        assert_eq!(asked(&mut c, 50), [1, 2]);
        let report = c.agreed(S, NodeId(1), Incarnation(3), at(60));
        assert_matches!(report, Some(FromKeeper::Agreed { after: Millis(60), .. }));
        assert_eq!(asked(&mut c, 100), [1, 2], "it may begin a new incarnation, in which it has not agreed");
        assert!(c.agreed(S, NodeId(1), Incarnation(3), at(110)).is_none(), "a duplicate is no news");
        assert!(c.agreed(S, NodeId(1), Incarnation(4), at(110)).is_some(), "a newer incarnation is");
        assert!(c.agreed(S, NodeId(2), Incarnation(1), at(120)).is_some());
        assert_eq!(c.wake(), Some(at(150)));
    }

    #[test]
    fn requests_stop_after_abandon_or_expiry() {
        let mut c = Collections::default();
        c.begin(S, TTL, vec![NodeId(1)], at(0)).unwrap();
        c.abandon(S);
        assert_eq!(c.wake(), None);
        c.begin(S, TTL, vec![NodeId(1)], at(0)).unwrap();
        c.learn(&Knowledge { index: crate::engine::LogIndex(9), ..Knowledge::default() });
        assert_eq!(c.wake(), None);
    }

    #[test]
    fn unrequested_agreements_are_ignored() {
        let mut c = Collections::default();
        c.begin(S, TTL, vec![NodeId(1)], at(0)).unwrap();
        assert!(c.agreed(S, NodeId(9), Incarnation(1), at(1)).is_none());
        assert!(c.agreed(SessionId(8), NodeId(1), Incarnation(1), at(1)).is_none());
    }

    #[test]
    fn a_repeated_collection_keeps_its_start_time_and_queries_all_voters() {
        let mut c = Collections::default();
        c.begin(S, TTL, vec![NodeId(1)], at(0)).unwrap();
        c.agreed(S, NodeId(1), Incarnation(1), at(10)).unwrap();
        c.begin(S, TTL, vec![NodeId(1)], at(20)).unwrap();
        assert_eq!(asked(&mut c, 20), [1]);
        let report = c.agreed(S, NodeId(1), Incarnation(1), at(30));
        assert_matches!(report, Some(FromKeeper::Agreed { after: Millis(30), .. }));
    }
}
