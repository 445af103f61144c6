//! The sessions that one node's observations rule out. The replicated state does not have this information.

use std::collections::{BTreeMap, BTreeSet};

use super::Obstacle;
use crate::engine::{SessionId, WallMillis};

/// The sessions that must not receive packages, each with the reason.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct ExcludedNodes {
    known: BTreeMap<SessionId, Obstacle>,
    /// The newest session that was observed. The state may contain newer ones.
    newest: Option<SessionId>,
    /// The time of the observations. Without it, past failures do not affect the order of the candidates.
    now: Option<WallMillis>,
}

impl ExcludedNodes {
    /// Combines one node's observations, which cover the sessions up to `newest`. Later arguments take precedence.
    pub fn new(
        newest: Option<SessionId>,
        arriving: &BTreeSet<SessionId>,
        unleased: &BTreeSet<SessionId>,
        silent: &BTreeSet<SessionId>,
    ) -> Self {
        let mut known = BTreeMap::new();
        known.extend(arriving.iter().map(|session| (*session, Obstacle::Arriving)));
        known.extend(unleased.iter().map(|session| (*session, Obstacle::Unleased)));
        known.extend(silent.iter().map(|session| (*session, Obstacle::Silent)));
        Self { known, newest, now: None }
    }

    /// Adds the time, for a caller that chooses among the candidates.
    pub(crate) fn at(self, now: WallMillis) -> Self {
        Self { now: Some(now), ..self }
    }

    /// The time of the observations, if the caller has added it.
    pub(super) fn now(&self) -> Option<WallMillis> {
        self.now
    }

    /// Bars another session.
    pub fn add(&mut self, session: SessionId, obstacle: Obstacle) {
        self.known.insert(session, obstacle);
    }

    /// Why the session must not receive packages, if it is barred.
    pub fn get(&self, session: SessionId) -> Option<Obstacle> {
        if let Some(obstacle) = self.known.get(&session) {
            return Some(obstacle.clone());
        }
        let is_unobserved = self.newest.is_some_and(|newest| session > newest);
        is_unobserved.then_some(Obstacle::Arriving)
    }
}
