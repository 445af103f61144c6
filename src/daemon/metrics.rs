//! Measures disk sync latency, CPU stalls and the size of the store, for `/metrics` and tuning.

use std::fs::{self, File};
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering};
use std::time::Duration;

use prometheus_client::metrics::histogram::Histogram;

use crate::blocking;
use crate::engine::membership::tuning::all_but_the_slowest;
use crate::host::clock::Clock;
use crate::host::own_files;
use crate::host::stalls::{CoreWatch, TICK};
use crate::package::Millis;
use crate::raft::store::disk::{Disk, Part, RealDisk};

/// The scratch file for disk measurements, in the state directory.
const TRIAL_FILE: &str = "trial";
const WRITE_EVERY: Duration = Duration::from_millis(100);

/// Wraps the real disk and records its sync latency.
pub(super) struct TimedDisk {
    clock: Clock,
    syncs: Histogram,
}

impl TimedDisk {
    pub(super) fn new(syncs: Histogram) -> Self {
        Self { clock: Clock::start(), syncs }
    }
}

impl Disk for TimedDisk {
    fn admit(&self, part: Part, bytes: usize) -> io::Result<()> {
        RealDisk.admit(part, bytes)
    }

    fn sync(&self, part: Part, file: &File) -> io::Result<()> {
        RealDisk.sync(part, file)
    }

    fn keep(&self, work: &mut dyn FnMut() -> io::Result<()>) -> io::Result<()> {
        let began = self.clock.now().voter;
        let kept = work();
        self.syncs.observe(self.clock.now().voter.since(began).as_secs_f64());
        kept
    }
}

/// Returns the longest CPU stall and the 99th percentile of disk sync latency.
pub(super) async fn measure(clock: Arc<Clock>, directory: PathBuf, over: Duration) -> io::Result<(Millis, Millis)> {
    let longest = Arc::<AtomicU64>::default();
    let watch = {
        let longest = longest.clone();
        let clock = clock.clone();
        CoreWatch::begin(
            move || clock.now().voter,
            move |from, to| {
                let late = to.since(from).saturating_sub(TICK);
                longest.fetch_max(Millis::from(late).0, Ordering::Relaxed);
            },
        )
    };
    // Imitate the Raft log: append, then sync once.
    let path = directory.join(TRIAL_FILE);
    let open = move || {
        let _ = fs::remove_file(&path);
        let file = Arc::new(own_files::append(&path)?);
        // Unlink the file now, so that it is never left behind.
        fs::remove_file(&path).map(|()| file)
    };
    let file = blocking::run(TRIAL_FILE, open).await??;
    let mut writes = Vec::new();
    let began = clock.now().voter;
    while clock.now().voter.since(began) < over {
        let clock = clock.clone();
        let file = file.clone();
        let write = move || {
            let before = clock.now().voter;
            (&*file).write_all(&[0; 512])?;
            file.sync_data()?;
            io::Result::Ok(clock.now().voter.since(before))
        };
        writes.push(blocking::run(TRIAL_FILE, write).await??);
        tokio::time::sleep(WRITE_EVERY).await;
    }
    // Joins the watcher's threads, which takes at most one tick.
    drop(watch);
    Ok((Millis(longest.load(Ordering::Relaxed)), Millis::from(all_but_the_slowest(writes))))
}

/// Total size in bytes of the files in a directory and its immediate subdirectories.
pub(super) fn size(directory: &Path) -> u64 {
    let entries = |place: &Path| fs::read_dir(place).into_iter().flatten().flatten().collect::<Vec<_>>();
    let below = entries(directory).into_iter().flat_map(|entry| match entry.file_type() {
        Ok(kind) if kind.is_dir() => entries(&entry.path()),
        _ => vec![entry],
    });
    below.filter_map(|entry| entry.metadata().ok()).filter(fs::Metadata::is_file).map(|metadata| metadata.len()).sum()
}
