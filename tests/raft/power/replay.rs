//! Replays power losses throughout a recorded run. After each, the store must open and contain all acknowledged writes.

use pkgctl::raft::store::Table;

use super::disk::{Disk, EVERY_KIND, Rng};
use super::promises::Promises;
use super::trace::{self, Call, Effect};
use super::{writer, writing_process};

/// Rounds that the recorded writer does.
const ROUNDS: u64 = 16;
/// The default number of power losses.
const REPLAYS: usize = 80;
/// The environment variable that overrides [`REPLAYS`].
const REPLAYS_VARIABLE: &str = "PKGCTL_POWER_REPLAYS";

/// Replays power losses and returns the recorded calls; `None` if the test was skipped.
pub fn survives_power_loss<T: Table>() -> Option<Vec<Call>> {
    if let Err(why) = trace::available() {
        test_support::skip!("needs strace and ptrace, which are not to be had here: {why}");
        return None;
    }
    let replays = std::env::var(REPLAYS_VARIABLE).map_or(REPLAYS, |number| number.parse().expect(REPLAYS_VARIABLE));
    let (dir, scratch) = (tempfile::tempdir().unwrap(), tempfile::tempdir().unwrap());
    writer::make::<T>(dir.path());
    let mut disk = Disk::holding(dir.path());
    let calls = trace::record(&writing_process::<T>(dir.path(), ROUNDS), dir.path(), scratch.path());
    assert!(
        calls.iter().filter(|call| matches!(call.what, Effect::Sync(_))).count() > 50,
        "it recorded hardly anything"
    );

    let mut promises = Promises::default();
    let (mut rng, mut done) = (Rng(7), 0);
    for (place, call) in calls.iter().enumerate() {
        disk.begin(call);
        if let Effect::Said(text) = &call.what {
            text.lines().for_each(|line| promises.parse_line(line));
        }
        // Spread the power losses evenly over the run, cycling through the kinds of loss.
        while done * calls.len() < (place + 1) * replays {
            let kept = EVERY_KIND[done % EVERY_KIND.len()];
            let after = tempfile::tempdir_in(memory_backed()).unwrap();
            disk.lose_power(kept, &mut rng, after.path());
            promises.check::<T>(after.path()).unwrap_or_else(|broken| {
                panic!(
                    "{}: power lost during call {place} of {} ({}), with {} changes open of which it kept {kept:?}: {broken}",
                    T::NAME,
                    calls.len(),
                    call.what.describe(),
                    disk.open_changes(),
                )
            });
            done += 1;
        }
    }
    println!("{}: {done} power losses over {} calls", T::NAME, calls.len());
    Some(calls)
}

/// A tmpfs directory if available, so that thousands of small databases do not wear the disk.
fn memory_backed() -> std::path::PathBuf {
    let shm = std::path::PathBuf::from("/dev/shm");
    if tempfile::tempdir_in(&shm).is_ok() { shm } else { std::env::temp_dir() }
}
