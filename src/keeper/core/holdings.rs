//! The node's leased and unleased resources. Unleased programs run on every node of their package, regardless of its
//! owner. They survive the loss of the lease, and stop only on request or with the keeper.

use super::inventory::Inventory;
use super::outbox::Outbox;
use super::snapshot::UpItem;
use crate::engine::HolderTime;
use crate::keeper_protocol::{Place, Running};

#[derive(Clone, Debug, Default)]
pub(crate) struct Holdings {
    pub leased: Inventory,
    pub unleased: Inventory,
}

impl Holdings {
    /// Restores the active resources after an in-place upgrade.
    pub fn resume(leased: Vec<UpItem>, unleased: Vec<UpItem>) -> Self {
        Self { leased: Inventory::resume(leased), unleased: Inventory::resume(unleased) }
    }

    /// The inventory responsible for `place`.
    pub fn at(&mut self, place: &Place) -> &mut Inventory {
        if place.is_leased() { &mut self.leased } else { &mut self.unleased }
    }

    /// Runs expired timers and begins queued starts. Leased resources start only while `deadline` is in the future.
    pub fn tick(&mut self, deadline: Option<HolderTime>, now: HolderTime, out: &mut Outbox) {
        self.leased.tick(now, out);
        if deadline.is_some_and(|deadline| deadline > now) {
            self.leased.begin_starts(deadline, now, out);
        }
        self.unleased.tick(now, out);
        self.unleased.begin_starts(None, now, out);
    }

    /// When [`Self::tick`] is next due.
    pub fn wake(&self) -> Option<HolderTime> {
        self.leased.wake().into_iter().chain(self.unleased.wake()).min()
    }

    /// Lists the resources for a newly attached agent.
    pub(crate) fn hand_over(&mut self) -> Vec<Running> {
        let mut running = self.leased.hand_over();
        running.append(&mut self.unleased.hand_over());
        running
    }

    /// Stops all resources gracefully. Leased ones go first, because their clients rely on the others. Call again
    /// whenever a resource has stopped. Returns true once none is left.
    pub(crate) fn tear_down(&mut self, why: &str, now: HolderTime, out: &mut Outbox) -> bool {
        self.leased.tear_down(why, now, out);
        if self.leased.is_empty() {
            self.unleased.tear_down(why, now, out);
        }
        self.leased.is_empty() && self.unleased.is_empty()
    }
}
