//! Schedules the renewals of one nftables set element, and tracks `B`, the proven upper bound of its expiry.

use std::time::Duration;

use super::{Pace, horizon};
use crate::engine::HolderTime;

/// An element in the kernel.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Slice {
    bound: HolderTime,
    renewed_at: HolderTime,
}

/// What to do about an element now.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Next {
    Renew(Renewal),
    /// Check again by this time, or when T moves.
    Wait(HolderTime),
    /// The bound has passed, so the element has expired.
    Lapsed,
}

/// A request to delete and re-add the element in one batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Renewal {
    length: Duration,
}

/// The result of a commit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Renewed<S> {
    /// The acknowledgement came in time, so the element remains valid.
    Held(S),
    /// The acknowledgement came after the bound. The caller must delete the element immediately and report it.
    Late(S),
}

impl Slice {
    pub(super) fn new(bound: HolderTime, renewed_at: HolderTime) -> Self {
        Self { bound, renewed_at }
    }

    /// The proven upper bound of the expiry.
    pub fn bound(&self) -> HolderTime {
        self.bound
    }

    /// Decides the next step. While whole slices fit before T, renewals come every `slice/6`. Without acks, the bound
    /// approaches `T − j` in halving steps, because a renewal gains time only once the element has less than half of
    /// the remaining lease left.
    pub fn next(&self, now: HolderTime, t: HolderTime, pace: &Pace) -> Next {
        if now >= self.bound {
            return Next::Lapsed;
        }
        let length = pace.slice.min(horizon(t).since(self.bound));
        let due = if length == pace.slice {
            // The element is shorter than a slice if the lease time has just been raised.
            self.renewed_at + pace.every.min(self.bound.since(self.renewed_at) / 2)
        } else if length < 2 * pace.least_gain() {
            self.bound
        } else {
            // From this time on, `now + length` exceeds the bound by at least the minimum gain.
            (self.bound + pace.least_gain()).back(length)
        };
        if due <= now && length >= 2 * pace.least_gain() {
            Next::Renew(Renewal { length })
        } else {
            Next::Wait(if length == pace.slice { due } else { due.min(now + pace.tight) }.min(self.bound))
        }
    }

    /// Records a renewal, which can only have committed before the old bound. `after` must be read after the
    /// acknowledgement.
    pub fn renewed(&mut self, renewal: Renewal, after: HolderTime) -> Renewed<()> {
        let late = after > self.bound;
        self.bound = (self.bound + renewal.length).min(after + renewal.length);
        self.renewed_at = after;
        if late { Renewed::Late(()) } else { Renewed::Held(()) }
    }

    /// Records a renewal with an unknown outcome. The bound assumes that it committed.
    pub fn unknown(&mut self, renewal: Renewal, after: HolderTime) {
        self.bound = (self.bound + renewal.length).min(after + renewal.length);
    }
}

impl Renewal {
    /// How long the element lasts at most, from the commit.
    pub fn length(&self) -> Duration {
        self.length
    }
}
