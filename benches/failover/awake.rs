//! Keeps the cores awake while outages are timed. A hypervisor takes longer to wake an idle core than most steps of a
//! switchover take, which would distort the results. The equivalent on physical hardware is `/dev/cpu_dma_latency`.

use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread::{self, JoinHandle};

use pkgctl::host::sched::only_when_idle;

/// One spinning thread per core, at idle priority. The threads exit when this value is dropped.
pub struct Awake {
    stop: Arc<AtomicBool>,
    threads: Vec<JoinHandle<()>>,
}

impl Awake {
    pub fn keep() -> Self {
        let stop = Arc::new(AtomicBool::new(false));
        let cores = thread::available_parallelism().map_or(1, usize::from);
        let spin = |stop: Arc<AtomicBool>| {
            // At normal priority, the thread would compete with the cluster.
            while only_when_idle().is_ok() && !stop.load(Ordering::Relaxed) {
                (0..10_000).for_each(|_| std::hint::spin_loop());
            }
        };
        let threads = (0..cores)
            .map(|_| {
                thread::spawn({
                    let stop = Arc::clone(&stop);
                    move || spin(stop)
                })
            })
            .collect();
        Self { stop, threads }
    }
}

impl Drop for Awake {
    fn drop(&mut self) {
        self.stop.store(true, Ordering::Relaxed);
        self.threads.drain(..).for_each(|thread| drop(thread.join()));
    }
}
