//! Counts false failovers while the CPU and the disk are saturated.

use std::io::{self, Seek, Write};
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;
use std::time::Duration;

use anyhow::Result;
use pkgctl::lab::demo::cluster::DemoCluster;
use pkgctl::lab::verdict::{FaultWindow, judge};
use pkgctl::lab::{Moment, PROBE_EVERY};

use crate::run::ms;

const BUSY_THREADS_PER_CORE: usize = 2;
/// Each write is synced, and the file is rewritten when it has this many.
const WRITE_BYTES: usize = 4 << 20;
const WRITES_PER_FILE: usize = 64;
/// `tune` measures meanwhile, which shows whether it would offer the profile on this machine.
const TUNE_SECONDS: &str = "20";

/// Prints the result. False if the package lost its ownership.
pub fn endure(cluster: &DemoCluster, time: Duration) -> Result<bool> {
    under_load(cluster.lab.scratch(), || observe(cluster, time))
}

/// Runs `work` while all cores and the disk of `directory` are saturated.
pub fn under_load<T>(directory: &Path, work: impl FnOnce() -> Result<T>) -> Result<T> {
    let is_over = AtomicBool::new(false);
    let threads = BUSY_THREADS_PER_CORE * thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while !is_over.load(Ordering::Relaxed) {
                    std::hint::spin_loop();
                }
            });
        }
        let disk = scope.spawn(|| -> io::Result<()> {
            let (mut file, block) = (tempfile::tempfile_in(directory)?, vec![1; WRITE_BYTES]);
            while !is_over.load(Ordering::Relaxed) {
                file.rewind()?;
                (0..WRITES_PER_FILE).try_for_each(|_| file.write_all(&block).and_then(|()| file.sync_data()))?;
            }
            Ok(())
        });
        let result = work();
        is_over.store(true, Ordering::Relaxed);
        disk.join().expect("the writer does not panic")?;
        result
    })
}

fn observe(cluster: &DemoCluster, time: Duration) -> Result<bool> {
    let (owner, token, _) = cluster.owner()?;
    let (observer, from) = (cluster.watch(PROBE_EVERY)?, Moment::now());
    println!("{}", cluster.verb(&owner, &["tune", "--seconds", TUNE_SECONDS])?);
    test_support::pause(time.saturating_sub(Moment::now().since(from)));
    let window = FaultWindow { at: from, owner, from, to: Moment::now() };
    let verdict = judge(&window, &observer.finish(), &[], PROBE_EVERY);
    let is_kept = cluster.owner()?.1 == token;
    let events = cluster.ledger()?;
    let count =
        |what: &str| events.iter().filter(|it| it["what"] == what && it["wall"].as_f64() > Some(from.wall())).count();
    println!(
        "{} minutes under load: {} failovers, {} expired leases, {} of {} probes failed, longest outage {:.0} ms, longest \
         observer stall {:.0} ms",
        time.as_secs() / 60,
        count("taken_over"),
        count("expired"),
        verdict.failed,
        verdict.failed + verdict.answered,
        ms(verdict.outage),
        ms(verdict.stall),
    );
    Ok(is_kept)
}
