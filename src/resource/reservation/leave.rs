//! Giving a LUN up: this node's own key only, whoever else is registered; every step one command to the device.
//!
//! Each path ends its own registration. What is registered over a path that has died since can be ended by another one only,
//! by preempting its own key. An heir's registration stays, with its reservation: nothing on this node uses the LUN, and the
//! next owner takes it over.

use super::{Abort, PrFault, ReservationKey, Reservations, StepOutcome};

/// A LUN being given up.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct GiveUp {
    key: ReservationKey,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Look,
    /// This path's registration is the next to end.
    Unregister {
        path: usize,
        gathered: bool,
    },
    /// Is anything left?
    Confirm {
        gathered: bool,
    },
    /// A dead path's is: who wants to end it must be registered.
    Rejoin,
    Gather,
    Over,
}

impl GiveUp {
    /// Begins to give up what was taken under this key.
    pub fn new(key: ReservationKey) -> Self {
        Self { key, stage: Stage::Look }
    }

    /// Gives the device one command.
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
                // Whatever it says: it has ended, it was preempted, or it is not to be had over this path.
                let _ = lun.unregister(path, key);
                match path + 1 < lun.paths() {
                    true => Stage::Unregister { path: path + 1, gathered },
                    false => Stage::Confirm { gathered },
                }
            }
            Stage::Confirm { gathered } => {
                let keys = lun.keys()?;
                match (keys.contains(&key), gathered) {
                    (false, _) => Stage::Over,
                    // Whoever comes next ends it, and is not to be met here.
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
                // What it refuses is seen when it is looked for.
                let _ = lun.preempt(key, key, Abort::No);
                Stage::Unregister { path: 0, gathered: true }
            }
            Stage::Over => Stage::Over,
        })
    }
}

/// Gives up what was taken under this key. What somebody else has taken since is theirs.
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
