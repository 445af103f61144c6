//! A simulated process: a set of tasks that are frozen, resumed and killed together.
//!
//! The tasks of a frozen process (SIGSTOP, swapping, CPU steal) are not polled, and their overdue timers fire when it
//! resumes. Killing a process drops its tasks, which loses their memory but not their disk writes. Any poll can also be
//! delayed slightly, so that different seeds interleave tasks differently.

use std::cell::{Cell, RefCell};
use std::collections::BTreeMap;
use std::future::Future;
use std::pin::Pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll, Waker};
use std::time::Duration;

use futures::channel::oneshot;
use openraft::AsyncRuntime;
use sim_runtime::{SimJoinHandle, SimRuntime, SimSleep};

use crate::rt::HostRt;
use test_support::Random;

thread_local! {
    static CURRENT: RefCell<Option<Arc<Process>>> = const { RefCell::new(None) };
    /// The timeouts that the current task has set since it last yielded.
    static TIMEOUTS: Cell<u32> = const { Cell::new(0) };
}

/// Far more than a task needs to work off its backlog after a freeze.
const TIMEOUTS_PER_POLL_MAX: u32 = 20_000;

/// Counts a timeout of the current task.
///
/// # Panics
/// If the task is in a busy loop, which would otherwise hang the run instead of failing it.
pub fn count_timeout() {
    TIMEOUTS.set(TIMEOUTS.get() + u32::from(current().is_some()));
    assert!(
        TIMEOUTS.get() < TIMEOUTS_PER_POLL_MAX,
        "busy loop: a task keeps waiting for something that returns at once"
    );
}

/// The process whose task is being polled.
pub fn current() -> Option<Arc<Process>> {
    CURRENT.with(|current| current.borrow().clone())
}

struct Entered(Option<Arc<Process>>);

impl Entered {
    fn into(process: &Arc<Process>) -> Self {
        Self(CURRENT.with(|current| current.replace(Some(process.clone()))))
    }
}

impl Drop for Entered {
    fn drop(&mut self) {
        TIMEOUTS.set(0);
        let before = self.0.take();
        CURRENT.with(|current| *current.borrow_mut() = before);
    }
}

pub struct Process {
    /// The clock's rate error, in parts per million.
    ppm: i64,
    inner: Mutex<Inner>,
    chance: Mutex<Random>,
}

#[derive(Default)]
struct Inner {
    dead: bool,
    stopped: bool,
    parked: Vec<Waker>,
    tasks: BTreeMap<u64, Arc<dyn Task>>,
    last_id: u64,
}

trait Task: Send + Sync {
    /// Drops the future.
    fn end(&self);
}

struct Body<F>(Mutex<Option<Pin<Box<F>>>>);

impl<F: Future + Send> Task for Body<F> {
    fn end(&self) {
        // A task that is currently being polled is dropped after that poll.
        let body = self.0.try_lock().ok().and_then(|mut body| body.take());
        drop(body);
    }
}

impl Process {
    /// Creates a process whose timers have this rate error.
    pub fn new(ppm: i64, chance: Random) -> Arc<Self> {
        Arc::new(Self { ppm, inner: Mutex::default(), chance: Mutex::new(chance) })
    }

    fn lock(&self) -> MutexGuard<'_, Inner> {
        self.inner.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Starts a task of this process.
    pub fn spawn<F>(self: &Arc<Self>, future: F) -> SimJoinHandle<F::Output>
    where
        F: Future + Send + 'static,
        F::Output: Send + 'static,
    {
        let body = Arc::new(Body(Mutex::new(Some(Box::pin(future)))));
        let id = {
            let mut inner = self.lock();
            inner.last_id += 1;
            let id = inner.last_id;
            if !inner.dead {
                inner.tasks.insert(id, body.clone());
            }
            id
        };
        SimRuntime::spawn(Gate { process: self.clone(), id, body, hold: None, late: true })
    }

