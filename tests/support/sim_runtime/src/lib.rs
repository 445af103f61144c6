//! A deterministic runtime for openraft. All tasks run on one thread, in the order in which they were woken. When none
//! can run, virtual time advances to the next timer.
//!
//! Tokio's paused clock is no substitute: its timers have a resolution of a millisecond, and its watch channel wakes
//! receivers in random order.

mod executor;
mod time;
mod watch;

use std::io;
use std::panic::AssertUnwindSafe;
use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

use futures::FutureExt;
use futures::channel::oneshot;
use openraft_rt::{AsyncRuntime, Instant, OptionalSend};
use openraft_rt_tokio::{TokioMpsc, TokioMutex, TokioOneshot};
use rand::SeedableRng;
use rand::rngs::SmallRng;

pub use time::{Elapsed, SimInstant, SimSleep, SimTimeout, elapsed};
pub use watch::SimWatch;

use executor::Executor;

/// The runtime. Spawned tasks continue in the next `block_on`, and are dropped with the runtime.
#[derive(Debug)]
pub struct SimRuntime(Executor);

impl SimRuntime {
    /// Creates a runtime whose random numbers, such as election timeouts, derive from `seed`.
    pub fn with_seed(seed: u64) -> Self {
        Self(Executor::new(SmallRng::seed_from_u64(seed)))
    }
}

/// The result of a spawned task. Dropping it detaches the task.
pub struct SimJoinHandle<T>(oneshot::Receiver<Result<T, JoinError>>);

/// Why a task has no result.
#[derive(Debug)]
pub enum JoinError {
    Panicked,
    Dropped,
}

impl std::fmt::Display for JoinError {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::Panicked => "the task panicked",
            Self::Dropped => "the task was dropped",
        })
    }
}

impl<T> Future for SimJoinHandle<T> {
    type Output = Result<T, JoinError>;

    fn poll(mut self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<Self::Output> {
        self.0.poll_unpin(cx).map(|result| result.unwrap_or(Err(JoinError::Dropped)))
    }
}

impl AsyncRuntime for SimRuntime {
    type JoinError = JoinError;
    type JoinHandle<T: OptionalSend + 'static> = SimJoinHandle<T>;
    type Sleep = SimSleep;
    type Instant = SimInstant;
    type TimeoutError = Elapsed;
    type Timeout<R, T: Future<Output = R> + OptionalSend> = SimTimeout<T>;
    type ThreadLocalRng = SmallRng;
    type Watch = SimWatch;
    // These need no Tokio runtime, and serve their waiters in order.
    type Mpsc = TokioMpsc;
    type Oneshot = TokioOneshot;
    type Mutex<T: OptionalSend + 'static> = TokioMutex<T>;

    fn spawn<T>(future: T) -> SimJoinHandle<T::Output>
    where
        T: Future + OptionalSend + 'static,
        T::Output: OptionalSend + 'static,
    {
        let (sender, receiver) = oneshot::channel();
        let task = AssertUnwindSafe(future).catch_unwind().map(|result| {
            let _detached = sender.send(result.map_err(|_| JoinError::Panicked));
        });
        executor::spawn(task.boxed());
        SimJoinHandle(receiver)
    }

    fn sleep(duration: Duration) -> SimSleep {
        SimSleep::until(SimInstant::now() + duration)
    }

    fn sleep_until(deadline: SimInstant) -> SimSleep {
        SimSleep::until(deadline)
    }

    fn timeout<R, F: Future<Output = R> + OptionalSend>(duration: Duration, future: F) -> SimTimeout<F> {
        SimTimeout::new(future, Self::sleep(duration))
    }

    fn timeout_at<R, F: Future<Output = R> + OptionalSend>(deadline: SimInstant, future: F) -> SimTimeout<F> {
        SimTimeout::new(future, SimSleep::until(deadline))
    }

    fn is_panic(error: &JoinError) -> bool {
        matches!(error, JoinError::Panicked)
    }

    fn thread_rng() -> SmallRng {
        executor::with_state(|state| SmallRng::from_rng(&mut state.random))
    }

    fn new(_threads: usize) -> Self {
        Self::with_seed(0)
    }

    fn block_on<F: Future<Output = T>, T>(&mut self, future: F) -> T {
        self.0.block_on(future)
    }

    /// Always fails, because the time that a thread takes differs between runs.
    fn spawn_blocking<F, T>(_work: F) -> impl Future<Output = io::Result<T>> + Send
    where
        F: FnOnce() -> T + Send + 'static,
        T: Send + 'static,
    {
        std::future::ready(Err(io::Error::other("a simulation cannot use threads")))
    }
}
