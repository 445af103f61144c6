//! Watches the agent's background tasks. The agent exits if an essential one ends, and is restarted while its keeper keeps the
//! packages running. Any other task is restarted after a panic, which `status` then reports.

use std::panic::AssertUnwindSafe;
use std::time::Duration;

use futures::FutureExt;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::warnings::{Topic, Warnings};
use crate::engine::base::backoff::Backoff;

const RESTART_DELAY: Backoff = Backoff { first: Duration::from_millis(100), max: Duration::from_secs(60) };

/// Dropping it cancels the tasks.
pub(super) struct Tasks {
    /// Each yields its name when it ends.
    essential: JoinSet<&'static str>,
    optional: JoinSet<()>,
    warnings: Warnings,
}

impl Tasks {
    pub(super) fn new(warnings: Warnings) -> Self {
        Self { essential: JoinSet::new(), optional: JoinSet::new(), warnings }
    }

    pub(super) fn essential(&mut self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        self.essential.spawn(AssertUnwindSafe(task).catch_unwind().map(move |_| name).boxed());
    }

    /// Runs the task that `start` creates, again after each panic, until it returns.
    pub(super) fn optional<F>(&mut self, name: &'static str, start: impl Fn() -> F + Send + 'static)
    where
        F: Future<Output = ()> + Send + 'static,
    {
        let warnings = self.warnings.clone();
        self.optional.spawn(async move {
            for crashes in 0.. {
                if AssertUnwindSafe(start()).catch_unwind().await.is_ok() {
                    return;
                }
                let warning = format!(
                    "the agent's {name} has crashed and was restarted. Please report this bug with the agent's log; restarting \
                     the agent clears this warning"
                );
                warnings.set(Topic::Crash(name), Some(warning));
                sleep(RESTART_DELAY.nth(crashes)).await;
            }
        }.boxed());
    }

    /// Waits until an essential task has ended, and returns its name.
    pub(super) async fn failed(&mut self) -> &'static str {
        match self.essential.join_next().await {
            Some(Ok(name)) => name,
            // The runtime is shutting down, or there is no such task.
            Some(Err(_)) | None => std::future::pending().await,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU32, Ordering};

    use super::*;

    #[tokio::test]
    async fn an_essential_task_that_panics_or_returns_is_reported() {
        let mut tasks = Tasks::new(Warnings::default());
        tasks.essential("healthy", std::future::pending());
        tasks.essential("listener", async { panic!("a bug") });
        assert_eq!(tasks.failed().await, "listener");
        tasks.essential("socket", async {});
        assert_eq!(tasks.failed().await, "socket");
    }

    #[tokio::test]
    async fn an_optional_task_is_restarted_after_a_panic_and_reported() {
        let warnings = Warnings::default();
        let mut tasks = Tasks::new(warnings.clone());
        let starts = Arc::new(AtomicU32::new(0));
        let counter = starts.clone();
        tasks.optional("notifier", move || {
            let earlier = counter.fetch_add(1, Ordering::Relaxed);
            async move { assert!(earlier >= 2, "a bug") }
        });
        tasks.optional.join_next().await.unwrap().unwrap();
        assert_eq!(starts.load(Ordering::Relaxed), 3);
        assert_matches!(&warnings.all()[..], [only] if only.cause.starts_with("the agent's notifier has crashed"));
        assert!(tasks.failed().now_or_never().is_none());
    }
}
