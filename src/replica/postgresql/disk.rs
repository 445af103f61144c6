//! Detects a disk that completes no writes. Unlike a test commit, the probe writes no WAL and waits for no lock or replica.

use std::io::Write;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Result, ensure};
use tokio::task::{JoinHandle, spawn_blocking};
use tokio::time::timeout;

use super::locations;
use crate::engine::BootTime;
use crate::host::clock::boot_now;

const PROMOTION_BYTES: u64 = 17 << 20;
const PROBE_EVERY: Duration = Duration::from_secs(2);
/// A probe that takes longer explains why the server does not answer.
pub(super) const SLOW: Duration = Duration::from_secs(2);

pub(super) struct Disk {
    data: PathBuf,
    /// The latest probe, and when it began.
    probe: Option<(JoinHandle<()>, BootTime)>,
}

impl Disk {
    pub(super) fn new(data: PathBuf) -> Self {
        Self { data, probe: None }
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

    /// A replica can stream into recycled segments on a full disk, but its promotion needs a new one.
    pub(super) fn check_space(&self) -> Result<()> {
        let space = nix::sys::statvfs::statvfs(&self.data.join(locations::WAL))?;
        let is_enough = space.blocks_available() * space.fragment_size() >= PROMOTION_BYTES;
        ensure!(is_enough, "the disk of pg_wal is too full for a promotion; free some space");
        Ok(())
    }

    fn probe(&mut self, every: Duration) -> &mut (JoinHandle<()>, BootTime) {
        self.probe.take_if(|(probe, began)| probe.is_finished() && *began + every <= boot_now());
        let data = self.data.clone();
        self.probe.get_or_insert_with(|| (spawn_blocking(move || write_everywhere(&data)), boot_now()))
    }
}

fn write_everywhere(data: &Path) {
    for directory in locations::links(data).into_values().chain([data.to_owned()]) {
        // Only hangs matter here, not errors. PostgreSQL exits if it cannot write its WAL.
        let _ =
            tempfile::tempfile_in(directory).and_then(|mut file| file.write_all(b"\n").and_then(|()| file.sync_data()));
    }
}
