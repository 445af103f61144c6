//! Reads the kernel's clocks and derives holder time and voter time from them (lease rule 2).
//!
//! All other code receives times as arguments. `std::time::Instant` is unsuitable because it uses CLOCK_MONOTONIC,
//! which stops while the machine is suspended.

mod rates;
mod step;

use std::sync::{Mutex, MutexGuard, PoisonError};

use nix::time::{ClockId, clock_gettime};
use serde::{Deserialize, Serialize};

use crate::engine::base::time::{BootTime, HolderTime, VoterTime, WallMillis};

pub(crate) use rates::Rates;
pub(crate) use step::armed_at;
pub use step::{Now, Raw, advance};

/// A reading is *tight* if its first and last system calls are at most this far apart.
const TIGHT_NS: u64 = 20_000;
/// Attempts to get a tight reading. Preemption between the calls is rare and harmless.
const TRIES: u32 = 8;

/// The source of holder time and voter time. All threads of a process share one, because times from different `Clock`s
/// are not comparable.
#[derive(Debug)]
pub struct Clock {
    inner: Mutex<ClockState>,
}

/// A clock's complete state. It is passed across `exec` so that times before and after remain comparable.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClockState {
    last: Raw,
    now: Now,
    rates: Rates,
}

impl Clock {
    /// Starts at the machine's uptime.
    pub fn start() -> Self {
        let last = read();
        Self::resume(ClockState { last, now: Now::start(last), rates: Rates::start(last) })
    }

    /// Continues from a state saved during this boot.
    pub fn resume(state: ClockState) -> Self {
        Self { inner: Mutex::new(state) }
    }

    /// The state to pass to [`Clock::resume`].
    pub fn state(&self) -> ClockState {
        self.step().clone()
    }

    /// Reads the clocks. Call it after receiving a message that is to be evaluated, and before sending one that uses
    /// the result as t0 (rule 3).
    pub fn now(&self) -> Now {
        self.step().now
    }

    /// When to arm a kernel timer (CLOCK_BOOTTIME, absolute) for a deadline of the holder's clock: never later than the
    /// deadline, whichever of the two clocks runs faster.
    pub(crate) fn arm_at(&self, deadline: HolderTime) -> BootTime {
        let inner = self.step();
        armed_at(inner.now, deadline, inner.rates.shortening())
    }

    /// The relative difference between the rates of CLOCK_BOOTTIME and CLOCK_MONOTONIC_RAW over the last few seconds,
    /// if it exceeds rho/2 (heavy slewing). Positive if CLOCK_BOOTTIME is slower, which shortens armed deadlines.
    /// `status` reports the skew.
    pub(crate) fn skewed(&self) -> Option<f64> {
        self.step().rates.skewed()
    }

    /// The reading happens under the lock, so that steps are in the order of their readings.
    fn step(&self) -> MutexGuard<'_, ClockState> {
        // Poisoning is harmless: the state is plain data that is replaced last.
        let mut inner = self.inner.lock().unwrap_or_else(PoisonError::into_inner);
        let raw = read();
        let (now, last) = advance(inner.now, inner.last, raw);
        inner.rates.observe(raw);
        inner.now = now;
        inner.last = last;
        inner
    }
}

/// CLOCK_BOOTTIME now.
pub fn boot_now() -> BootTime {
    BootTime(nanos(ClockId::CLOCK_BOOTTIME))
}

/// CLOCK_MONOTONIC in microseconds, as in systemd's timestamps.
pub(crate) fn monotonic_us() -> u64 {
    nanos(ClockId::CLOCK_MONOTONIC) / 1000
}

/// The wall-clock time, for display.
pub(crate) fn wall_now() -> WallMillis {
    WallMillis(nanos(ClockId::CLOCK_REALTIME) / 1_000_000)
}

/// Reads all clocks, retrying if the reading is not tight.
fn read() -> Raw {
    let mut tries = 0;
    loop {
        let before = nanos(ClockId::CLOCK_BOOTTIME);
        let monotonic = nanos(ClockId::CLOCK_MONOTONIC);
        let raw = nanos(ClockId::CLOCK_MONOTONIC_RAW);
        let boot = nanos(ClockId::CLOCK_BOOTTIME);
        let width = boot.saturating_sub(before);
        tries += 1;
        if width <= TIGHT_NS || tries >= TRIES {
            let suspended = before.saturating_sub(monotonic);
            return Raw { boot, raw, suspended, tight: width <= TIGHT_NS };
        }
    }
}

fn nanos(clock: ClockId) -> u64 {
    // Fails only for a clock that does not exist; all four are older than every kernel that can run the leash.
    let at = clock_gettime(clock).expect("the kernel has this clock");
    let secs = u64::try_from(at.tv_sec()).unwrap_or(0);
    secs.saturating_mul(1_000_000_000).saturating_add(u64::try_from(at.tv_nsec()).unwrap_or(0))
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    #[test]
    fn readings_never_go_back_and_the_voter_never_runs_ahead_of_the_holder() {
        let clock = Clock::start();
        let first = clock.now();
        let mut last = first;
        for _ in 0..10_000 {
            let now = clock.now();
            assert!(now.holder >= last.holder && now.voter >= last.voter && now.boot >= last.boot);
            assert!(now.holder - first.holder >= now.boot - first.boot);
            assert!(now.voter - first.voter <= now.boot - first.boot);
            last = now;
        }
        assert!(last.boot > first.boot, "ten thousand readings take time");
    }

    #[test]
    fn a_deadline_is_armed_no_later_than_it_is() {
        let clock = Clock::start();
        let now = clock.now();
        let armed = clock.arm_at(now.holder + Duration::from_secs(1));
        assert!(armed <= clock.now().boot + Duration::from_secs(1));
        assert!(clock.arm_at(now.holder) <= clock.now().boot, "a deadline that has passed is armed in the past");
    }
}
