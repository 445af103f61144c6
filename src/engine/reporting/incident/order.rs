//! Returns incidents in the order of their start while events are still being read, so that a query does not hold its answer.

use super::{Incident, Incidents, PackageTracker};
use crate::engine::model::command::PACKAGES_MAX;
use crate::engine::reporting::event::Event;

/// The latest incidents are held back, because the report of a loss of quorum can follow one for each package.
const HELD_BACK: usize = PACKAGES_MAX;

impl Incidents {
    /// Reads a batch of events. Returns the wanted incidents that no later event can change or precede.
    pub(crate) fn read_batch(&mut self, events: &[Event], is_wanted: impl Fn(&Incident) -> bool) -> Vec<Incident> {
        let Some(last) = events.last() else { return Vec::new() };
        for event in events {
            self.read(event);
        }
        let mut first_open = last.index;
        for tracker in self.packages.values_mut() {
            self.over.extend(tracker.take_stale_planned(last.wall));
            first_open = tracker.unfinished().fold(first_open, Ord::min);
        }
        self.over.retain(is_wanted);
        sort(&mut self.over);
        let settled = self.over.partition_point(|record| record.id < first_open);
        self.complete(settled.min(self.over.len().saturating_sub(HELD_BACK)))
    }

    /// Returns the remaining incidents, including those in progress.
    pub fn finish(mut self) -> Vec<Incident> {
        self.over.extend(std::mem::take(&mut self.packages).into_values().filter_map(PackageTracker::finish));
        sort(&mut self.over);
        self.complete(self.over.len())
    }

    /// Removes the first `count` incidents.
    fn complete(&mut self, count: usize) -> Vec<Incident> {
        let mut records: Vec<Incident> = self.over.drain(..count).collect();
        for record in &mut records {
            self.quorum.explain(record);
            // Steps are reported on completion, which is not always the order in which they began.
            record.phases.sort_by_key(|phase| phase.began);
        }
        records
    }
}

fn sort(records: &mut [Incident]) {
    records.sort_by(|a, b| (a.id, &a.package).cmp(&(b.id, &b.package)));
}
