//! Keeps the outcomes of tests that are too expensive to run in every round of the background check.

use std::mem::discriminant;
use std::sync::{Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use tokio::time::timeout;

use super::CHECK_TIMEOUT;
use crate::engine::BootTime;
use crate::host::clock::boot_now;
use crate::package::{Cost, Outcome, ResourceName, Test};

const REPEAT_AFTER: Duration = Duration::from_secs(60);
const COSTLY_REPEAT_AFTER: Duration = Duration::from_secs(300);

struct Recent {
    test: Test,
    resource: Option<ResourceName>,
    outcome: Outcome,
    until: BootTime,
}

fn all() -> MutexGuard<'static, Vec<Recent>> {
    static ALL: Mutex<Vec<Recent>> = Mutex::new(Vec::new());
    ALL.lock().unwrap_or_else(PoisonError::into_inner)
}

/// Whether the test has a recent outcome, and that is a success.
pub(super) fn was_met(test: &Test) -> bool {
    let now = boot_now();
    all().iter().any(|recent| recent.test == *test && recent.outcome == Outcome::Met && now < recent.until)
}

/// Runs a test, unless `may_reuse` permits a recent outcome. `resource` is given if the outcome depends on it.
pub(super) async fn or_run(
    test: &Test,
    resource: Option<&ResourceName>,
    may_reuse: bool,
    run: impl Future<Output = Outcome>,
) -> Outcome {
    let is_same = |recent: &Recent| recent.test == *test && recent.resource.as_ref() == resource;
    let now = boot_now();
    if may_reuse && let Some(recent) = all().iter().find(|recent| is_same(recent) && now < recent.until) {
        return recent.outcome.clone();
    }
    let mut outcome =
        timeout(CHECK_TIMEOUT, run).await.unwrap_or_else(|_| Outcome::Unknown("the probe timed out".to_owned()));
    let mut all = all();
    // An error can contain a time or a process id, and each new text would be a log entry.
    if may_reuse
        && let Some(earlier) = all.iter().find(|recent| is_same(recent))
        && discriminant(&earlier.outcome) == discriminant(&outcome)
    {
        outcome = earlier.outcome.clone();
    }
    let lifetime =
        if test.cost() == Cost::High && outcome == Outcome::Met { COSTLY_REPEAT_AFTER } else { REPEAT_AFTER };
    all.retain(|recent| !is_same(recent) && now < recent.until + COSTLY_REPEAT_AFTER);
    all.push(Recent {
        test: test.clone(),
        resource: resource.cloned(),
        outcome: outcome.clone(),
        until: now + lifetime,
    });
    outcome
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::probe::Probe;

    #[tokio::test]
    async fn only_the_latest_success_counts_as_met() {
        let test = Test::Probe(Probe::Filesystem("recent".to_owned()));
        assert!(!was_met(&test));
        or_run(&test, None, false, async { Outcome::Met }).await;
        assert!(was_met(&test));
        or_run(&test, None, false, async { Outcome::Blocks("missing".to_owned(), "install it".to_owned()) }).await;
        assert!(!was_met(&test));
    }
}
