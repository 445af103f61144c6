//! The run queue and the virtual clock. `AsyncRuntime` has only static functions, so they are found through the thread.

use std::cell::RefCell;
use std::collections::{BTreeMap, VecDeque};
use std::pin::pin;
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, Weak};
use std::task::{Context, Poll, Wake, Waker};

use futures::future::BoxFuture;
use rand::rngs::SmallRng;

use crate::time::SimInstant;

/// The ID of the future that is passed to `block_on`.
const MAIN: u64 = 0;
/// Beyond this many polls at one instant, tasks are taken to be waking each other endlessly.
const POLLS_PER_INSTANT_MAX: u32 = 1_000_000;

thread_local! {
    static CURRENT: RefCell<Option<Arc<Mutex<State>>>> = const { RefCell::new(None) };
}

/// A deadline, and an ID that orders timers with the same deadline.
pub type TimerKey = (SimInstant, u64);

/// The lock is never held while a task is polled, woken or dropped.
pub struct State {
    pub now: SimInstant,
    pub random: SmallRng,
    pub timers: BTreeMap<TimerKey, Waker>,
    /// The tasks, except the one that is being polled.
    tasks: BTreeMap<u64, BoxFuture<'static, ()>>,
    runnable: VecDeque<Arc<TaskWaker>>,
    last_id: u64,
}

impl State {
    pub fn next_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }
}

struct TaskWaker {
    task: u64,
    is_queued: AtomicBool,
    state: Weak<Mutex<State>>,
}

impl Wake for TaskWaker {
    fn wake(self: Arc<Self>) {
        if !self.is_queued.swap(true, Ordering::Relaxed)
            && let Some(state) = self.state.upgrade()
        {
            lock(&state).runnable.push_back(self);
        }
    }
}

pub fn lock<T>(mutex: &Mutex<T>) -> MutexGuard<'_, T> {
    mutex.lock().unwrap_or_else(PoisonError::into_inner)
}

/// The state of this thread's runtime, if it is inside `block_on`.
pub fn try_current() -> Option<Arc<Mutex<State>>> {
    CURRENT.with_borrow(Clone::clone)
}

pub fn current() -> Arc<Mutex<State>> {
    try_current().expect("called outside SimRuntime::block_on")
}

pub fn with_state<T>(access: impl FnOnce(&mut State) -> T) -> T {
    access(&mut lock(&current()))
}

pub fn spawn(future: BoxFuture<'static, ()>) {
    let state = current();
    let task = lock(&state).next_id();
    lock(&state).tasks.insert(task, future);
    schedule(&state, task);
}

fn schedule(state: &Arc<Mutex<State>>, task: u64) {
    Arc::new(TaskWaker { task, is_queued: AtomicBool::new(false), state: Arc::downgrade(state) }).wake();
}

pub struct Executor(Arc<Mutex<State>>);

impl Executor {
    pub fn new(random: SmallRng) -> Self {
        Self(Arc::new(Mutex::new(State {
            now: SimInstant::START,
            random,
            timers: BTreeMap::new(),
            tasks: BTreeMap::new(),
            runnable: VecDeque::new(),
            last_id: MAIN,
        })))
    }

    /// Panics on a deadlock or a livelock, which would otherwise hang the test.
    pub fn block_on<T>(&self, main: impl Future<Output = T>) -> T {
        let _entered = self.enter();
        let mut main = pin!(main);
        let mut polls = 0;
        schedule(&self.0, MAIN);
        loop {
            let Some(woken) = lock(&self.0).runnable.pop_front() else {
                self.advance();
                polls = 0;
                continue;
            };
            polls += 1;
            assert!(polls < POLLS_PER_INSTANT_MAX, "livelock: tasks keep waking each other while no time passes");
            woken.is_queued.store(false, Ordering::Relaxed);
            let task = woken.task;
            let waker = Waker::from(woken);
            let mut context = Context::from_waker(&waker);
            if task != MAIN {
                self.poll(task, &mut context);
            } else if let Poll::Ready(output) = main.as_mut().poll(&mut context) {
                return output;
            }
        }
    }

    fn poll(&self, task: u64, context: &mut Context<'_>) {
        let Some(mut future) = lock(&self.0).tasks.remove(&task) else { return };
        if future.as_mut().poll(context).is_pending() {
            lock(&self.0).tasks.insert(task, future);
        }
    }

    /// Advances the clock to the earliest deadline, and fires all timers that have it.
    fn advance(&self) {
        let mut state = lock(&self.0);
        let (now, _) = *state.timers.keys().next().expect("deadlock: no task can run, and no timer is set");
        state.now = now;
        let mut due = Vec::new();
        while let Some(timer) = state.timers.first_entry().filter(|timer| timer.key().0 == now) {
            due.push(timer.remove());
        }
        drop(state);
        for waker in due {
            waker.wake();
        }
    }

    fn enter(&self) -> Entered {
        Entered(CURRENT.replace(Some(self.0.clone())))
    }
}

impl Drop for Executor {
    fn drop(&mut self) {
        // A task's destructors may read the clock or spawn another task.
        let _entered = self.enter();
        loop {
            let Some(task) = lock(&self.0).tasks.pop_first() else { break };
            drop(task);
        }
    }
}

impl std::fmt::Debug for Executor {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Executor")
    }
}

/// Restores the thread's previous runtime when it is dropped.
struct Entered(Option<Arc<Mutex<State>>>);

impl Drop for Entered {
    fn drop(&mut self) {
        CURRENT.set(self.0.take());
    }
}
