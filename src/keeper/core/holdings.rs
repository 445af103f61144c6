//! What is up under the lease, and what is under none: programs that run on every node of their package's list, whoever owns it.
//! Nothing that ends a lease touches them; they end when they are told to, or with the keeper.

use super::inventory::Inventory;
use super::outbox::Outbox;
use super::snapshot::UpItem;
use crate::engine::HolderTime;
use crate::keeper_protocol::{Place, Running};

/// Both.
#[derive(Clone, Debug, Default)]
pub struct Holdings {
    /// What ends with the lease.
    pub leased: Inventory,
    /// What does not.
    pub unleased: Inventory,
}

impl Holdings {
    /// What is up already.
    pub fn resume(leased: Vec<UpItem>, unleased: Vec<UpItem>) -> Self {
        Self { leased: Inventory::resume(leased), unleased: Inventory::resume(unleased) }
    }

    /// That to which a place belongs.
    pub fn at(&mut self, place: &Place) -> &mut Inventory {
        if place.is_leased() { &mut self.leased } else { &mut self.unleased }
    }

    /// Does what is due in both, and begins what waits for its turn; under the lease only what would not die at once.
    pub fn tick(&mut self, deadline: Option<HolderTime>, now: HolderTime, out: &mut Outbox) {
        self.leased.tick(now, out);
        if deadline.is_some_and(|deadline| deadline > now) {
            self.leased.begin_starts(deadline, now, out);
        }
        self.unleased.tick(now, out);
        self.unleased.begin_starts(None, now, out);
    }

    /// When to be called with [`Self::tick`].
    pub fn wake(&self) -> Option<HolderTime> {
        self.leased.wake().into_iter().chain(self.unleased.wake()).min()
    }

    /// What is up, for an agent that attaches.
    pub fn hand_over(&mut self) -> Vec<Running> {
        let mut running = self.leased.hand_over();
        running.append(&mut self.unleased.hand_over());
        running
    }

    /// The keeper itself stops everything in good order: what has an owner first, whose clients rely on the rest. To be called
    /// again whenever something is gone. Answers whether nothing is left.
    pub fn tear_down(&mut self, why: &str, now: HolderTime, out: &mut Outbox) -> bool {
        self.leased.tear_down(why, now, out);
        if self.leased.is_empty() {
            self.unleased.tear_down(why, now, out);
        }
        self.leased.is_empty() && self.unleased.is_empty()
    }
}
