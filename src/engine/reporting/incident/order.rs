//! Returns incidents in the order of their start while events are still being read, so that a query does not hold its answer.

use super::{IncidentRecord, Incidents};
use crate::engine::command::PACKAGES_MAX;
use crate::engine::event::Event;

/// The latest incidents are held back, because the report of a loss of quorum can follow one for each package.
const HELD_BACK: usize = PACKAGES_MAX;

impl Incidents {
    /// Reads a batch of events. Returns the wanted incidents that no later event can change or precede.
    pub(crate) fn read_batch(
        &mut self,
        events: &[Event],
        is_wanted: impl Fn(&IncidentRecord) -> bool,
    ) -> Vec<IncidentRecord> {
        let Some(last) = events.last() else { return Vec::new() };
        for event in events {
            self.read(event);
        }
        let mut first_open = last.index;
        for tracker in self.packages.values_mut() {
            self.over.extend(tracker.take_stale_planned(last.wall).map(IncidentRecord::from));
            let planned = tracker.planned.iter().filter(|planned| planned.from.is_some());
            first_open = planned.chain(&tracker.open).map(|open| open.id).fold(first_open, Ord::min);
        }
        self.over.retain(is_wanted);
        sort(&mut self.over);
        let settled = self.over.partition_point(|record| record.incident.id < first_open);
        self.complete(settled.min(self.over.len().saturating_sub(HELD_BACK)))
    }

    /// Returns the remaining incidents, including those in progress.
    pub(crate) fn into_records(mut self) -> Vec<IncidentRecord> {
        for mut tracker in std::mem::take(&mut self.packages).into_values() {
            let open = tracker.take_planned().or(tracker.open.take());
            self.over.extend(open.map(|incident| tracker.record(incident)));
        }
        sort(&mut self.over);
        self.complete(self.over.len())
    }

    /// Removes the first `count` incidents.
    fn complete(&mut self, count: usize) -> Vec<IncidentRecord> {
        let mut records: Vec<IncidentRecord> = self.over.drain(..count).collect();
        for record in &mut records {
            self.quorum.explain(record);
            // Steps are reported on completion, which is not always the order in which they began.
            record.incident.phases.sort_by_key(|phase| phase.began);
        }
        records
    }
}

fn sort(records: &mut [IncidentRecord]) {
    records.sort_by(|a, b| (a.incident.id, &a.incident.package).cmp(&(b.incident.id, &b.incident.package)));
}
