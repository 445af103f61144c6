//! Limits proposals and steps in progress to one per key, with a short delay after a failure.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::VoterTime;

/// How long a key is blocked after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Maps each key to `None` while its operation is in progress, or to the end of its retry delay.
#[derive(Debug, Default)]
pub(super) struct InFlight {
    operations: BTreeMap<String, Option<VoterTime>>,
}

impl InFlight {
    /// Marks the key as in progress. Returns false if it already is, or if its retry delay has not elapsed.
    pub(super) fn begin(&mut self, key: &str, now: VoterTime) -> bool {
        let free = match self.operations.get(key) {
            None => true,
            Some(None) => false,
            Some(Some(held_until)) => *held_until <= now,
        };
        if free {
            self.operations.insert(key.to_owned(), None);
        }
        free
    }

    pub(super) fn is_in_progress(&self, key: &str) -> bool {
        self.operations.get(key).is_some_and(Option::is_none)
    }

    /// Frees the key, after a delay if the operation failed.
    pub(super) fn finish(&mut self, key: &str, succeeded: bool, now: VoterTime) {
        if succeeded {
            self.operations.remove(key);
        } else {
            self.operations.insert(key.to_owned(), Some(now + RETRY_DELAY));
        }
        self.operations.retain(|_, held| held.is_none_or(|until| until + RETRY_DELAY * 20 > now));
    }

    /// When the next pending retry delay ends.
    pub(super) fn wake(&self, now: VoterTime) -> Option<VoterTime> {
        self.operations.values().filter_map(|held| *held).filter(|until| *until > now).min()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_allows_one_operation_and_is_delayed_after_a_failure() {
        let (mut in_flight, start) = (InFlight::default(), VoterTime::from_millis(1000));
        assert!(in_flight.begin("a", start));
        assert!(!in_flight.begin("a", start));
        in_flight.finish("a", false, start);
        assert!(!in_flight.begin("a", start));
        assert_eq!(in_flight.wake(start), Some(start + RETRY_DELAY));
        assert_eq!(in_flight.wake(start + RETRY_DELAY), None, "nothing changes any more");
        assert!(in_flight.begin("a", start + RETRY_DELAY));
        in_flight.finish("a", true, start + RETRY_DELAY);
        assert!(in_flight.begin("a", start + RETRY_DELAY));
    }
}
