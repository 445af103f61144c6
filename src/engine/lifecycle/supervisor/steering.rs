//! Keeps health ports and announced routes closed while the service is down.

use super::{Action, Slot, Supervisor, Work};
use crate::engine::model::state::Phase;

impl Supervisor {
    /// Whether a resource is down. None while started or adopted resources have yet to prove healthy.
    pub(crate) fn is_service_down(&self) -> Option<bool> {
        let work = self.work.as_ref()?;
        let is_down = work
            .slots
            .iter()
            .any(|slot| slot.health.is_unhealthy || !(slot.is_up() || slot.health.awaits_first_check()));
        (is_down || work.phase == Phase::Running).then_some(is_down)
    }

    /// Passes on [`Self::is_service_down`] of the every-node resources. Returns whether it has changed.
    pub(crate) fn set_local_service_down(&mut self, is_down: bool) -> bool {
        std::mem::replace(&mut self.is_local_service_down, is_down) != is_down
    }

    pub(crate) fn set_can_return(&mut self, can_return: bool) {
        self.can_return = can_return;
    }
}

impl Work {
    pub(super) fn is_withheld(&self, slot: &Slot) -> bool {
        self.withholds_advertisements && slot.resource.is_advertisement()
    }

    /// Whether the resource is up, or is meant to stay down.
    pub(super) fn is_settled(&self, slot: &Slot) -> bool {
        slot.is_up() || self.is_withheld(slot)
    }

    /// Whether all resources are up, apart from those that only direct clients.
    pub(super) fn is_serving(&self) -> bool {
        let serves = |slot: &Slot| slot.is_up() && !slot.health.is_unhealthy;
        self.slots.iter().all(|slot| serves(slot) || slot.resource.steering().is_some())
    }

    /// The position of an advertisement that attracts clients although they cannot be served.
    pub(super) fn false_advertisement(&self) -> Option<usize> {
        let open = self.slots.iter().rposition(|slot| slot.resource.is_advertisement() && slot.may_be_up())?;
        if self.is_serving() && !self.withholds_advertisements {
            return None;
        }
        Some(open)
    }

    pub(super) fn stop_advertising(&mut self) -> Option<Action> {
        self.false_advertisement().map(|index| self.stop_at(index))
    }
}
