//! Releases a LUN by removing only this node's key. Each step is one command to the device.
//!
//! Each path unregisters itself. A failed path can be unregistered only through another path, by preempting the node's
//! own key. An heir keeps its registration and reservation until the next owner takes them over, although nothing on
//! this node uses the LUN any more.

use super::{Abort, PrFault, ReservationKey, Reservations, StepOutcome};

/// The state machine that releases a LUN.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct GiveUp {
    key: ReservationKey,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Look,
    /// Unregister this path.
    Unregister {
        path: usize,
        gathered: bool,
    },
    /// Check whether the key is still registered.
    Confirm {
        gathered: bool,
    },
    /// A failed path is still registered. Register a working path again, because only a registrant can preempt.
    Rejoin,
    Gather,
    Over,
}

impl GiveUp {
    /// Begins releasing a LUN that was acquired with this key.
    pub fn new(key: ReservationKey) -> Self {
        Self { key, stage: Stage::Look }
    }

    /// Sends one command to the device.
    pub fn step(&mut self, lun: &mut impl Reservations) -> StepOutcome<PrFault> {
        match self.act(lun) {
            Ok(stage) => self.stage = stage,
            Err(fault) => return StepOutcome::Failed(fault),
        }
        if self.stage == Stage::Over { StepOutcome::Done } else { StepOutcome::More }
    }

    fn act(&self, lun: &mut impl Reservations) -> Result<Stage, PrFault> {
        let key = self.key;
        Ok(match self.stage {
            Stage::Look if key.is_heir() || !lun.keys()?.contains(&key) => Stage::Over,
            Stage::Look => Stage::Unregister { path: 0, gathered: false },
            Stage::Unregister { path, gathered } => {
                // Errors are ignored: the path may be unregistered already, preempted or down.
                let _ = lun.unregister(path, key);
                if path + 1 < lun.paths() {
                    Stage::Unregister { path: path + 1, gathered }
                } else {
                    Stage::Confirm { gathered }
                }
            }
            Stage::Confirm { gathered } => {
                let keys = lun.keys()?;
                match (keys.contains(&key), gathered) {
                    (false, _) => Stage::Over,
                    // Another node is acquiring the LUN and will preempt this key. Do not race with it.
                    (true, false) if keys.iter().any(|other| *other != key) => Stage::Over,
                    (true, false) => Stage::Rejoin,
                    (true, true) => {
                        let why = "this node's key is still registered on an unresponsive path".to_owned();
                        return Err(PrFault::Failed { what: "unregister", why });
                    }
                }
            }
            Stage::Rejoin => {
                let joined = (0..lun.paths()).map(|path| lun.register(path, key)).find(Result::is_ok);
                joined.map_or(Stage::Confirm { gathered: true }, |_| Stage::Gather)
            }
            Stage::Gather => {
                // The `Confirm` stage detects a failure.
                let _ = lun.preempt(key, key, Abort::No);
                Stage::Unregister { path: 0, gathered: true }
            }
            Stage::Over => Stage::Over,
        })
    }
}

/// Releases a LUN that was acquired with this key. A later owner's registrations are not affected.
///
/// # Errors
/// The key may still be registered.
pub fn give_up(lun: &mut impl Reservations, key: ReservationKey) -> Result<(), PrFault> {
    let mut leaving = GiveUp::new(key);
    loop {
        match leaving.step(lun) {
            StepOutcome::More => {}
            StepOutcome::Done => return Ok(()),
            StepOutcome::Failed(fault) => return Err(fault),
        }
    }
}
