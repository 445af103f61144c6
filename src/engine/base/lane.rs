//! A concurrency limiter that reads no clock.
//!
//! Slots time out, so that a slow operation such as a long filesystem check does not delay other starts.

use std::collections::BTreeMap;
use std::ops::Add;
use std::time::Duration;

/// Limits the number of concurrent operations. `K` identifies an operation, and `T` is the time type.
#[derive(Clone, Debug)]
pub(crate) struct Lane<K, T> {
    slots: usize,
    /// The longest time for which an operation occupies a slot.
    slot_timeout: Duration,
    /// The occupied slots and their expiry times.
    in_flight: BTreeMap<K, T>,
}

impl<K: Ord, T: Copy + Ord + Add<Duration, Output = T>> Lane<K, T> {
    pub const fn new(slots: usize, slot_timeout: Duration) -> Self {
        Self { slots, slot_timeout, in_flight: BTreeMap::new() }
    }

    /// Whether another operation may start now.
    pub fn has_room(&mut self, now: T) -> bool {
        if self.in_flight.len() >= self.slots {
            self.in_flight.retain(|_, until| *until > now);
        }
        self.in_flight.len() < self.slots
    }

    /// Occupies a slot, even if the lane is full.
    pub fn enter(&mut self, key: K, now: T) {
        self.in_flight.insert(key, now + self.slot_timeout);
    }

    /// Frees the operation's slot, if it has one.
    pub fn leave(&mut self, key: &K) {
        self.in_flight.remove(key);
    }

    /// When the next slot times out; `None` unless the lane is full.
    pub fn wake(&self) -> Option<T> {
        let full = self.in_flight.len() >= self.slots;
        full.then(|| self.in_flight.values().min().copied()).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::VoterTime;

    const SLOT_TIMEOUT: Duration = Duration::from_millis(1000);

    #[test]
    fn concurrency_is_limited_and_leaving_frees_a_slot() {
        let mut lane = Lane::new(2, SLOT_TIMEOUT);
        let at = VoterTime::from_millis(5000);
        for name in ["a", "b"] {
            assert!(lane.has_room(at) && lane.wake().is_none());
            lane.enter(name, at);
        }
        assert!(!lane.has_room(at));
        lane.leave(&"nobody");
        assert!(!lane.has_room(at));
        lane.leave(&"a");
        assert!(lane.has_room(at));
    }

    #[test]
    fn a_slow_operation_loses_its_slot() {
        let mut lane = Lane::new(1, SLOT_TIMEOUT);
        let at = VoterTime::from_millis(5000);
        lane.enter("slow", at);
        assert_eq!(lane.wake(), Some(at + SLOT_TIMEOUT));
        assert!(!lane.has_room(VoterTime::from_millis(5999)));
        assert!(lane.has_room(at + SLOT_TIMEOUT));
        lane.enter("next", at + SLOT_TIMEOUT);
        lane.leave(&"slow");
        assert!(!lane.has_room(at + SLOT_TIMEOUT), "its end comes too late to make room twice");
    }
}
