//! Keeps the last report true. Most changes are reported as they happen; this covers the others, such as a resource that the
//! keeper has stopped, if they last.

use std::time::Duration;

use super::{Report, Supervisor};
use crate::engine::VoterTime;
use crate::engine::model::state::{ResourceReport, ResourceState};

/// Within this time, a lapse is normally followed by a new start or by the end of the session, which both have a report.
const REPORT_AFTER: Duration = Duration::from_secs(1);

/// What the cluster was last told about the resources.
#[derive(Clone, Debug, Default)]
pub(super) struct LastReport {
    /// `None` before the first report.
    are_all_up: Option<bool>,
    /// Since when that has been wrong.
    outdated_since: Option<VoterTime>,
}

impl LastReport {
    pub(super) fn record(&mut self, resources: &[ResourceReport]) {
        self.are_all_up = Some(resources.iter().all(|resource| resource.state == ResourceState::Up));
    }

    /// Records the last of the reports that are about to be sent, if there is one.
    pub(super) fn record_pending(&mut self, pending: &[Report]) {
        if let Some(last) = pending.last() {
            self.record(&last.resources);
        }
    }

    /// When a correction is due.
    pub(super) fn wake(&self) -> Option<VoterTime> {
        self.outdated_since.map(|since| since + REPORT_AFTER)
    }
}

impl Supervisor {
    /// Adds a report if the last one has wrongly said for a while that all resources are up, or that one is not.
    pub(super) fn correct_last_report(&mut self, now: VoterTime) {
        self.last_report.record_pending(&self.reports);
        let outdated_since = self.last_report.outdated_since.take();
        let Some(work) = self.monitored_work() else { return };
        let down = work.slots.iter().find(|slot| slot.reported_state() != ResourceState::Up);
        if self.last_report.are_all_up.is_none_or(|are_up| are_up == down.is_none()) {
            return;
        }
        let since = outdated_since.unwrap_or(now);
        if now < since + REPORT_AFTER {
            self.last_report.outdated_since = Some(since);
            return;
        }
        let note = match down {
            Some(slot) => slot.report().describe(&slot.resource),
            None => "all resources are up".to_owned(),
        };
        let report = work.report(note);
        self.reports.push(report);
    }
}
