//! Tells the worker how recently the lease was renewed.
//!
//! A guest whose clock stopped during a pause believes that it still has the lease. A granted renewal proves that it had the
//! lease when the renewal was sent, so the worker reacts to an event only after the grant of a renewal that was sent later.

use std::sync::atomic::{AtomicU64, Ordering};

use crate::engine::HolderTime;

const NEVER: HolderTime = HolderTime(u64::MAX);

/// Shared without a lock, because the keeper's loop must not wait for the worker.
pub(super) struct Renewals {
    sent: AtomicU64,
    awaited: AtomicU64,
}

impl Default for Renewals {
    fn default() -> Self {
        Self { sent: AtomicU64::new(NEVER.0), awaited: AtomicU64::new(NEVER.0) }
    }
}

impl Renewals {
    /// Records when the latest granted renewal was sent. Returns whether the worker is waiting for it.
    pub fn record(&self, sent: HolderTime) -> bool {
        self.sent.swap(sent.0, Ordering::SeqCst) != sent.0 && self.awaited.load(Ordering::SeqCst) < sent.0
    }

    /// When the latest granted renewal was sent.
    pub fn latest(&self) -> HolderTime {
        HolderTime(self.sent.load(Ordering::SeqCst))
    }

    /// Asks to be woken by a renewal that is sent after `time`. Returns whether there already is one.
    pub(crate) fn await_after(&self, time: Option<HolderTime>) -> bool {
        let time = time.unwrap_or(NEVER);
        self.awaited.store(time.0, Ordering::SeqCst);
        time < self.latest()
    }
}
