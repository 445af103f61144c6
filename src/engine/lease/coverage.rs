//! The replicated half of `maintenance on --all --keep-running`: which sessions must not expire (rules 24, 26 and 27).
//!
//! The owner of a covered session may extend its lease without the voters (`extension`).

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::engine::{LogIndex, SessionId};

/// What an agent tells its keeper about the mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Order {
    pub session: SessionId,
    /// The last log entry that the agent had applied.
    pub index: LogIndex,
    /// Whether the keeper may extend its lease.
    pub extend: bool,
}

/// What an owner reports about the mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct Report {
    /// The owner's session.
    pub session: SessionId,
    /// The last log entry that the report takes into account.
    pub index: LogIndex,
    pub stage: Stage,
}

/// An owner's progress through the mode.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Stage {
    /// Its keeper supports the mode, so the session can be covered.
    Ready,
    /// Its keeper is extending the lease.
    Extending,
    /// Its lease depends only on the voters' promises.
    Ended,
}

/// The mode and the sessions that it covers.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
pub struct Coverage {
    on: bool,
    /// The entry that last turned the mode on or off.
    switched: LogIndex,
    /// For each covered session, whether it has reported [`Stage::Extending`] since `switched`.
    sessions: BTreeMap<SessionId, bool>,
}

impl Coverage {
    /// Whether the mode has never been turned on.
    pub(crate) fn is_unused(&self) -> bool {
        *self == Self::default()
    }

    /// Whether the mode is on. Sessions can remain covered after it is turned off.
    pub fn is_on(&self) -> bool {
        self.on
    }

    /// The entry that last turned the mode on or off.
    pub fn switched(&self) -> LogIndex {
        self.switched
    }

    /// Whether the session's keeper may be extending its lease.
    pub fn covers(&self, session: SessionId) -> bool {
        self.sessions.contains_key(&session)
    }

    /// Whether the session's keeper has reported that it is extending its lease.
    pub(crate) fn is_extending(&self, session: SessionId) -> bool {
        self.sessions.get(&session) == Some(&true)
    }

    /// Turns the mode on or off at `index`, which invalidates all earlier reports.
    pub fn switch(&mut self, on: bool, index: LogIndex) {
        (self.on, self.switched) = (on, index);
        self.sessions.values_mut().for_each(|is_extending| *is_extending = false);
    }

    /// Whether [`Self::record`] would change anything.
    pub fn accepts(&self, report: Report) -> bool {
        let Report { session, index, stage } = report;
        index >= self.switched
            && match stage {
                Stage::Ready => self.on && !self.covers(session),
                Stage::Extending => self.on && self.covers(session) && !self.is_extending(session),
                Stage::Ended => !self.on && self.covers(session),
            }
    }

    /// Records a report unless it is outdated or redundant. Returns whether it was recorded.
    pub fn record(&mut self, report: Report) -> bool {
        if !self.accepts(report) {
            return false;
        }
        match report.stage {
            Stage::Ready => self.sessions.insert(report.session, false),
            Stage::Extending => self.sessions.insert(report.session, true),
            Stage::Ended => self.sessions.remove(&report.session),
        };
        true
    }

    /// Stops covering a session under which nothing can be running (rule 27). Returns whether it was covered.
    pub fn remove(&mut self, session: SessionId) -> bool {
        self.sessions.remove(&session).is_some()
    }

    /// The order for a session's keeper, from an agent that has applied the log up to `index`.
    pub fn order(&self, session: SessionId, index: LogIndex) -> Order {
        Order { session, index, extend: self.on && self.covers(session) }
    }
}
