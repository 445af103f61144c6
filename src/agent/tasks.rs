//! Spawns the agent's tasks, and reports the first that panics. The agent must then exit, because the loop would wait for that
//! task's result for ever.

use std::panic::AssertUnwindSafe;
use std::sync::Arc;

use async_channel::{Receiver, Sender};
use futures::FutureExt;
use futures::future::BoxFuture;
use openraft::AsyncRuntime;

/// The `Arc` keeps [`Agent`](super::Agent) `Unpin`, which a receiver is not.
#[derive(Clone)]
pub(crate) struct Tasks(Arc<(Sender<&'static str>, Receiver<&'static str>)>);

impl Default for Tasks {
    fn default() -> Self {
        Self(Arc::new(async_channel::bounded(1)))
    }
}

impl Tasks {
    pub(crate) fn spawn<Rt: AsyncRuntime>(&self, name: &'static str, task: impl Future<Output = ()> + Send + 'static) {
        drop(Rt::spawn(self.clone().watch(name, task.boxed())));
    }

    async fn watch(self, name: &'static str, task: BoxFuture<'static, ()>) {
        if AssertUnwindSafe(task).catch_unwind().await.is_err() {
            self.report_failure(name);
        }
    }

    pub(crate) fn report_failure(&self, name: &'static str) {
        // A full channel already holds an earlier failure.
        let _ = self.0.0.try_send(name);
    }

    /// Waits until a task has failed, and returns its name.
    pub(crate) async fn failed(&self) -> &'static str {
        self.0.1.recv().await.unwrap_or_default()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_task_that_panics_is_reported() {
        let tasks = Tasks::default();
        tasks.clone().watch("first", async {}.boxed()).now_or_never();
        assert_eq!(tasks.failed().now_or_never(), None);
        tasks.clone().watch("second", async { panic!("a bug") }.boxed()).now_or_never();
        assert_eq!(tasks.failed().now_or_never(), Some("second"));
    }
}
