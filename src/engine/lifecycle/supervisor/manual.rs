//! Manual control of a systemd unit during maintenance.
//!
//! A unit can only start while its leash is open, and the leash closes when the unit stops. During maintenance the
//! supervisor reopens the leash without starting the unit, so that `systemctl start` works on the owner.

use std::time::Duration;

use super::health::Health;
use super::{Opening, ResourceState, Slot, Work};
use crate::package::kind::Hold;

/// Replaces the start timeout: maintenance has no time limit.
const MANUAL_START_WITHIN: Duration = Duration::from_secs(10 * 365 * 24 * 3600);

impl Work {
    /// Schedules the reopening of leashes during maintenance, and resumes automatic starts after it.
    pub(super) fn update_manual_control(&mut self) {
        for slot in &mut self.slots {
            let is_unit = matches!(slot.resource.hold(), Hold::Unit(_));
            if slot.state != ResourceState::Starting && slot.external.awaits_upgrade() {
                slot.end_external_control();
            }
            if slot.external.awaits_upgrade() {
                continue;
            }
            if !self.is_in_maintenance {
                if std::mem::take(&mut slot.is_manual) && slot.state == ResourceState::Starting {
                    (slot.opening, slot.health) = (None, Health::default());
                }
            } else if is_unit && slot.state == ResourceState::Down {
                (slot.state, slot.opening, slot.is_manual) = (ResourceState::Starting, Some(Opening::Due), true);
            } else if slot.is_storage() && !slot.is_up() {
                // Later units would start without their data.
                return;
            }
        }
    }
}

impl Slot {
    /// Time from an [`super::Action::Open`] to the first successful health check.
    pub(super) fn open_timeout(&self) -> Duration {
        if self.is_manual { MANUAL_START_WITHIN } else { self.start_timeout().duration() }
    }
}
