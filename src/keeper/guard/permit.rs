//! The first grant of an element, when there is no previous element for a compare-and-set. The keeper adds a *permit*,
//! which passes no traffic, and bounds its expiry by reading the clock afterwards. One batch then exchanges the permit
//! for the lease element.

use std::time::Duration;

use super::{Pace, Slice, horizon};
use crate::engine::HolderTime;

/// Minimum timeout of a permit, which must span two transactions.
const PERMIT_LEAST: Duration = Duration::from_millis(40);

/// A request for a permit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permitting {
    length: Duration,
}

/// A permit in the kernel, and its bound.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Permit {
    bound: HolderTime,
}

/// A request to exchange the permit for an element.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grant {
    bound: HolderTime,
    length: Duration,
}

impl Permitting {
    /// Decides the permit's length; none when too little of the lease is left to open anything.
    pub fn begin(now: HolderTime, t: HolderTime, pace: &Pace) -> Option<Self> {
        let length = pace.every.max(PERMIT_LEAST).min(pace.slice);
        (horizon(t) > now + length + 2 * pace.least_gain()).then_some(Self { length })
    }

    /// How long the permit lasts at most.
    pub fn length(&self) -> Duration {
        self.length
    }

    /// Records the kernel's acknowledgement. `after` must be read after it.
    pub fn permitted(self, after: HolderTime) -> Permit {
        Permit { bound: after + self.length }
    }
}

impl Permit {
    /// Decides the element's length; none when too little of the lease is left.
    pub fn grant(self, t: HolderTime, pace: &Pace) -> Option<Grant> {
        let length = pace.slice.min(horizon(t).since(self.bound));
        (length >= 2 * pace.least_gain()).then_some(Grant { bound: self.bound, length })
    }
}

impl Grant {
    /// How long the element lasts at most.
    pub fn length(&self) -> Duration {
        self.length
    }

    /// Records the exchange. `after` must be read after the acknowledgement. The permit had not expired, so the commit
    /// preceded its bound.
    pub fn granted(self, after: HolderTime) -> super::Renewed<Slice> {
        let bound = (self.bound + self.length).min(after + self.length);
        let slice = Slice::new(bound, after);
        if after > self.bound { super::Renewed::Late(slice) } else { super::Renewed::Held(slice) }
    }
}
