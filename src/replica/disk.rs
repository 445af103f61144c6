//! Detects a disk that completes no writes. Unlike a test commit, the probe writes no log and waits for no lock or replica.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use crate::engine::BootTime;
use crate::host::clock::boot_now;

const PROBE_EVERY: Duration = Duration::from_secs(2);
/// A probe that takes longer explains why the server does not answer.
pub(super) const SLOW: Duration = Duration::from_secs(2);

pub(super) struct Disk {
    data: PathBuf,
    /// Lists the directories of the database that may be on other disks.
    others: fn(&Path) -> Vec<PathBuf>,
    /// The latest probe, and when it began.
    probe: Option<(JoinHandle<()>, BootTime)>,
}

impl Disk {
    pub(super) fn new(data: PathBuf, others: fn(&Path) -> Vec<PathBuf>) -> Self {
        Self { data, others, probe: None }
    }

    /// Whether a probe has been waiting for `limit`. Starts the next one when it is due.
    pub(super) fn has_hung_for(&mut self, limit: Duration) -> bool {
        let (probe, began) = self.probe(PROBE_EVERY);
        !probe.is_finished() && *began + limit <= boot_now()
    }

    /// Waits for a probe. It precedes the controller's own writes, which would block its only thread.
    pub(super) async fn check(&mut self) -> Result<()> {
        let (probe, _) = self.probe(Duration::ZERO);
        ensure!(timeout(SLOW, probe).await.is_ok(), "a disk of the database does not complete writes");
        Ok(())
    }

    fn probe(&mut self, every: Duration) -> &mut (JoinHandle<()>, BootTime) {
        self.probe.take_if(|(probe, began)| probe.is_finished() && *began + every <= boot_now());
        let (data, others) = (self.data.clone(), self.others);
        self.probe.get_or_insert_with(|| (spawn_blocking(move || write_everywhere(&data, others)), boot_now()))
    }
}

fn write_everywhere(data: &Path, others: fn(&Path) -> Vec<PathBuf>) {
    for directory in others(data).into_iter().chain([data.to_owned()]) {
        // Only hangs matter here, not errors.
        let _ =
            tempfile::tempfile_in(directory).and_then(|mut file| file.write_all(b"\n").and_then(|()| file.sync_data()));
    }
}

/// The bytes that the database's user can still write to the filesystem of `directory`.
pub(super) fn free_bytes(directory: &Path) -> Result<u64> {
    let space = nix::sys::statvfs::statvfs(directory)?;
    Ok(space.blocks_available() * space.fragment_size())
}
