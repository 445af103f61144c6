//! Permanent store failure, with a message for the operator and a notification for the agent.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::{Arc, OnceLock};

/// The failure of an open store. It is permanent: after a failed fsync the disk's contents are unknown, and a retry
/// would report success for lost data.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "the store in {} failed while {doing}: {why}. Acknowledged writes are safe; this node no longer writes, votes or \
     leads. Except in two-node mode, it stops its packages, and kills any that still run when its lease expires. {}",
    .dir.display(), self.remedy()
)]
pub struct StoreFailure {
    /// The store's directory.
    pub dir: PathBuf,
    /// The operation that failed.
    pub doing: &'static str,
    /// The underlying error.
    pub why: String,
    /// Whether the disk was full.
    pub full: bool,
}

impl StoreFailure {
    fn remedy(&self) -> &'static str {
        if self.full {
            "Free space on that filesystem, then restart pkgctl-agent on this node"
        } else {
            "Check the disk (dmesg). If it is healthy, restart pkgctl-agent on this node. Otherwise replace it, run \
             `pkgctl cluster remove` for this node on another member, and rejoin as a new node with `pkgctl cluster \
             join`"
        }
    }
}

/// Whether a store still works; shared by everything that uses it.
#[derive(Clone, Debug)]
pub struct Health {
    dir: Arc<Path>,
    fault: Arc<OnceLock<StoreFailure>>,
    alarm: async_channel::Sender<()>,
    raised: async_channel::Receiver<()>,
}

impl Health {
    /// The health of a working store in `dir`.
    pub fn new(dir: &Path) -> Self {
        let (alarm, raised) = async_channel::bounded(1);
        Self { dir: dir.into(), fault: Arc::default(), alarm, raised }
    }

    /// Checks that the store has not failed.
    ///
    /// # Errors
    /// The first failure, on every later call.
    pub fn check(&self) -> Result<(), StoreFailure> {
        self.fault.get().map_or(Ok(()), |fault| Err(fault.clone()))
    }

    /// The fault, if there is one.
    pub fn fault(&self) -> Option<StoreFailure> {
        self.fault.get().cloned()
    }

    /// Marks the store as failed. Only the first failure is recorded.
    pub fn fail(&self, doing: &'static str, why: &io::Error) -> StoreFailure {
        let full = matches!(why.kind(), io::ErrorKind::StorageFull | io::ErrorKind::QuotaExceeded);
        let made = || {
            let fault = StoreFailure { dir: self.dir.to_path_buf(), doing, why: why.to_string(), full };
            tracing::error!("{fault}");
            fault
        };
        let fault = self.fault.get_or_init(made).clone();
        self.alarm.close();
        fault
    }

    /// Waits until the store fails.
    pub async fn failed(&self) -> StoreFailure {
        loop {
            if let Some(fault) = self.fault() {
                return fault;
            }
            // Closed only by `fail`, after the fault is set; nothing is ever sent.
            let _closed = self.raised.recv().await;
        }
    }
}

impl From<StoreFailure> for io::Error {
    fn from(fault: StoreFailure) -> Self {
        io::Error::other(fault)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use openraft::AsyncRuntime;
    use sim_runtime::SimRuntime;

    use super::*;

    #[test]
    fn first_failure_is_kept_and_gives_the_remedy() {
        let health = Health::new(Path::new("/x"));
        assert_eq!(health.check(), Ok(()));
        health.fail("making the log durable", &io::Error::from_raw_os_error(libc::ENOSPC));
        let second = health.fail("something else", &io::Error::from_raw_os_error(libc::EIO));
        assert_eq!(second.doing, "making the log durable");
        let said = second.to_string();
        assert!(said.contains("/x") && said.contains("Free space") && said.contains("restart pkgctl-agent"), "{said}");
    }

    #[test]
    fn failure_wakes_waiters() {
        let health = Health::new(Path::new("/x"));
        SimRuntime::with_seed(1).block_on(async {
            let waiting = health.clone();
            let waiter = SimRuntime::spawn(async move { waiting.failed().await });
            SimRuntime::sleep(Duration::from_secs(1)).await;
            health.fail("testing", &io::Error::from_raw_os_error(libc::EIO));
            assert!(!waiter.await.unwrap().full);
        });
    }
}
