//! Dates and explains the outages of a time without quorum. Their events are recorded only when quorum returns, and a node
//! that has survived reports its beginning before or after them.

use std::collections::{BTreeMap, VecDeque};

use itertools::Itertools;

use super::{IncidentPhase, PhaseKind, SESSION_ENDS_WITHIN_MS};
use crate::engine::reporting::event::{Detail, Event, EventKind};
use crate::engine::reporting::incident::Incident;
use crate::engine::{LogIndex, WallMillis};
use crate::package::{Millis, NodeName};

/// The `reason` of an incident that only the loss of quorum explains.
const QUORUM_LOST: &str = "quorum_lost";
/// A majority expires the session of an isolated node within this time after its lease.
const EXPIRES_WITHIN_MS: u64 = 2000;
/// The reports that are kept. Only the latest ones can concern incidents that have not been returned yet.
const REPORTS_MAX: usize = 1000;

/// The end of the session of a package's owner.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct OwnerLoss {
    pub index: LogIndex,
    pub at: WallMillis,
    pub owner: NodeName,
    /// `None` if the ownership began before the first event that was read.
    pub owned_since: Option<WallMillis>,
}

#[derive(Clone, Debug, Default)]
pub(super) struct QuorumLosses {
    /// When a majority last expired each node's session.
    expired_at: BTreeMap<NodeName, WallMillis>,
    reports: VecDeque<Report>,
}

#[derive(Clone, Debug)]
struct Report {
    survivor: NodeName,
    unreachable: Vec<NodeName>,
    last_heard: WallMillis,
    lease_ended: Option<WallMillis>,
    until: WallMillis,
}

impl QuorumLosses {
    /// Processes an event that concerns no package.
    pub(super) fn read(&mut self, event: &Event) {
        let Some(node) = &event.node else { return };
        if event.stored_kind() == EventKind::Expired && event.timeline.is_some() {
            self.expired_at.insert(node.clone(), event.wall);
        }
        let Some(Detail::QuorumLoss(loss)) = &event.detail else { return };
        let before = |time: Millis| WallMillis(event.wall.0.saturating_sub(time.0));
        let (last_heard, lease_ended) = (before(loss.unheard_for), loss.unleased_for.map(before));
        // If the others have expired its session meanwhile, they had quorum, and only this node was isolated.
        let lasted = loss.unleased_for.unwrap_or(loss.unheard_for);
        let early = before(lasted).0.saturating_add(EXPIRES_WITHIN_MS.max(lasted.0 / 2));
        if self.expired_at.get(node).is_some_and(|at| (last_heard.0..early).contains(&at.0)) {
            return;
        }
        let (survivor, unreachable) = (node.clone(), loss.unreachable.clone());
        self.reports.push_back(Report { survivor, unreachable, last_heard, lease_ended, until: event.wall });
        self.reports.drain(..self.reports.len().saturating_sub(REPORTS_MAX));
    }

    /// Corrects an incident whose downtime began with a loss of quorum.
    pub(super) fn explain(&self, incident: &mut Incident) {
        let Some(lost) = incident.owner_loss.take() else { return };
        let dated = |report| Some((report, Report::began(report, &lost)?));
        let Some((report, began)) = self.reports.iter().find_map(dated) else { return };
        let was_unknown = incident.away_is_lower_bound;
        if let Some((away, until)) = incident.away.as_mut().zip(incident.until) {
            let since_loss = until.0.saturating_sub(began.0);
            // Otherwise the package was down before the loss.
            if since_loss >= away.0 {
                away.0 = since_loss;
                incident.away_is_lower_bound = false;
            }
        }
        if incident.id != lost.index {
            return;
        }
        let cause =
            format!("quorum was lost: {} could not reach {}", report.survivor, report.unreachable.iter().join(", "));
        let earlier = Millis(incident.since.0.saturating_sub(began.0));
        // The recorded cause is only how the cluster found the owner when quorum returned.
        if was_unknown || earlier.0 > EXPIRES_WITHIN_MS {
            incident.why.clone_from(&cause);
            QUORUM_LOST.clone_into(&mut incident.reason);
        } else {
            incident.why = format!("{cause}; {}", incident.why);
        }
        if earlier > Millis(0) {
            incident.since = began;
            for phase in &mut incident.phases {
                phase.began.0 += earlier.0;
            }
            // Clients of earlier releases could not decode a new kind of phase.
            let (what, why) = (PhaseKind::Silence, Some(cause));
            incident
                .phases
                .insert(0, IncidentPhase { what, resource: None, node: None, began: Millis(0), took: earlier, why });
        }
    }
}

impl Report {
    /// When the owner stopped serving, if this loss of quorum has ended its session.
    fn began(&self, lost: &OwnerLoss) -> Option<WallMillis> {
        // An owner that has survived serves until its lease ends.
        let began = if self.unreachable.contains(&lost.owner) { self.last_heard } else { self.lease_ended? };
        let was_owner = lost.owned_since.is_none_or(|since| since < self.lease_ended.unwrap_or(self.last_heard));
        let is_during = (self.last_heard.0..self.until.0.saturating_add(SESSION_ENDS_WITHIN_MS)).contains(&lost.at.0);
        (was_owner && is_during).then_some(began)
    }
}
