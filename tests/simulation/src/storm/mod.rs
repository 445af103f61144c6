//! A storm is a period of random, overlapping faults, each with its own duration.
//!
//! - [`fault`]: the random faults.
//! - [`plot`]: scripted faults.
//! - [`heal`]: recovery after a storm.

pub mod fault;
pub mod heal;
pub mod plot;

use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::Duration;

use crate::world::{World, now, sleep, spawn};

/// Counters of injected and active faults.
#[derive(Default)]
pub struct Storm {
    active: AtomicUsize,
    replacing: AtomicUsize,
    begun: AtomicUsize,
}

/// The maximum number of concurrent faults.
const CONCURRENT_FAULTS_MAX: usize = 3;

impl Storm {
    /// The number of faults injected so far.
    pub fn begun(&self) -> usize {
        self.begun.load(Ordering::Relaxed)
    }

    pub fn has_active_faults(&self) -> bool {
        self.active.load(Ordering::Relaxed) > 0
    }

    /// Whether a machine is being replaced.
    fn is_replacing(&self) -> bool {
        self.replacing.load(Ordering::Relaxed) > 0
    }

    /// Injects random faults until the given time.
    pub async fn inject_until(self: &Arc<Self>, world: &Arc<World>, members: usize, until: u64) {
        while now() < until {
            sleep(world.pause(100_000, 2_500_000)).await;
            if self.active.load(Ordering::Relaxed) >= CONCURRENT_FAULTS_MAX || now() >= until {
                continue;
            }
            let fault = fault::drawn(world, members);
            self.start_fault(world, fault, until);
        }
    }

    fn start_fault(self: &Arc<Self>, world: &Arc<World>, fault: fault::Fault, until: u64) {
        let replaces = matches!(fault, fault::Fault::Replace(_));
        if replaces && self.is_replacing() {
            return;
        }
        self.active.fetch_add(1, Ordering::Relaxed);
        self.begun.fetch_add(1, Ordering::Relaxed);
        self.replacing.fetch_add(usize::from(replaces), Ordering::Relaxed);
        world.log(format_args!("fault: {fault:?}"));
        let (storm, world) = (self.clone(), world.clone());
        spawn(async move {
            let lasts = storm.length(&world, until);
            fault.inject(&world, lasts, until).await;
            world.log(format_args!("over: {fault:?}"));
            storm.replacing.fetch_sub(usize::from(replaces), Ordering::Relaxed);
            storm.active.fetch_sub(1, Ordering::Relaxed);
        });
    }

    /// A random fault duration: short, about one lease, or long, but never beyond the end of the storm.
    fn length(&self, world: &World, until: u64) -> Duration {
        let ttl_ms = world.profile.ttl().0;
        let ms = match world.draw(0, 5) {
            0 => world.draw(1, 60),
            1..=3 => world.draw(ttl_ms / 2, 3 * ttl_ms),
            _ => world.draw(2 * ttl_ms, 10_000),
        };
        Duration::from_millis(ms).min(Duration::from_nanos(until.saturating_sub(now())))
    }
}
