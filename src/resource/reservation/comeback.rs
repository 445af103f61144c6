//! Registers a path that was down when the LUN was acquired and has since recovered. The path must be registered before
//! it carries writes, and must never carry those of a preempted owner.
//!
//! SCSI has no conditional registration, so the path is blocked throughout: block it, check that this ownership holds
//! the LUN, register, check again, and then either unblock or unregister it. An owner that stalls between these steps
//! and is preempted has at most registered an unused path, which it then unregisters. An owner that is preempted later
//! loses this registration with all its others.

use super::{Gated, PrFault, Reservation, ReservationKey, ReservationKind, StepOutcome};

/// The result of recovering a path.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum PathOutcome {
    /// The path is registered and in use.
    Admitted,
    /// This ownership no longer holds the LUN, so the path stays blocked.
    Overtaken,
}

/// The state machine that recovers one path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Comeback {
    key: ReservationKey,
    path: usize,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Stage {
    Bar,
    Look,
    Register(ReservationKey),
    Check(ReservationKey),
    Admit,
    Withdraw(ReservationKey),
    Over(PathOutcome),
}

impl Comeback {
    /// Begins recovering a path of a LUN that was acquired with this key.
    pub fn new(path: usize, key: ReservationKey) -> Self {
        Self { key, path, stage: Stage::Bar }
    }

    /// Sends one command to the device. A failure ends the attempt, and leaves the path blocked and possibly
    /// registered.
    pub fn step(&mut self, lun: &mut impl Gated) -> StepOutcome<PrFault> {
        match self.act(lun) {
            Ok(stage) => self.stage = stage,
            Err(fault) => return StepOutcome::Failed(fault),
        }
        if let Stage::Over(_) = self.stage { StepOutcome::Done } else { StepOutcome::More }
    }

    /// The outcome, once the recovery has finished.
    pub fn settled(&self) -> Option<PathOutcome> {
        match self.stage {
            Stage::Over(settled) => Some(settled),
            Stage::Bar | Stage::Look | Stage::Register(_) | Stage::Check(_) | Stage::Admit | Stage::Withdraw(_) => None,
        }
    }

    fn act(&self, lun: &mut impl Gated) -> Result<Stage, PrFault> {
        Ok(match self.stage {
            Stage::Bar => {
                lun.bar(self.path)?;
                Stage::Look
            }
            Stage::Look => match self.held(lun)? {
                Some(key) => Stage::Register(key),
                // An earlier attempt may have been killed after registering.
                None => Stage::Withdraw(self.key),
            },
            Stage::Register(key) => {
                lun.register(self.path, key)?;
                Stage::Check(key)
            }
            Stage::Check(key) => match self.held(lun)? {
                Some(_) => Stage::Admit,
                None => Stage::Withdraw(key),
            },
            Stage::Admit => {
                lun.admit(self.path)?;
                Stage::Over(PathOutcome::Admitted)
            }
            Stage::Withdraw(key) => match lun.unregister(self.path, key) {
                Ok(()) | Err(PrFault::Conflict { .. }) if key.is_heir() => Stage::Over(PathOutcome::Overtaken),
                Ok(()) | Err(PrFault::Conflict { .. }) => Stage::Withdraw(key.heir()),
                Err(fault) => return Err(fault),
            },
            Stage::Over(settled) => Stage::Over(settled),
        })
    }

    /// The key with which this ownership holds the reservation, if it does. A preemption transfers the reservation at
    /// the same moment that it removes this node's registrations.
    fn held(&self, lun: &mut impl Gated) -> Result<Option<ReservationKey>, PrFault> {
        let held = lun.reservation()?;
        let kind = ReservationKind::WriteExclusiveRegistrantsOnly;
        Ok(held.filter(|held| held.kind == kind && held.key.is_of(self.key)).map(|Reservation { key, .. }| key))
    }
}

/// Runs a path recovery to completion.
///
/// # Errors
/// A command failed. The path is blocked and may be registered, so the caller must retry.
pub(crate) fn come_back(lun: &mut impl Gated, path: usize, key: ReservationKey) -> Result<PathOutcome, PrFault> {
    let mut coming = Comeback::new(path, key);
    loop {
        match coming.step(lun) {
            StepOutcome::Failed(fault) => return Err(fault),
            StepOutcome::More | StepOutcome::Done => {}
        }
        if let Some(settled) = coming.settled() {
            return Ok(settled);
        }
    }
}
