//! The announcement schedule of an address: immediately, then repeatedly for a minute. It restarts whenever neighbours
//! may have missed an announcement.

use std::time::Duration;

use crate::engine::HolderTime;

/// Offsets from the moment that the address becomes reachable. Any announcement may be lost.
const SCHEDULE: [Duration; 7] = [
    Duration::ZERO,
    Duration::from_millis(50),
    Duration::from_millis(200),
    Duration::from_secs(1),
    Duration::from_secs(5),
    Duration::from_secs(20),
    Duration::from_mins(1),
];
/// From this announcement on, switches that answer ARP from a cache have had time to learn the new owner.
const SETTLED_FROM: usize = 4;

/// One run through the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Announcing {
    began: HolderTime,
    done: usize,
}

impl Announcing {
    pub fn begin(now: HolderTime) -> Self {
        Self { began: now, done: 0 }
    }

    /// When the next announcement is due, if one is left.
    pub fn due(&self) -> Option<HolderTime> {
        SCHEDULE.get(self.done).map(|after| self.began + *after)
    }

    /// Whether an answer to a probe would now show a conflict, and not the previous owner.
    pub fn has_settled(&self) -> bool {
        self.done >= SETTLED_FROM
    }

    /// Returns whether an announcement is due. All overdue ones are merged into it.
    pub fn take_due(&mut self, now: HolderTime) -> bool {
        let due = SCHEDULE[self.done..].iter().take_while(|after| self.began + **after <= now).count();
        self.done += due;
        due > 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn announcements_back_off_and_overdue_ones_are_merged() {
        let at = HolderTime::from_millis;
        let mut announcing = Announcing::begin(at(1000));
        assert!(announcing.take_due(at(1000)) && !announcing.take_due(at(1049)));
        assert_eq!(announcing.due(), Some(at(1050)));
        assert!(announcing.take_due(at(7000)) && !announcing.take_due(at(7000)));
        assert_eq!(announcing.due(), Some(at(21_000)));
        assert!(announcing.take_due(at(90_000)));
        assert_eq!(announcing.due(), None);
        assert!(!announcing.take_due(at(99_000)));
    }
}
