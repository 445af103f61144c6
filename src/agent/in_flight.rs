//! Limits proposals and steps in progress to one per key, with a short delay after a failure.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::VoterTime;

/// How long a key is blocked after a failure.
const HOLD: Duration = Duration::from_millis(50);

/// Maps each key to `None` while its operation is in progress, or to the end of its retry delay.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    under_way: BTreeMap<String, Option<VoterTime>>,
}

impl InFlight {
    /// Marks the key as in progress. Returns false if it already is, or if its retry delay has not elapsed.
    pub(super) fn begin(&mut self, key: &str, now: VoterTime) -> bool {
        let free = match self.under_way.get(key) {
            None => true,
            Some(None) => false,
            Some(Some(held_until)) => *held_until <= now,
        };
        if free {
            self.under_way.insert(key.to_owned(), None);
        }
        free
    }

    pub(super) fn is_under_way(&self, key: &str) -> bool {
        self.under_way.get(key).is_some_and(Option::is_none)
    }

    /// Frees the key, after a delay if the operation failed.
    pub(super) fn finish(&mut self, key: &str, well: bool, now: VoterTime) {
        if well {
            self.under_way.remove(key);
        } else {
            self.under_way.insert(key.to_owned(), Some(now + HOLD));
        }
        self.under_way.retain(|_, held| held.is_none_or(|until| until + HOLD * 20 > now));
    }

    /// When the next pending retry delay ends.
    pub(super) fn wake(&self, now: VoterTime) -> Option<VoterTime> {
        self.under_way.values().filter_map(|held| *held).filter(|until| *until > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_key_flies_once_at_a_time_and_is_held_after_a_failure() {
        let (mut in_flight, start) = (InFlight::default(), VoterTime::from_millis(1000));
        assert!(in_flight.begin("a", start));
        assert!(!in_flight.begin("a", start));
        in_flight.finish("a", false, start);
        assert!(!in_flight.begin("a", start));
        assert_eq!(in_flight.wake(start), Some(start + HOLD));
        assert_eq!(in_flight.wake(start + HOLD), None, "nothing changes any more");
        assert!(in_flight.begin("a", start + HOLD));
        in_flight.finish("a", true, start + HOLD);
        assert!(in_flight.begin("a", start + HOLD));
    }
}
