//! Limits restarts in place with a sliding window, and backs off so that a crash loop does not flood the node and the
//! log.

use std::collections::VecDeque;
use std::time::Duration;

use crate::engine::VoterTime;
use crate::engine::base::backoff::Backoff;

/// The minimum uptime of a stable run. To reset the backoff, a run must also last as long as the previous pause.
pub(crate) const STABLE_UPTIME: Duration = Duration::from_secs(1);
/// The pause before the second restart without a stable run. It doubles with each further one.
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(100), max: Duration::from_secs(10) };

/// The recent restarts of one resource. No more are stored than the limit passed to `allow`.
#[derive(Clone, Debug, Default)]
pub(super) struct Restarts {
    at: VecDeque<VoterTime>,
    /// When the resource last came up; `None` if that is unknown, as for an adopted one.
    up_since: Option<VoterTime>,
    /// The last pause, which may be zero; `None` before the first restart.
    pause: Option<Duration>,
    /// The end of the current pause.
    not_before: Option<VoterTime>,
}

impl Restarts {
    pub(super) fn record_start(&mut self, now: VoterTime) {
        self.up_since = Some(now);
    }

    /// When the resource will have been up for [`STABLE_UPTIME`], if its start time is known.
    pub(super) fn stable_at(&self) -> Option<VoterTime> {
        self.up_since.map(|since| since + STABLE_UPTIME)
    }

    /// Counts a restart and returns the pause before it, which is usually zero. Returns `None` if the limit is reached.
    pub(super) fn allow(&mut self, limit: u32, window: Duration, now: VoterTime) -> Option<Duration> {
        while self.at.front().is_some_and(|t| now.since(*t) > window) {
            self.at.pop_front();
        }
        if self.at.len() >= usize::try_from(limit).unwrap_or(usize::MAX) {
            return None;
        }
        self.at.push_back(now);
        let long_enough = STABLE_UPTIME.max(self.pause.unwrap_or_default());
        let was_stable = self.up_since.take().is_none_or(|since| now.since(since) >= long_enough);
        let pause = match self.pause {
            Some(last) if !was_stable => BACKOFF.after(last),
            Some(_) | None => Duration::ZERO,
        };
        self.pause = Some(pause);
        self.not_before = (!pause.is_zero()).then(|| now + pause);
        Some(pause)
    }

    /// The end of the current pause, if any.
    pub(super) fn pause_ends(&self) -> Option<VoterTime> {
        self.not_before
    }

    /// Clears the pause if it has elapsed.
    pub(super) fn end_pause(&mut self, now: VoterTime) {
        self.not_before.take_if(|at| *at <= now);
    }

    /// When each restart that is still within the window leaves it, in order.
    pub(super) fn expiries(&self, window: Duration, now: VoterTime) -> impl Iterator<Item = VoterTime> {
        self.at.iter().map(move |at| *at + window).filter(move |expiry| now < *expiry)
    }

    /// The number of restarts within the window.
    pub(super) fn count(&self) -> usize {
        self.at.len()
    }
}
