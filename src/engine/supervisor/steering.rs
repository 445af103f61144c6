//! Keeps health ports and announced routes closed while the service is down.

use super::{Action, Slot, Work};

impl Work {
    /// Whether all resources are up, apart from those that only direct clients.
    pub(super) fn is_serving(&self) -> bool {
        let serves = |slot: &Slot| slot.is_up() && !slot.health.is_ill;
        self.slots.iter().all(|slot| serves(slot) || slot.resource.kind.spec().steering().is_some())
    }

    /// The position of an advertisement that attracts clients although they cannot be served.
    pub(super) fn false_advertisement(&self) -> Option<usize> {
        let open = self.slots.iter().rposition(|slot| slot.resource.is_advertisement() && slot.may_be_up());
        open.filter(|_| !self.is_serving())
    }

    pub(super) fn stop_advertising(&mut self) -> Option<Action> {
        self.false_advertisement().map(|index| self.stop_at(index))
    }
}
