//! The prefix of the log that a keeper knows (rule 7): lease sets, live sessions, its own incarnation.
//!
//! It only grows: whatever a restarted agent replays at or below the known index is ignored.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::engine::{Incarnation, LogIndex, NodeId, Nonce, SessionId, SetId, State};
use crate::package::Millis;

/// An effect of a log entry that keepers must know.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Fact {
    /// A session was registered, or its ttl changed.
    Registered {
        session: SessionId,
        node: NodeId,
        /// Identifies the keeper process.
        nonce: Nonce,
        ttl: Millis,
    },
    /// A session ended.
    Expired { session: SessionId },
    /// A lease set was added.
    SetAdded { set: SetId, members: BTreeSet<NodeId> },
    /// A lease set was retired.
    SetRetired { set: SetId },
    /// A voter has a new incarnation.
    VoterUp {
        voter: NodeId,
        /// Identifies the keeper process.
        nonce: Nonce,
        incarnation: Incarnation,
    },
}

/// An update from the agent that extends its keeper's log prefix.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Learn {
    /// The whole prefix, sent after the agent attaches or installs a snapshot.
    Whole(Knowledge),
    /// One entry's facts.
    Step {
        index: LogIndex,
        /// May be empty.
        facts: Vec<Fact>,
    },
}

/// The lease state that results from a prefix of the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Knowledge {
    /// The last index of the prefix.
    pub index: LogIndex,
    /// Unretired lease sets.
    pub sets: BTreeMap<SetId, BTreeSet<NodeId>>,
    /// Live sessions and their lease times.
    pub sessions: BTreeMap<SessionId, KnownSession>,
    /// Each voter's current keeper nonce and incarnation.
    pub voters: BTreeMap<NodeId, (Nonce, Incarnation)>,
}

/// A live session as a keeper knows it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KnownSession {
    pub node: NodeId,
    /// Identifies the keeper process.
    pub nonce: Nonce,
    /// The longest ttl that the holder may request.
    pub ttl: Millis,
    /// The index that set `ttl` (rule 4a); zero from older agents, which do not send it.
    #[serde(default)]
    pub timed: LogIndex,
}

impl Knowledge {
    /// Extracts the knowledge from the replicated state.
    pub fn of(state: &State) -> Self {
        let sessions = state.sessions.iter();
        Self {
            index: state.applied,
            sets: state.lease_sets.clone(),
            sessions: sessions
                .map(|(id, s)| {
                    let timed = state.timed(*id);
                    (*id, KnownSession { node: s.node, nonce: s.nonce, ttl: s.ttl, timed })
                })
                .collect(),
            voters: state.voter_lives.iter().map(|(id, l)| (*id, (l.nonce, l.incarnation))).collect(),
        }
    }

    /// Applies an update, and returns whether it was accepted. Stale updates are ignored. So is an entry that would
    /// leave a gap, because the knowledge must remain a prefix of the log (rule 7); a [`Learn::Whole`] follows in that
    /// case.
    pub fn learn(&mut self, step: Learn) -> bool {
        match step {
            Learn::Whole(whole) if whole.index > self.index => {
                *self = whole;
                true
            }
            Learn::Step { index, facts } if index.0 == self.index.0 + 1 => {
                self.index = index;
                for fact in facts {
                    self.apply_fact(fact);
                }
                true
            }
            Learn::Whole(_) | Learn::Step { .. } => false,
        }
    }

    fn apply_fact(&mut self, fact: Fact) {
        match fact {
            Fact::Registered { session, node, nonce, ttl } => {
                self.sessions.insert(session, KnownSession { node, nonce, ttl, timed: self.index });
            }
            Fact::Expired { session } => {
                self.sessions.remove(&session);
            }
            Fact::SetAdded { set, members } => {
                self.sets.insert(set, members);
            }
            Fact::SetRetired { set } => {
                self.sets.remove(&set);
            }
            Fact::VoterUp { voter, nonce, incarnation } => {
                self.voters.insert(voter, (nonce, incarnation));
            }
        }
    }

    /// The newest lease set.
    pub fn newest_set(&self) -> Option<(SetId, &BTreeSet<NodeId>)> {
        self.sets.last_key_value().map(|(id, members)| (*id, members))
    }

    /// Whether the session has ended within the known prefix. A session newer than the prefix has not (rule 6).
    pub fn has_ended(&self, session: SessionId) -> bool {
        session.0 <= self.index.0 && !self.sessions.contains_key(&session)
    }

    /// The voter's current incarnation, if it belongs to the keeper process with this nonce (rule 9).
    pub(crate) fn incarnation_of(&self, voter: NodeId, nonce: Nonce) -> Option<Incarnation> {
        self.voters.get(&voter).filter(|(known, _)| *known == nonce).map(|(_, incarnation)| *incarnation)
    }
}

#[cfg(test)]
impl Knowledge {
    /// Learns `fact` at `index`, filling the gap with empty entries.
    pub(crate) fn learn_at(&mut self, index: LogIndex, fact: Fact) {
        for silent in self.index.0 + 1..index.0 {
            assert!(self.learn(Learn::Step { index: LogIndex(silent), facts: Vec::new() }));
        }
        assert!(self.learn(Learn::Step { index, facts: vec![fact] }), "entry {index} is no news");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// A keeper that starts while its agent applies entries can receive one of them before the whole prefix.
    #[test]
    fn an_entry_after_a_gap_is_ignored_and_a_whole_prefix_is_accepted() {
        let mut known = Knowledge::default();
        let members: BTreeSet<NodeId> = [NodeId(1)].into();
        let added = |set| Fact::SetAdded { set: SetId(set), members: [NodeId(1)].into() };
        assert!(
            !known.learn(Learn::Step { index: LogIndex(9), facts: vec![added(9)] }),
            "what lies before is not known"
        );
        let sets = BTreeMap::from([(SetId(4), members)]);
        let whole = Knowledge { index: LogIndex(8), sets, ..Knowledge::default() };
        assert!(known.learn(Learn::Whole(whole.clone())));
        assert!(!known.learn(Learn::Step { index: LogIndex(8), facts: vec![added(8)] }), "known already");
        assert_eq!(known, whole);
        assert!(known.learn(Learn::Step { index: LogIndex(9), facts: vec![added(9)] }));
        assert_eq!(known.newest_set().map(|(set, _)| set), Some(SetId(9)));
    }
}
