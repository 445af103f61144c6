//! SCSI persistent reservations: the device interface, and the protocol by which one ownership takes over a LUN from
//! another. All I/O goes through [`Reservations`].
//!
//! - [`key`]: encodes an ownership as a reservation key.
//! - [`take`]: acquires a LUN, one command at a time. [`leave`]: releases it.
//! - [`comeback`]: registers a path that recovers while the LUN is owned.
//! - `memory`: an in-memory LUN for tests.

pub(crate) mod comeback;
pub mod key;
pub mod leave;
#[cfg(test)]
pub(crate) mod memory;
pub mod take;
#[cfg(test)]
mod tests;

use std::fmt;

pub use comeback::PathOutcome;
pub(crate) use comeback::come_back;
pub use key::ReservationKey;
pub use leave::give_up;
pub use take::{Policy, StepOutcome, Take, TakeError, take};

/// The kinds of reservations, numbered as in `<linux/pr.h>`, which is not how SCSI numbers them.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
#[repr(u32)]
pub enum ReservationKind {
    /// Only the holder writes.
    WriteExclusive = 1,
    /// Only the holder reads and writes.
    ExclusiveAccess = 2,
    /// Only registrants write. pkgctl uses this kind, which is type 5 in SCSI.
    WriteExclusiveRegistrantsOnly = 3,
    /// Only registrants read and write.
    ExclusiveAccessRegistrantsOnly = 4,
    /// Like 3, but every registrant is a holder.
    WriteExclusiveAllRegistrants = 5,
    /// Like 4, but every registrant is a holder.
    ExclusiveAccessAllRegistrants = 6,
}

impl ReservationKind {
    /// The kind with this number in `<linux/pr.h>`.
    pub(crate) fn of_linux(number: u32) -> Option<Self> {
        Self::ALL.into_iter().find(|kind| *kind as u32 == number)
    }

    /// The kind with this SCSI type code (SPC, "persistent reservation types").
    pub(crate) fn of_scsi(number: u8) -> Option<Self> {
        let scsi = [1, 3, 5, 6, 7, 8];
        scsi.iter().position(|known| *known == number).map(|at| Self::ALL[at])
    }

    const ALL: [Self; 6] = [
        Self::WriteExclusive,
        Self::ExclusiveAccess,
        Self::WriteExclusiveRegistrantsOnly,
        Self::ExclusiveAccessRegistrantsOnly,
        Self::WriteExclusiveAllRegistrants,
        Self::ExclusiveAccessAllRegistrants,
    ];
}

impl fmt::Display for ReservationKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::WriteExclusive => "write exclusive",
            Self::ExclusiveAccess => "exclusive access",
            Self::WriteExclusiveRegistrantsOnly => "write exclusive, registrants only",
            Self::ExclusiveAccessRegistrantsOnly => "exclusive access, registrants only",
            Self::WriteExclusiveAllRegistrants => "write exclusive, all registrants",
            Self::ExclusiveAccessAllRegistrants => "exclusive access, all registrants",
        })
    }
}

/// A reservation as a device reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Reservation {
    /// The holder's key, or zero for the "all registrants" kinds.
    pub key: ReservationKey,
    pub kind: ReservationKind,
}

/// Whether a preemption also aborts the commands that the device has already accepted from the preempted node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Abort {
    /// PREEMPT AND ABORT: outstanding commands are aborted before the preemption completes.
    Yes,
    /// PREEMPT: a write accepted from the old owner may still reach the medium afterwards.
    No,
}

/// The failure of a persistent reservation command.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, thiserror::Error)]
pub enum PrFault {
    /// RESERVATION CONFLICT: this node's key or the victim's is not registered, or the reservation has another holder.
    #[error("{what}: reservation conflict")]
    Conflict {
        /// The command.
        what: &'static str,
    },
    /// The device, its driver or the kernel does not support the command.
    #[error("{what}: {why}")]
    Unsupported {
        /// The command.
        what: &'static str,
        /// The cause and the remedy.
        why: String,
    },
    /// Any other failure.
    #[error("{what}: {why}")]
    Failed {
        /// The command.
        what: &'static str,
        /// The error from the device or the kernel.
        why: String,
    },
}

/// One node's access to a LUN, over one or more paths. Each call is one command to the device.
///
/// A registration applies to one path, and writes over unregistered paths are rejected. All of a node's paths use the
/// same key. A method without a path argument uses any registered path that responds.
pub trait Reservations {
    /// The number of paths that may respond. They are numbered from 0.
    fn paths(&self) -> usize;

    /// Registers a path with a key, replacing any previous key.
    ///
    /// # Errors
    /// The command failed on this path. Other paths may still work.
    fn register(&mut self, path: usize, key: ReservationKey) -> Result<(), PrFault>;

    /// Removes a path's registration, and the reservation if that path holds it.
    ///
    /// # Errors
    /// [`PrFault::Conflict`] if it is not registered under that key.
    fn unregister(&mut self, path: usize, key: ReservationKey) -> Result<(), PrFault>;

    /// Reserves the LUN as "write exclusive, registrants only". Does nothing if the issuing path is already the holder.
    ///
    /// # Errors
    /// [`PrFault::Conflict`] if the key is not registered, or if another path is the holder, even a failed path of this
    /// node.
    fn reserve(&mut self, key: ReservationKey) -> Result<(), PrFault>;

    /// Removes the registrations with the key `victim`. If one of them held the reservation, it passes to this node.
    ///
    /// Preempting the node's own key unregisters all its other paths, including failed ones. Without a reservation, it
    /// also unregisters the issuing path.
    ///
    /// # Errors
    /// [`PrFault::Conflict`] if this node is not registered with `own`, or `victim` is not registered.
    fn preempt(&mut self, own: ReservationKey, victim: ReservationKey, abort: Abort) -> Result<(), PrFault>;

    /// Removes all registrations and the reservation. The protocol never uses this; it is for tests and repair.
    ///
    /// # Errors
    /// [`PrFault::Conflict`] if this node is not registered under that key.
    fn clear(&mut self, key: ReservationKey) -> Result<(), PrFault>;

    /// The registered keys. A key appears once for each registered path.
    ///
    /// # Errors
    /// The command failed.
    fn keys(&mut self) -> Result<Vec<ReservationKey>, PrFault>;

    /// The reservation, if there is one.
    ///
    /// # Errors
    /// The command failed.
    fn reservation(&mut self) -> Result<Option<Reservation>, PrFault>;
}

/// A LUN on whose individual paths this node can block its own I/O.
pub trait Gated: Reservations {
    /// Blocks a path, and ensures that none of this node's I/O is still in flight on it.
    ///
    /// # Errors
    /// The path may still carry I/O.
    fn bar(&mut self, path: usize) -> Result<(), PrFault>;

    /// Unblocks a path.
    ///
    /// # Errors
    /// The path remains blocked.
    fn admit(&mut self, path: usize) -> Result<(), PrFault>;
}
