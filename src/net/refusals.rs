//! Rate-limits the logging of refused connections. The first is logged immediately, and the rest in one summary per
//! interval.

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

/// The interval between summaries.
pub(crate) const TELL_EVERY: Duration = Duration::from_secs(10);
/// The interval between summaries of connections from removed nodes.
pub(crate) const TELL_REMOVED_EVERY: Duration = Duration::from_secs(60);

#[derive(Debug, Default)]
struct State {
    /// A line has been logged in this interval.
    has_logged: bool,
    /// The number of refusals not yet logged, of which `last` is the most recent.
    suppressed: u64,
    last: String,
}

/// Refusals of one port.
#[derive(Clone, Debug, Default)]
pub(crate) struct Refusals(Arc<Mutex<State>>);

impl Refusals {
    /// Records a refusal.
    pub fn add(&self, there: SocketAddr, what: &str) {
        if let Some(line) = self.line_of(there, what) {
            tracing::info!("{line}");
        }
    }

    /// Logs the summary. Call it once per `interval`.
    pub fn tell(&self, interval: Duration) {
        if let Some(line) = self.line_of_interval(interval) {
            tracing::info!("{line}");
        }
    }

    fn line_of(&self, there: SocketAddr, what: &str) -> Option<String> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let line = format!("{there}: {what}");
        if !std::mem::replace(&mut state.has_logged, true) {
            return Some(line);
        }
        state.suppressed += 1;
        state.last = line;
        None
    }

    fn line_of_interval(&self, interval: Duration) -> Option<String> {
        let mut state = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        let suppressed = std::mem::take(&mut state.suppressed);
        state.has_logged = suppressed > 0;
        let last = std::mem::take(&mut state.last);
        (suppressed > 0).then(|| {
            format!("{suppressed} more connections were refused within {interval:?}; the last was from {last}")
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_first_refusal_is_logged_immediately_and_the_rest_are_summarised() {
        let refusals = Refusals::default();
        let there = SocketAddr::from(([10, 0, 0, 9], 5));
        assert_eq!(refusals.line_of(there, "no"), Some("10.0.0.9:5: no".to_owned()));
        for _ in 0..1000 {
            assert_eq!(refusals.line_of(there, "again"), None);
        }
        let line = refusals.line_of_interval(TELL_EVERY).unwrap();
        assert!(line.contains("1000 more") && line.ends_with("10.0.0.9:5: again"), "{line}");
        assert_eq!(refusals.line_of(there, "still"), None, "the interval had its line");
        assert!(refusals.line_of_interval(TELL_EVERY).is_some());
        assert_eq!(refusals.line_of_interval(TELL_EVERY), None);
        assert!(refusals.line_of(there, "later").is_some(), "after a quiet interval it is told at once again");
    }
}
