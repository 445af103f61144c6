//! Detects stalls of the machine itself. While a core does not run even its highest-priority thread, keepers cannot
//! renew and leases can expire without an injected fault. The resulting interruptions are correct behaviour.

use std::ops::Range;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::Moment;
use crate::host::stalls::{CoreWatch, TICK};

/// A stall this long can hold up a renewal (a slice of the lease is 600 ms), or two voters that respond in turn.
const STALL_THRESHOLD: Duration = Duration::from_millis(200);

/// Monitors every core until dropped. The monitoring threads have a higher priority than keepers and leashes, which
/// therefore cannot delay them. If the kernel denies that priority, a busy core counts as stalled.
pub struct Stalls {
    found: Arc<StallLog>,
    _watch: Option<CoreWatch>,
}

impl Stalls {
    pub fn watch() -> Self {
        let found = Arc::<StallLog>::default();
        let slept = found.clone();
        let watch = CoreWatch::begin(Moment::now, move |from, to| slept.slept(from..to));
        Self { found, _watch: Some(watch) }
    }

    /// Discards the stalls recorded so far.
    pub fn forget(&self) {
        self.found.all().clear();
    }

    /// Returns the longest recorded stall and clears the record. Only stalls that endanger a lease are recorded.
    pub fn take(&self) -> Option<Duration> {
        self.found.all().drain(..).map(|stall| stall.end.since(stall.start)).max()
    }

    /// Whether a recorded stall overlaps `time`.
    pub fn met(&self, time: &Range<Moment>) -> bool {
        self.found.all().iter().any(|stall| stall.start < time.end && time.start < stall.end)
    }
}

/// The intervals in which a core was late by more than [`STALL_THRESHOLD`].
#[derive(Default)]
struct StallLog(Mutex<Vec<Range<Moment>>>);

impl StallLog {
    fn all(&self) -> MutexGuard<'_, Vec<Range<Moment>>> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records the interval between two wakeups of a monitoring thread, if it is a stall.
    fn slept(&self, time: Range<Moment>) {
        if time.end.since(time.start) > STALL_THRESHOLD + TICK {
            self.all().push(time);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn at(ms: u64) -> Moment {
        Moment(ms * 1_000_000)
    }

    #[test]
    fn long_stall_is_recorded_and_reported_once() {
        let stalls = Stalls { found: Arc::default(), _watch: None };
        stalls.found.slept(at(1000)..at(1200));
        assert!(!stalls.met(&(at(0)..at(9000))), "late, but bearably");
        stalls.found.slept(at(2000)..at(2500));
        stalls.found.slept(at(2100)..at(2400));
        assert!(
            stalls.met(&(at(1900)..at(2001))) && stalls.met(&(at(2200)..at(2300))) && stalls.met(&(at(2499)..at(3000)))
        );
        assert!(!stalls.met(&(at(1900)..at(2000))) && !stalls.met(&(at(2500)..at(3000))));
        assert_eq!((stalls.take(), stalls.take()), (Some(Duration::from_millis(500)), None));
    }
}