    /// Runs a task in this process and returns its result; none if the process is killed or does not answer in time.
    pub async fn ask<T: Send + 'static>(
        self: &Arc<Self>,
        within: Duration,
        what: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        let (reply, answer) = oneshot::channel();
        drop(self.spawn(async move {
            let _ = reply.send(what.await);
        }));
        HostRt::timeout(within, answer).await.ok()?.ok()
    }

    pub fn is_dead(&self) -> bool {
        self.lock().dead
    }

    /// Freezes all tasks until [`Self::resume`].
    pub fn stop(&self) {
        self.lock().stopped = true;
    }

    pub fn resume(&self) {
        let parked = {
            let mut inner = self.lock();
            inner.stopped = false;
            std::mem::take(&mut inner.parked)
        };
        parked.into_iter().for_each(Waker::wake);
    }

    /// Drops all tasks immediately.
    pub fn kill(self: &Arc<Self>) {
        let (tasks, parked) = {
            let mut inner = self.lock();
            inner.dead = true;
            (std::mem::take(&mut inner.tasks), std::mem::take(&mut inner.parked))
        };
        let _entered = Entered::into(self);
        for task in tasks.into_values() {
            task.end();
        }
        drop(parked);
    }

    /// Converts a duration on this process's clock to true time.
    pub fn stretch(&self, shown: Duration) -> Duration {
        // Round up, so that a nonzero sleep always advances the time.
        let nanos = (shown.as_nanos() * 1_000_000).div_ceil(u128::try_from(1_000_000 + self.ppm).unwrap_or(1_000_000));
        Duration::from_nanos(u64::try_from(nanos).unwrap_or(u64::MAX / 4))
    }

    /// A random delay for the next poll, if any.
    fn lateness(&self) -> Option<Duration> {
        let mut chance = self.chance.lock().unwrap_or_else(PoisonError::into_inner);
        match chance.below(4000) {
            0 => Some(Duration::from_micros(chance.below(20_000))),
            1..160 => Some(Duration::from_micros(chance.below(150))),
            _ => None,
        }
    }
}

struct Gate<F> {
    process: Arc<Process>,
    id: u64,
    body: Arc<Body<F>>,
    hold: Option<Pin<Box<SimSleep>>>,
    /// Whether the next poll may be delayed.
    late: bool,
}

impl<F: Future> Gate<F> {
    /// Whether the process runs; if not, its task is woken when it does.
    fn may_run(&self, cx: &Context<'_>) -> bool {
        let mut inner = self.process.lock();
        if inner.dead {
            return false;
        }
        if inner.stopped {
            inner.parked.push(cx.waker().clone());
        }
        !inner.stopped
    }

    fn is_held(&mut self, cx: &mut Context<'_>) -> bool {
        if self.late && self.hold.is_none() {
            self.hold = self.process.lateness().map(|by| Box::pin(SimRuntime::sleep(by)));
        }
        let Some(hold) = &mut self.hold else { return false };
        let held = hold.as_mut().poll(cx).is_pending();
        self.late = held;
        if !held {
            self.hold = None;
        }
        held
    }
}

impl<F: Future> Future for Gate<F> {
    type Output = F::Output;

    fn poll(self: Pin<&mut Self>, cx: &mut Context<'_>) -> Poll<F::Output> {
        let this = self.get_mut();
        if !this.may_run(cx) || this.is_held(cx) {
            return Poll::Pending;
        }
        this.late = true;
        let _entered = Entered::into(&this.process);
        let mut body = this.body.0.lock().unwrap_or_else(PoisonError::into_inner);
        let Some(future) = body.as_mut() else { return Poll::Pending };
        let polled = future.as_mut().poll(cx);
        if polled.is_ready() || this.process.is_dead() {
            let done = body.take();
            drop(body);
            drop(done);
            this.process.lock().tasks.remove(&this.id);
        }
        polled
    }
}
