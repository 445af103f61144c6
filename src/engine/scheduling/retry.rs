//! The backoff before a package is retried on a node where it failed. It doubles with each failure, and uses the
//! leader's clock because safety does not depend on it. Resource failures never halt a package, because their cause may
//! be temporary.

use serde::{Deserialize, Serialize};

use crate::engine::WallMillis;
use crate::engine::base::backoff::Backoff;
use crate::package::Millis;

/// Pause after the first failure.
const PAUSE_MIN: Millis = Millis(1000);
/// Longest pause.
pub(crate) const PAUSE_MAX: Millis = Millis(60_000);
const BACKOFF: Backoff = Backoff { first: PAUSE_MIN.duration(), max: PAUSE_MAX.duration() };
/// The backoff resets after this long without a failure.
pub(in crate::engine) const RESET_AFTER: Millis = Millis(10 * 60 * 1000);

/// Consecutive failures of one package on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Failures {
    pub count: u32,
    /// The time of the latest failure.
    pub last: WallMillis,
}

impl Failures {
    /// Counts a failure, restarting the count if the previous one is old.
    pub(crate) fn one_more(before: Option<Self>, now: WallMillis) -> Self {
        let recent = before.filter(|streak| now.0.saturating_sub(streak.last.0) < RESET_AFTER.0);
        Self { count: recent.map_or(1, |streak| streak.count.saturating_add(1)), last: now }
    }

    /// The backoff before the node is retried.
    pub fn pause(&self) -> Millis {
        BACKOFF.nth(self.count.saturating_sub(1)).into()
    }
}

/// Whether `pause` has elapsed. The timestamps can come from different nodes' wall clocks, so a clock that went back by
/// more than `pause` also ends the wait.
pub fn is_over(pause: Millis, since: WallMillis, now: WallMillis) -> bool {
    now.0.saturating_sub(since.0) >= pause.0 || since.0.saturating_sub(now.0) > pause.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn pauses_double_up_to_a_minute_and_reset_after_a_quiet_period() {
        let mut streak = None;
        let mut pauses = Vec::new();
        for at in 0..40 {
            let failures = Failures::one_more(streak, WallMillis(at * 60_000));
            pauses.push(failures.pause().0 / 1000);
            streak = Some(failures);
        }
        assert_eq!(pauses[..8], [1, 2, 4, 8, 16, 32, 60, 60]);
        assert!(pauses[8..].iter().all(|pause| *pause == 60));
        let later = Failures::one_more(streak, WallMillis(39 * 60_000 + RESET_AFTER.0));
        assert_eq!(later.pause(), PAUSE_MIN);
    }

    #[test]
    fn a_backward_clock_jump_ends_the_pause() {
        assert!(!is_over(Millis(1000), WallMillis(5000), WallMillis(5999)));
        assert!(is_over(Millis(1000), WallMillis(5000), WallMillis(6000)));
        assert!(!is_over(Millis(1000), WallMillis(5000), WallMillis(4500)));
        assert!(is_over(Millis(1000), WallMillis(5000), WallMillis(3000)));
    }
}
