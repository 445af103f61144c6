//! Instants, sleeps and timeouts on the virtual clock.

use std::ops::{Add, AddAssign, Sub, SubAssign};
use std::pin::Pin;
use std::sync::{Arc, Mutex, Weak};
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use openraft_rt::Instant;

use crate::executor::{self, State, TimerKey, lock};

/// A point in virtual time.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct SimInstant(Duration);

impl SimInstant {
    /// Not zero, because openraft subtracts timeouts from the current time.
    pub(crate) const START: Self = Self(Duration::from_hours(24));
}

/// The virtual time since the runtime was created, or zero outside `block_on`.
pub fn elapsed() -> Duration {
    executor::try_current().map_or(Duration::ZERO, |state| lock(&state).now - SimInstant::START)
}

impl Instant for SimInstant {
    fn now() -> Self {
        executor::with_state(|state| state.now)
    }

    fn checked_add(&self, duration: Duration) -> Option<Self> {
        self.0.checked_add(duration).map(Self)
    }

    fn checked_sub(&self, duration: Duration) -> Option<Self> {
        self.0.checked_sub(duration).map(Self)
    }
}

impl Add<Duration> for SimInstant {
    type Output = Self;

    fn add(self, duration: Duration) -> Self {
        Self(self.0 + duration)
    }
}

impl AddAssign<Duration> for SimInstant {
    fn add_assign(&mut self, duration: Duration) {
        self.0 += duration;
    }
}

impl Sub<Duration> for SimInstant {
    type Output = Self;

    fn sub(self, duration: Duration) -> Self {
        Self(self.0 - duration)
    }
}

impl SubAssign<Duration> for SimInstant {
    fn sub_assign(&mut self, duration: Duration) {
        self.0 -= duration;
    }
}

impl Sub for SimInstant {
    type Output = Duration;

    fn sub(self, earlier: Self) -> Duration {
        self.0.saturating_sub(earlier.0)
    }
}

/// Completes at a deadline.
pub struct SimSleep {
    key: TimerKey,
    state: Weak<Mutex<State>>,
}

impl SimSleep {
    pub(crate) fn until(deadline: SimInstant) -> Self {
        let state = executor::current();
        let id = lock(&state).next_id();
        Self { key: (deadline, id), state: Arc::downgrade(&state) }
    }
}

impl Future for SimSleep {
    type Output = ();

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<()> {
        executor::with_state(|state| {
            if state.now >= self.key.0 {
                return Poll::Ready(());
            }
            state.timers.insert(self.key, cx.waker().clone());
            Poll::Pending
        })
    }
}

impl Drop for SimSleep {
    fn drop(&mut self) {
        if let Some(state) = self.state.upgrade() {
            lock(&state).timers.remove(&self.key);
        }
    }
}

/// The error of a timeout.
#[derive(Debug)]
pub struct Elapsed;

impl std::fmt::Display for Elapsed {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("the deadline has passed")
    }
}

/// A future with a deadline. As in Tokio, a result takes precedence over a deadline that has passed.
pub struct SimTimeout<F> {
    future: Pin<Box<F>>,
    sleep: SimSleep,
}

impl<F> SimTimeout<F> {
    pub(crate) fn new(future: F, sleep: SimSleep) -> Self {
        Self { future: Box::pin(future), sleep }
    }
}

impl<F: Future> Future for SimTimeout<F> {
    type Output = Result<F::Output, Elapsed>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        match self.future.poll_unpin(cx) {
            Poll::Ready(output) => Poll::Ready(Ok(output)),
            Poll::Pending => self.sleep.poll_unpin(cx).map(|()| Err(Elapsed)),
        }
    }
}
