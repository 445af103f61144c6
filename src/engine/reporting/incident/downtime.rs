//! When a package's service went down and came back. One downtime can span several incidents.

use std::collections::BTreeSet;

use super::quorum::OwnerLoss;
use crate::engine::WallMillis;
use crate::engine::reporting::event::{ResourceStep, StepEnd};
use crate::package::{Millis, ResourceName};

#[derive(Clone, Debug, Default)]
pub(super) struct Downtime {
    /// `None` while the service is up.
    pub since: Option<WallMillis>,
    /// The downtime may have begun before `since`.
    pub is_start_unknown: bool,
    /// The first end of an owner's session in this downtime.
    pub owner_loss: Option<OwnerLoss>,
    /// When the last resource came up.
    pub up_at: Option<WallMillis>,
    /// The resources that have failed and not yet restarted.
    pub failed: BTreeSet<ResourceName>,
}

impl Downtime {
    /// Notes that the service was down at this time, unless it is known to have been down earlier.
    pub(super) fn include(&mut self, time: WallMillis) {
        self.since = Some(self.since.map_or(time, |earlier| earlier.min(time)));
    }

    /// Follows a resource's step that was reported at `now`, and returns when the step began.
    pub(super) fn read_step(&mut self, step: &ResourceStep, now: WallMillis) -> WallMillis {
        let ended = WallMillis(now.0.saturating_sub(step.ago.0));
        let began = WallMillis(ended.0.saturating_sub(step.took.0));
        match step.end {
            StepEnd::Up => {
                self.failed.remove(&step.name);
                self.up_at = self.up_at.max(Some(ended));
            }
            StepEnd::Failed => {
                self.failed.insert(step.name.clone());
                self.since.get_or_insert(began);
            }
            StepEnd::Down => {
                self.since.get_or_insert(began);
            }
        }
        began
    }

    /// Ends the downtime, by `now` at the latest. Returns its end, and its length if there was any.
    pub(super) fn end(&mut self, now: WallMillis) -> (WallMillis, Option<Millis>) {
        let until = self.up_at.take().unwrap_or(now);
        self.failed.clear();
        (until, self.since.take().map(|since| Millis(until.0.saturating_sub(since.0))))
    }

    /// Clears what described a downtime that has ended. Until then, the incident that ended it can still read that.
    pub(super) fn clear_if_ended(&mut self) {
        if self.since.is_none() {
            self.is_start_unknown = false;
            self.owner_loss = None;
        }
    }
}
