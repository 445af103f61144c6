//! Keeps blocking disk I/O off the async runtime's threads.

use std::io;
use std::time::Duration;

use futures::channel::oneshot;
use openraft::AsyncRuntime;

/// How blocking disk I/O is executed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum DiskTime {
    /// On dedicated threads.
    #[default]
    Threads,
    /// Inline, after this delay on the runtime's clock. For simulations, whose virtual time cannot account for threads.
    Simulated(Duration),
}

impl DiskTime {
    /// Runs slow or blocking work without blocking the runtime.
    ///
    /// # Errors
    /// When `work` fails, or its thread cannot be started.
    pub async fn aside<Rt: AsyncRuntime, T: Send + 'static>(
        self,
        work: impl FnOnce() -> io::Result<T> + Send + 'static,
    ) -> io::Result<T> {
        match self {
            DiskTime::Simulated(latency) => {
                Rt::sleep(latency).await;
                work()
            }
            DiskTime::Threads => {
                let (sender, receiver) = oneshot::channel();
                let run = move || drop(sender.send(work()));
                std::thread::Builder::new().name("pkgctl-snapshot".into()).spawn(run)?;
                receiver.await.unwrap_or_else(|_| Err(io::Error::other("the snapshot thread exited")))
            }
        }
    }
}
