//! Delays the owner's promotion while its copy is being stopped on purpose, as after `stop` or during a restart.
//!
//! The promotion would end together with that copy, and count as a failure. The copy's `stop_timeout` limits the delay.

use super::{Busy, Slot, Supervisor, Work};

impl Supervisor {
    /// Whether a copy is being stopped although it has not failed. A failed copy must not delay a failover.
    pub(crate) fn is_stopping_healthy_copy(&self) -> bool {
        let (Some(Busy::Stopping(name)), Some(work)) = (&self.busy, &self.work) else { return false };
        let is_copy = |slot: &Slot| slot.resource.name == *name && slot.resource.is_replicated();
        work.slots.iter().any(is_copy) && work.release_outcome.is_none() && !self.is_stopping_unhealthy(name)
    }

    /// Passes on [`Self::is_stopping_healthy_copy`] of the every-node resources.
    pub(crate) fn set_local_copy_stopping(&mut self, is_stopping: bool) {
        self.is_local_copy_stopping = is_stopping;
    }
}

impl Work {
    pub(super) fn awaits_copy(&self, slot: &Slot) -> bool {
        self.is_local_copy_stopping && slot.resource.is_replicated()
    }
}
