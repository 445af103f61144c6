//! A concurrency limiter that reads no clock.
//!
//! Slots time out, so that a slow operation such as a long filesystem check does not delay other starts.

use std::collections::BTreeMap;
use std::ops::Add;
use std::time::Duration;

/// Limits the number of concurrent operations. `K` identifies an operation, and `T` is the time type.
#[derive(Clone, Debug)]
pub struct Lane<K, T> {
    places: usize,
    /// The longest time for which an operation occupies a slot.
    held_for: Duration,
    /// The occupied slots and their expiry times.
    under_way: BTreeMap<K, T>,
}

impl<K: Ord, T: Copy + Ord + Add<Duration, Output = T>> Lane<K, T> {
    pub const fn new(places: usize, held_for: Duration) -> Self {
        Self { places, held_for, under_way: BTreeMap::new() }
    }

    /// Whether another operation may start now.
    pub fn has_room(&mut self, now: T) -> bool {
        if self.under_way.len() >= self.places {
            self.under_way.retain(|_, until| *until > now);
        }
        self.under_way.len() < self.places
    }

    /// Occupies a slot, even if the lane is full.
    pub fn enter(&mut self, key: K, now: T) {
        self.under_way.insert(key, now + self.held_for);
    }

    /// Frees the operation's slot, if it has one.
    pub fn leave(&mut self, key: &K) {
        self.under_way.remove(key);
    }

    /// When the next slot times out; `None` unless the lane is full.
    pub fn wake(&self) -> Option<T> {
        let full = self.under_way.len() >= self.places;
        full.then(|| self.under_way.values().min().copied()).flatten()
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::VoterTime;

    const HELD_FOR: Duration = Duration::from_millis(1000);

    #[test]
    fn no_more_are_under_way_than_there_are_places_and_one_that_ends_makes_room() {
        let (mut lane, at) = (Lane::new(2, HELD_FOR), VoterTime::from_millis(5000));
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
    fn one_that_takes_long_loses_its_place_to_the_next() {
        let (mut lane, at) = (Lane::new(1, HELD_FOR), VoterTime::from_millis(5000));
        lane.enter("slow", at);
        assert_eq!(lane.wake(), Some(at + HELD_FOR));
        assert!(!lane.has_room(VoterTime::from_millis(5999)));
        assert!(lane.has_room(at + HELD_FOR));
        lane.enter("next", at + HELD_FOR);
        lane.leave(&"slow");
        assert!(!lane.has_room(at + HELD_FOR), "its end comes too late to make room twice");
    }
}
