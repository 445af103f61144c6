//! Follows the expiry of sessions, which dates the outages of a lost node's packages.

use std::collections::BTreeSet;

use super::SESSION_ENDS_WITHIN_MS;
use crate::engine::reporting::event::{Event, EventKind, Timeline};
use crate::engine::{LogIndex, WallMillis};
use crate::package::NodeName;

/// A keeper registers within this time after it begins to wait for heartbeats, if there is quorum.
const REGISTERS_WITHIN_MS: u64 = 1000;

#[derive(Clone, Debug, Default)]
pub(super) struct Expiries {
    /// The index and timings of the expiry that was just read.
    latest: Option<(LogIndex, Timeline)>,
    /// The members that have yet to register their first session.
    joining: BTreeSet<NodeName>,
    /// When a member last registered again, after a restart or a lost lease.
    returned_at: Option<WallMillis>,
}

impl Expiries {
    /// Processes an event that concerns no package.
    pub(super) fn read(&mut self, event: &Event) {
        self.latest = None;
        match (event.stored_kind(), &event.node) {
            (EventKind::Expired, _) => self.latest = event.timeline.map(|timeline| (event.index, timeline)),
            (EventKind::Created | EventKind::Joined, Some(node)) => drop(self.joining.insert(node.clone())),
            // A keeper that has restarted can expire sessions before it has registered its own.
            (EventKind::VoterUp, Some(node)) if !self.joining.contains(node) => self.returned_at = Some(event.wall),
            (EventKind::Session, Some(node)) => {
                let is_first_session = self.joining.remove(node);
                if !is_first_session {
                    self.returned_at = Some(event.wall);
                }
            }
            _ => {}
        }
    }

    /// The timings of the expiry that caused a package's event. A session that its own node replaced has none.
    pub(super) fn timeline(&self, event: &Event) -> Option<Timeline> {
        let latest = self.latest.filter(|(index, _)| *index == event.index);
        event.timeline.or(latest.map(|(_, timeline)| timeline))
    }

    /// Whether the last heartbeat of the lost owner is known. A leader that has only just returned counts from its own start.
    pub(super) fn is_timed(&self, event: &Event) -> bool {
        let Some(Timeline { noticed, agreed }) = self.timeline(event) else { return false };
        let last_heard = event.wall.0.saturating_sub(noticed.0 + agreed.0);
        let has_clock_stepped_back = |at: WallMillis| at.0 > event.wall.0.saturating_add(SESSION_ENDS_WITHIN_MS);
        self.returned_at.is_none_or(|at| at.0 + REGISTERS_WITHIN_MS < last_heard || has_clock_stepped_back(at))
    }
}
