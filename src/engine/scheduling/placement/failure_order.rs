//! Orders a package's nodes by its recent failures, so that each node gets a turn.
//!
//! The backoff alone does not achieve that: a start can take longer to fail than another node's backoff lasts.

use crate::engine::WallMillis;
use crate::engine::model::state::PackageEntry;
use crate::engine::scheduling::retry::{RESET_AFTER, is_over};
use crate::package::NodeName;

/// The current series of a package's failures.
#[derive(Clone, Copy)]
pub(crate) struct RecentFailures<'s> {
    entry: &'s PackageEntry,
    since: WallMillis,
}

impl<'s> RecentFailures<'s> {
    /// The series includes the present outage, and reaches back until no node failed for [`RESET_AFTER`]. A service that runs for a few
    /// minutes before each crash therefore also visits every node.
    pub(crate) fn at(entry: &'s PackageEntry, now: WallMillis) -> Option<Self> {
        let mut times: Vec<WallMillis> = entry.failures.values().map(|failures| failures.last).collect();
        times.sort_unstable();
        let mut since = None;
        for time in times.into_iter().rev() {
            let is_in_outage = entry.failing_since.is_some_and(|began| began <= time);
            if !is_in_outage && is_over(RESET_AFTER, time, since.unwrap_or(now)) {
                break;
            }
            since = Some(time);
        }
        Some(Self { entry, since: since? })
    }

    /// When the package last failed on `node` in this series. As a sort key, it puts untried nodes first, and then the oldest failure.
    pub(crate) fn on(self, node: &NodeName) -> Option<WallMillis> {
        self.entry.failures.get(node).map(|failures| failures.last).filter(|last| *last >= self.since)
    }
}
