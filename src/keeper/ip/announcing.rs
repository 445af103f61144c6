//! When to announce an address: immediately, then at growing intervals, and from then on once a minute. The schedule restarts
//! whenever neighbours may have missed an announcement. A defence adds announcements after another machine may have claimed the
//! address.
//!
//! Except at a takeover, an announcement waits for a renewal that was sent after it became due; see `renewals`.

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
/// The interval after the schedule. It repairs entries that were changed unnoticed.
const REFRESH_EVERY: Duration = Duration::from_mins(1);
/// So many announcements of a takeover do not wait for a renewal, because clients are waiting for them.
const IMMEDIATE: usize = 3;
/// From this announcement on, switches that answer ARP from a cache have had time to learn the new owner.
const SETTLED_FROM: usize = 4;

/// The minimum interval between defences. Without it, two machines that defend one address would flood the network.
const DEFENCE_INTERVAL: Duration = Duration::from_millis(500);
/// Announcements after the last claim. They span a second, for which some neighbours refuse to change an entry again.
const DEFENCES: u8 = 3;

/// One run through the schedule.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Announcing {
    began: HolderTime,
    is_takeover: bool,
    done: usize,
    next: HolderTime,
    defences_left: u8,
    /// The earliest time of the next defence.
    next_defence: HolderTime,
}

impl Announcing {
    pub fn begin(now: HolderTime) -> Self {
        Self { began: now, is_takeover: false, done: 0, next: now, defences_left: 0, next_defence: now }
    }

    pub fn takeover(now: HolderTime) -> Self {
        Self { is_takeover: true, ..Self::begin(now) }
    }

    /// Records that another machine may have claimed the address.
    pub(crate) fn defend(&mut self, now: HolderTime) {
        // Further claims do not postpone a pending defence.
        if self.defences_left == 0 {
            self.next_defence = self.next_defence.max(now);
        }
        self.defences_left = DEFENCES;
    }

    /// When the next announcement is due, if it does not wait for a renewal.
    pub fn due(&self) -> Option<HolderTime> {
        (self.is_takeover && self.done < IMMEDIATE).then_some(self.next)
    }

    /// The time after which a renewal must have been sent for any other announcement.
    pub(crate) fn awaits_renewal_after(&self) -> Option<HolderTime> {
        let scheduled = self.due().is_none().then_some(self.next);
        scheduled.into_iter().chain((self.defences_left > 0).then_some(self.next_defence)).min()
    }

    /// Whether an answer to a probe would now show a conflict, and not the previous owner.
    pub(crate) fn has_settled(&self) -> bool {
        self.done >= SETTLED_FROM
    }

    /// Returns whether a scheduled announcement is due. All overdue ones are merged into it.
    pub(crate) fn take_scheduled(&mut self, now: HolderTime, renewed_at: HolderTime) -> bool {
        if now < self.next || (self.due().is_none() && renewed_at <= self.next) {
            return false;
        }
        self.done = SCHEDULE.iter().take_while(|after| self.began + **after <= now).count();
        self.next = SCHEDULE.get(self.done).map_or(now + REFRESH_EVERY, |after| self.began + *after);
        true
    }

    /// Returns whether a defence is due.
    pub(crate) fn take_defence(&mut self, now: HolderTime, renewed_at: HolderTime) -> bool {
        if self.defences_left == 0 || now < self.next_defence || renewed_at <= self.next_defence {
            return false;
        }
        self.defences_left -= 1;
        self.next_defence = now + DEFENCE_INTERVAL;
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const AT: fn(u64) -> HolderTime = HolderTime::from_millis;

    #[test]
    fn announcements_back_off_to_one_a_minute_and_overdue_ones_are_merged() {
        let mut announcing = Announcing::takeover(AT(1000));
        assert!(announcing.take_scheduled(AT(1000), AT(0)) && !announcing.take_scheduled(AT(1049), AT(0)));
        assert_eq!(announcing.due(), Some(AT(1050)));
        assert!(announcing.take_scheduled(AT(7000), AT(0)) && !announcing.take_scheduled(AT(7000), AT(7000)));
        assert_eq!((announcing.due(), announcing.awaits_renewal_after()), (None, Some(AT(21_000))));
        for ms in [90_000, 150_001, 210_002] {
            assert!(announcing.take_scheduled(AT(ms), AT(ms)));
            assert!(!announcing.take_scheduled(AT(ms + 59_999), AT(ms + 59_999)));
        }
    }

    #[test]
    fn a_link_event_or_a_claim_is_answered_only_after_a_later_renewal() {
        let mut announcing = Announcing::begin(AT(1000));
        assert!(!announcing.take_scheduled(AT(3000), AT(1000)));
        assert!(announcing.take_scheduled(AT(3000), AT(1001)));
        announcing.defend(AT(4000));
        assert!(!announcing.take_defence(AT(5000), AT(4000)));
        assert!(announcing.take_defence(AT(5000), AT(4001)));
    }

    #[test]
    fn defences_are_rate_limited_and_follow_the_last_claim() {
        let mut announcing = Announcing::begin(AT(0));
        let mut sent = Vec::new();
        for ms in (10..10_000).step_by(10) {
            if ms <= 1200 {
                announcing.defend(AT(ms));
            }
            if announcing.take_defence(AT(ms), AT(ms / 100 * 100)) {
                sent.push(ms);
            }
        }
        assert_eq!(sent, [100, 700, 1300, 1900, 2500]);
    }
}
