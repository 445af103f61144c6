//! Computes the timeouts of the guard's nftables elements (rules 22 and 23). It does no I/O and takes the time as an
//! argument.
//!
//! The kernel counts an element's timeout from the commit, and the keeper may be paused between any two instructions.
//! The keeper therefore knows only an upper bound `B` on the element's expiry. Every request is a compare-and-set that
//! fails once the element has expired, so it commits before `B` or not at all. A new timeout of `s = min(slice, (T − j)
//! − B)` thus cannot end after `T − j`, wherever the keeper was paused.
//!
//! - [`Pace`]: the longest timeout (a *slice*) and the renewal interval.
//! - [`Permit`]: the first grant.
//! - [`Slice`]: an open element.
//!
//! While the voters do not answer, an element is renewed only when its timeout is below half the remaining lease.

mod permit;
mod slice;

use std::time::Duration;

pub use permit::{Grant, Permit, Permitting};
pub use slice::{Next, Renewal, Renewed, Slice};

use crate::engine::HolderTime;
use crate::engine::base::profile::{KERNEL_LATENESS, RHO_PERMILLE};
use crate::package::Millis;

/// The length of a slice as a percentage of the ttl.
const SLICE_PERCENT: u32 = 40;
/// Renewals per slice while the lease is being renewed.
const RENEWALS_PER_SLICE: u32 = 6;
/// Longest interval between checks of an element while acks are missing.
const TIGHT: Duration = Duration::from_millis(30);

/// The slice length and renewal intervals, derived from the session's ttl.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Pace {
    /// The longest timeout requested. It must outlast other nftables transactions in the network namespace, which block
    /// renewals (0.2–0.63 s were measured).
    pub slice: Duration,
    /// Time between renewals while T is far enough ahead for whole slices.
    pub every: Duration,
    /// Time between checks once a whole slice no longer fits.
    pub tight: Duration,
}

impl Pace {
    pub fn of(ttl: Millis) -> Self {
        let slice = ttl.duration() * SLICE_PERCENT / 100;
        let every = slice / RENEWALS_PER_SLICE;
        Self { slice, every, tight: every.min(TIGHT) }
    }

    /// The smallest extension that is worth a transaction.
    fn least_gain(&self) -> Duration {
        self.tight / 2
    }
}

/// The time by which elements must expire: T minus the maximum timer latency (rule 22).
pub(crate) fn horizon(t: HolderTime) -> HolderTime {
    t.back(KERNEL_LATENESS)
}

/// The kernel timeout that keeps an element for at most `length` on the holder's clock. The kernel counts jiffies of
/// CLOCK_MONOTONIC, which may run slow by rho/2, or by the measured fraction `slow` if that is larger (rule 2). The
/// result is rounded down to milliseconds. Zero means "too short to request", never "no timeout".
pub fn kernel_timeout(length: Duration, slow: f64) -> Duration {
    let allowed = f64::from(u32::try_from(RHO_PERMILLE).unwrap_or(u32::MAX)) / 2000.0;
    let shortened = length.mul_f64(1.0 - slow.max(allowed).min(1.0));
    Duration::from_millis(u64::try_from(shortened.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
