//! The state that an in-place upgrade passes to the new binary.

use std::io::{Read, Seek};
use std::os::fd::{AsFd, RawFd};

use serde::{Deserialize, Serialize};

use crate::engine::base::codec;
use crate::host::clock::ClockState;
use crate::host::inherited::{Descriptors, take};
use crate::keeper::core::Snapshot;
use crate::keeper::daemon::event_loop::Daemon;
use crate::keeper::daemon::leashes::LeashesState;
use crate::keeper::daemon::storages::StoragesState;

/// The version of [`Inherited`] and of the protocols on its descriptors, and of nothing else. A binary that does not
/// support it declines before the upgrade begins.
pub(crate) const FORMAT: u32 = 1;

/// The keeper's complete state. Descriptors are stored as numbers.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Inherited {
    pub core: Snapshot,
    pub clock: ClockState,
    /// The lock that keeps other keepers out.
    pub lock: RawFd,
    /// Whether leashes have real-time scheduling.
    pub are_leashes_fifo: bool,
    pub leashes: LeashesState,
    pub unleased: LeashesState,
    pub storages: StoragesState,
}

impl Inherited {
    /// Reads the state from an inherited descriptor.
    ///
    /// # Errors
    /// The state cannot be read or decoded.
    pub fn read(number: RawFd) -> Result<Self, String> {
        let mut memory = std::fs::File::from(take(number).map_err(|errno| errno.desc().to_owned())?);
        let mut bytes = Vec::new();
        memory.rewind().and_then(|()| memory.read_to_end(&mut bytes)).map_err(|e| e.to_string())?;
        codec::decode(&bytes).map_err(|e| e.to_string())
    }
}

impl Daemon {
    /// Collects the state, or returns `None` while an operation is in progress.
    pub(super) fn inherited(&self, kept: &mut Descriptors) -> Option<Inherited> {
        if !self.inputs.is_empty() || self.has_backlog() {
            return None;
        }
        let core = self.core().snapshot()?;
        let leashes = self.leashes.state(kept)?;
        let unleased = self.unleased.state(kept)?;
        Some(Inherited {
            core,
            clock: self.clock.state(),
            lock: kept.add(self.lock.as_fd()),
            are_leashes_fifo: self.are_leashes_fifo,
            leashes,
            unleased,
            // Last, because this kills the LUN monitors.
            storages: self.storages.state()?,
        })
    }
}
