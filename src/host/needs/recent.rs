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

/// Which recent outcomes make a run unnecessary.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Reuse {
    Never,
    Success,
    Any,
}

impl Reuse {
    fn accepts(self, outcome: &Outcome) -> bool {
        match self {
            Self::Never => false,
            Self::Success => *outcome == Outcome::Met,
            Self::Any => true,
        }
    }
}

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

/// Runs a test, unless `reuse` accepts a recent outcome. `resource` is given if the outcome depends on it.
pub(super) async fn or_run(
    test: &Test,
    resource: Option<&ResourceName>,
    reuse: Reuse,
    run: impl Future<Output = Outcome>,
) -> Outcome {
    let is_same = |recent: &Recent| recent.test == *test && recent.resource.as_ref() == resource;
    let now = boot_now();
    let is_usable = |recent: &Recent| is_same(recent) && now < recent.until && reuse.accepts(&recent.outcome);
    if let Some(recent) = all().iter().find(|recent| is_usable(recent)) {
        return recent.outcome.clone();
    }
    let mut outcome =
        timeout(CHECK_TIMEOUT, run).await.unwrap_or_else(|_| Outcome::Unknown("the probe timed out".to_owned()));
    let mut all = all();
    // An error can contain a time or a process id, and each new text would be a log entry.
    if reuse == Reuse::Any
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
    async fn the_policy_decides_which_outcome_is_reused() {
        let test = Test::Probe(Probe::Filesystem("recent".to_owned()));
        let blocks = Outcome::Blocks("missing".to_owned(), "install it".to_owned());
        for (reuse, result, expected) in [
            (Reuse::Any, &blocks, &blocks),
            (Reuse::Any, &Outcome::Met, &blocks),
            (Reuse::Success, &Outcome::Met, &Outcome::Met),
            (Reuse::Success, &blocks, &Outcome::Met),
            (Reuse::Never, &blocks, &blocks),
        ] {
            assert_eq!(or_run(&test, None, reuse, async { result.clone() }).await, *expected);
        }
    }
}
