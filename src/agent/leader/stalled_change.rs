//! Reports why a cluster change is pending, but only if the wait persists, since most waits are brief. No I/O.

use std::time::Duration;

use crate::engine::VoterTime;
use crate::engine::scheduling::planner::{ChangeStep, Waits};

/// How long a change must wait in one step before it is reported.
const REPORT_AFTER: Duration = Duration::from_secs(2);
/// The same for the retirement of a lease set. If a voter is down, each survey of the keepers takes a second.
const REPORT_RETIREMENT_AFTER: Duration = Duration::from_secs(5);
/// Interval between log messages about the same wait.
const REPORT_INTERVAL: Duration = Duration::from_secs(60);

/// The current wait, if any.
#[derive(Debug, Default)]
pub(super) struct StalledChange {
    wait: Option<Wait>,
}

#[derive(Debug)]
struct Wait {
    step: ChangeStep,
    since: VoterTime,
    logged_at: Option<VoterTime>,
    why: String,
}

impl StalledChange {
    /// Records the planner's latest reason. Returns it if a log message is due.
    pub(super) fn take(&mut self, waits: Option<Waits>, now: VoterTime) -> Option<&str> {
        let Some(Waits { step, why }) = waits else {
            self.wait = None;
            return None;
        };
        let since = self.wait.take().filter(|wait| wait.step == step).map(|wait| (wait.since, wait.logged_at));
        let (since, logged_at) = since.unwrap_or((now, None));
        let wait = self.wait.insert(Wait { step, since, logged_at, why });
        let delay = if step == ChangeStep::Retire { REPORT_RETIREMENT_AFTER } else { REPORT_AFTER };
        let due =
            now.since(since) >= delay && logged_at.is_none_or(|logged_at| now.since(logged_at) >= REPORT_INTERVAL);
        due.then(|| {
            wait.logged_at = Some(now);
            wait.why.as_str()
        })
    }

    /// Whether the wait has lasted longer than any step takes in a healthy cluster.
    pub(super) fn is_overdue(&self, now: VoterTime) -> bool {
        self.wait.as_ref().is_some_and(|wait| now.since(wait.since) >= REPORT_INTERVAL)
    }

    /// The reason to show in the status.
    pub(super) fn shown(&self) -> Option<String> {
        self.wait.as_ref().filter(|wait| wait.logged_at.is_some()).map(|wait| wait.why.clone())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn waits(step: ChangeStep, why: &str) -> Option<Waits> {
        Some(Waits { step, why: why.to_owned() })
    }

    #[test]
    fn wait_is_logged_after_a_delay_and_then_once_a_minute() {
        let mut stalled = StalledChange::default();
        let at = VoterTime::from_millis;
        assert_eq!(stalled.take(waits(ChangeStep::Add, "n3"), at(1000)), None);
        assert_eq!(stalled.take(waits(ChangeStep::Add, "n3, n4"), at(2999)), None);
        assert_eq!(stalled.shown(), None);
        assert_eq!(stalled.take(waits(ChangeStep::Add, "n4"), at(3000)), Some("n4"));
        assert_eq!(stalled.take(waits(ChangeStep::Add, "n5"), at(62_999)), None);
        assert_eq!(stalled.shown().as_deref(), Some("n5"), "what is shown is always the newest word");
        assert_eq!(stalled.take(waits(ChangeStep::Add, "n5"), at(63_000)), Some("n5"));
    }

    #[test]
    fn new_step_restarts_the_delay() {
        let mut stalled = StalledChange::default();
        let at = VoterTime::from_millis;
        stalled.take(waits(ChangeStep::Add, "n3"), at(0));
        assert!(stalled.take(waits(ChangeStep::Add, "n3"), at(2000)).is_some());
        assert_eq!(stalled.take(waits(ChangeStep::Retire, "n1"), at(2001)), None);
        assert_eq!(stalled.shown(), None);
        assert_eq!(stalled.take(waits(ChangeStep::Retire, "n1"), at(7000)), None);
        assert!(stalled.take(waits(ChangeStep::Retire, "n1"), at(7001)).is_some());
        assert_eq!(stalled.take(None, at(7002)), None);
        assert_eq!(stalled.shown(), None);
    }
}
