//! Groups events into incidents, such as a failover or restart, each with a breakdown of its duration.
//!
//! - `record`: the types of the result. `order`: returns them in order.
//! - `tracker`: the states of one package. `input`: what an event means to it. `downtime`: when its service was down.
//! - `expiry` and `quorum`: when the outages of a lost node, and those without quorum, began.

mod downtime;
mod expiry;
mod input;
mod order;
mod quorum;
mod record;
mod tracker;

use std::collections::BTreeMap;

use self::expiry::Expiries;
use self::quorum::QuorumLosses;
pub use self::record::{Incident, IncidentKind, IncidentOutcome, IncidentPhase, PhaseKind};
use self::tracker::PackageTracker;
use crate::engine::reporting::event::{Event, EventKind};
use crate::package::PackageName;

/// Once there is quorum, the session of a keeper that has restarted ends within this time.
const SESSION_ENDS_WITHIN_MS: u64 = 60_000;

/// Builds incidents from events, which must be read in log order.
#[derive(Clone, Debug, Default)]
pub struct Incidents {
    packages: BTreeMap<PackageName, PackageTracker>,
    expiries: Expiries,
    quorum: QuorumLosses,
    over: Vec<Incident>,
}

impl Incidents {
    /// Processes the next event.
    pub fn read(&mut self, event: &Event) {
        let Some(package) = &event.package else { return self.read_cluster(event) };
        let tracker =
            self.packages.entry(package.clone()).or_insert_with(|| PackageTracker::new(package.clone(), event));
        tracker.read(event, &self.expiries, &mut self.over);
        if event.stored_kind() == EventKind::Deleted {
            self.packages.remove(package);
        }
    }

    fn read_cluster(&mut self, event: &Event) {
        self.expiries.read(event);
        self.quorum.read(event);
        if event.stored_kind() != EventKind::HistoryGap {
            return;
        }
        // How the open incidents ended is unknown, and so are the present owners.
        self.over.extend(std::mem::take(&mut self.packages).into_values().filter_map(PackageTracker::interrupt));
    }

    /// Removes and returns the incidents that have finished since the last call.
    pub fn take_over(&mut self) -> Vec<Incident> {
        std::mem::take(&mut self.over)
    }
}

#[cfg(test)]
mod tests;
