//! This keeper's role as a voter. Wraps the engine's promiser, which is created once the node id is known.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::engine::lease::{Knowledge, Message, Notice, Promiser, Rules};
use crate::engine::{NodeId, Nonce, SessionId, VoterTime};

/// Maximum jitter of a request for a new incarnation (rule 11). The jitter is derived from the keeper's nonce.
const JITTER_MAX_MS: u64 = 500;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Voter {
    nonce: Nonce,
    /// The keeper's start time. Uptime (rule 10) counts from here, not from the configuration.
    up_since: VoterTime,
    promiser: Option<Promiser>,
    /// All rules, except in tests.
    #[serde(skip)]
    rules: Rules,
    /// When each unresponsive session last renewed. Kept for agents that attach later.
    #[serde(rename = "silent")]
    unresponsive: BTreeMap<SessionId, VoterTime>,
}

impl Voter {
    pub fn new(nonce: Nonce, now: VoterTime, rules: Rules) -> Self {
        Self { nonce, up_since: now, promiser: None, rules, unresponsive: BTreeMap::new() }
    }

    /// Starts voting as `node`. Later calls have no effect.
    pub fn begin(&mut self, node: NodeId) {
        self.promiser.get_or_insert_with(|| Promiser::new(node, self.nonce, self.up_since).under(self.rules));
    }

    /// Whether this voter may ack renewals and agree to expiries (rule 9).
    pub fn is_ready(&self, knowledge: &Knowledge) -> bool {
        self.promiser.as_ref().is_some_and(|promiser| promiser.ready(knowledge))
    }

    /// Whether this voter would ack a renewal of the session.
    pub(super) fn would_renew(&self, session: SessionId, knowledge: &Knowledge) -> bool {
        let is_open = self.promiser.as_ref().is_some_and(|promiser| !promiser.has_agreed(session));
        is_open && self.is_ready(knowledge) && knowledge.sessions.contains_key(&session)
    }

    pub fn receive(&mut self, from: NodeId, message: &Message, knowledge: &Knowledge, now: VoterTime) -> Vec<Notice> {
        let Some(promiser) = &mut self.promiser else { return Vec::new() };
        let notices = promiser.receive(now, from, message, knowledge);
        self.remember(&notices, knowledge, now);
        notices
    }

    /// The notices that result from elapsed time or new log entries.
    pub fn due(&mut self, knowledge: &Knowledge, now: VoterTime) -> Vec<Notice> {
        let Some(promiser) = &mut self.promiser else { return Vec::new() };
        let notices = promiser.poll(now, knowledge);
        self.remember(&notices, knowledge, now);
        notices
    }

    fn remember(&mut self, notices: &[Notice], knowledge: &Knowledge, now: VoterTime) {
        for notice in notices {
            match notice {
                Notice::Silent { session, since } => drop(self.unresponsive.insert(*session, now.back(*since))),
                Notice::Heard { session } => drop(self.unresponsive.remove(session)),
                Notice::Send { .. } => {}
            }
        }
        self.unresponsive.retain(|session, _| !knowledge.has_ended(*session));
    }

    /// The unresponsive sessions and the time since each last renewed. The original notices may have gone to an earlier
    /// agent.
    pub(crate) fn unresponsive_sessions(&self, now: VoterTime) -> Vec<(SessionId, Duration)> {
        self.unresponsive.iter().map(|(session, since)| (*session, now.since(*since))).collect()
    }

    /// Whether this voter needs a new incarnation (rule 11).
    pub fn wants_voter_up(&mut self, now: VoterTime) -> bool {
        let jitter = Duration::from_millis(self.nonce.0 % JITTER_MAX_MS);
        self.promiser.as_mut().is_some_and(|promiser| promiser.wants_voter_up(now, jitter))
    }

    /// When [`Self::due`] must next be called.
    pub fn wake(&self) -> Option<VoterTime> {
        self.promiser.as_ref().and_then(Promiser::next_wake)
    }
}
