//! Raft health check. The agent reports to its keeper as alive only while Raft works or is merely awaiting an election.

use std::sync::{Mutex, PoisonError};
use std::time::Duration;

use openraft::AsyncRuntime;
use openraft::async_runtime::Instant;

use super::consensus::Consensus;
use super::peers::Peers;
use super::store::log::LogStore;
use crate::engine::LogIndex;

/// A disk that is unresponsive for this long is treated like a failed one.
pub(crate) const STALL_MAX: Duration = Duration::from_secs(5);

/// Why the agent must not report as alive.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum Unfit {
    /// Raft or the store has failed permanently.
    #[error("{why}")]
    Failed { why: String },
    #[error("the disk has been unresponsive for {0:?}")]
    Stalled(Duration),
    /// This node has not applied all committed entries.
    #[error("this node has applied only {applied} of {committed} committed log entries")]
    Behind { applied: LogIndex, committed: LogIndex },
}

impl<Rt: AsyncRuntime, P: Peers> Consensus<Rt, P> {
    /// Checks that the store is responsive and, if a leader is known, that all committed entries are applied. The check
    /// can fail transiently under load, so the agent calls it often and considers the last five seconds.
    ///
    /// # Errors
    /// The first condition that is not met.
    pub fn fit(&self) -> Result<(), Unfit> {
        let status = self.status();
        if let Some(why) = status.fatal {
            return Err(Unfit::Failed { why });
        }
        self.inner.stall.check()?;
        let applied = status.applied.unwrap_or_default();
        let committed = status.committed.unwrap_or_default();
        if status.leader.is_some() && applied < committed {
            return Err(Unfit::Behind { applied, committed });
        }
        Ok(())
    }

    /// The cause, if the disk is full, has failed or hangs.
    pub(crate) fn disk_fault(&self) -> Option<String> {
        let failure = self.inner.health.fault().map(|fault| format!("the state disk has failed: {}", fault.why));
        let stall = || format!("the state disk has not completed a write for more than {STALL_MAX:?}");
        failure.or_else(|| self.inner.stall.check().is_err().then(stall))
    }
}

/// Detects a disk that accepts writes but never completes them.
pub(super) struct StallWatch<Rt: AsyncRuntime> {
    log: LogStore,
    /// The number of completed operations when a pending one was first observed, and the time of that observation.
    seen: Mutex<Option<(u64, Rt::Instant)>>,
}

impl<Rt: AsyncRuntime> StallWatch<Rt> {
    pub(super) fn new(log: LogStore) -> Self {
        Self { log, seen: Mutex::new(None) }
    }

    pub(super) fn check(&self) -> Result<(), Unfit> {
        let (queued, answered) = self.log.progress();
        let mut seen = self.seen.lock().unwrap_or_else(PoisonError::into_inner);
        if queued == answered {
            *seen = None;
            return Ok(());
        }
        match *seen {
            Some((then, since)) if then == answered => {
                let waited = since.elapsed();
                if waited > STALL_MAX { Err(Unfit::Stalled(waited)) } else { Ok(()) }
            }
            Some(_) | None => {
                *seen = Some((answered, Rt::Instant::now()));
                Ok(())
            }
        }
    }
}
