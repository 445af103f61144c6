//! Detects stalls of the machine. A thread on each core, with a higher priority than keepers and leashes, notices when
//! it wakes late. If that priority is denied, a busy core also counts as stalled.

use std::sync::mpsc::{Receiver, RecvTimeoutError, Sender, channel};
use std::thread::{Builder, JoinHandle};
use std::time::Duration;

use nix::sched::{CpuSet, sched_getaffinity, sched_setaffinity};
use nix::unistd::Pid;

use super::sched::{LEASH_PRIORITY, prefer_fifo};

/// How often each thread wakes.
pub const TICK: Duration = Duration::from_millis(10);

/// The watching threads, which stop when this is dropped.
pub(crate) struct CoreWatch {
    /// Each thread exits when its sender is dropped.
    threads: Vec<(Sender<()>, JoinHandle<()>)>,
}

impl CoreWatch {
    /// Watches every core. `slept` receives the times of a thread's consecutive wake-ups, as returned by `now`.
    pub fn begin<T: Copy + 'static>(
        now: impl Fn() -> T + Clone + Send + 'static,
        slept: impl Fn(T, T) + Clone + Send + 'static,
    ) -> Self {
        let watch = |core| {
            let (sender, stop) = channel();
            let now = now.clone();
            let slept = slept.clone();
            let thread = Builder::new().name("stalls".into()).spawn(move || watch_core(core, &stop, &now, &slept));
            thread.ok().map(|thread| (sender, thread))
        };
        Self { threads: cores().into_iter().filter_map(watch).collect() }
    }
}

impl Drop for CoreWatch {
    fn drop(&mut self) {
        for (sender, thread) in self.threads.drain(..) {
            drop(sender);
            let _ = thread.join();
        }
    }
}

fn watch_core<T: Copy>(core: CpuSet, stop: &Receiver<()>, now: &impl Fn() -> T, slept: &impl Fn(T, T)) {
    prefer_fifo(LEASH_PRIORITY + 1);
    let _ = sched_setaffinity(Pid::from_raw(0), &core);
    let mut last = now();
    while let Err(RecvTimeoutError::Timeout) = stop.recv_timeout(TICK) {
        let at = now();
        slept(last, at);
        last = at;
    }
}

/// A single-core set for each core that this process may use.
fn cores() -> Vec<CpuSet> {
    let Ok(all) = sched_getaffinity(Pid::from_raw(0)) else { return Vec::new() };
    let one = |core| {
        let mut set = CpuSet::new();
        set.set(core).ok().map(|()| set)
    };
    (0..CpuSet::count()).filter(|core| all.is_set(*core).unwrap_or(false)).filter_map(one).collect()
}
