//! Saves and restores a leash's handle for an in-place upgrade.

use std::os::fd::{AsFd, OwnedFd, RawFd};

use serde::{Deserialize, Serialize};

use super::fault::LeashError;
use super::tether::{Ends, Leash, OpId, Stage, system};
use crate::engine::base::time::BootTime;
use crate::host::inherited::{Descriptors, take};
use crate::host::packets::Packets;
use crate::host::process::Process;

/// The state of a leash with no pending requests. Descriptors are stored as numbers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeashState {
    process: RawFd,
    init: RawFd,
    control: RawFd,
    exec: RawFd,
    running: Vec<(u64, RawFd)>,
    next_op: u64,
    fifo: bool,
}

impl Leash {
    /// The upgrade state, or `None` while the leash is starting, is dying or has pending events.
    pub fn state(&self, kept: &mut Descriptors) -> Option<LeashState> {
        let is_whole = self.stage == Stage::Alive && self.ended.is_none() && self.control.open && self.exec.open;
        if !is_whole || self.killed || !self.events.is_empty() {
            return None;
        }
        let init = self.init.as_ref()?;
        Some(LeashState {
            process: kept.add(self.process.as_fd()),
            init: kept.add(init.as_fd()),
            control: kept.add(self.control.socket.as_fd()),
            exec: kept.add(self.exec.socket.as_fd()),
            running: self.running.iter().map(|(op, process)| (op.0, kept.add(process.as_fd()))).collect(),
            next_op: self.next_op,
            fifo: self.fifo,
        })
    }

    /// Restores the handle. `armed` is the leash's current deadline.
    ///
    /// # Errors
    /// [`LeashError::System`]. The leash does not survive.
    pub fn resume(state: &LeashState, armed: BootTime) -> Result<Self, LeashError> {
        let own = |number: RawFd| -> Result<OwnedFd, LeashError> { take(number).map_err(system("take over a leash")) };
        let ends = Ends::of(Packets::from_fd(own(state.control)?), Packets::from_fd(own(state.exec)?));
        let mut leash = Self::over(Process::from_fd(own(state.process)?), ends, armed)?;
        let init = Process::from_fd(own(state.init)?);
        leash.watch(&init)?;
        leash.init = Some(init);
        for (op, process) in &state.running {
            leash.running.insert(OpId(*op), Process::from_fd(own(*process)?));
        }
        (leash.next_op, leash.fifo) = (state.next_op, state.fifo);
        Ok(leash)
    }
}
