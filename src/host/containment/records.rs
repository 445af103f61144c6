//! Saves the instances in the run directory, so that a restarted agent keeps their evidence and completes their cleanup.
//!
//! Those that only a stop command ends are also saved in the state directory, because their effects can survive a reboot.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::atomic_file::{self, AtomicFile, PRIVATE, sync_parent};
use crate::resource::inspector::Instances;
use crate::resource::instance::Instance;

const FILE: &str = "instances.json";
pub(crate) const OWED_STOPS_FILE: &str = "owed-stops.json";
/// A save costs time for every instance, and every start requests one. A pause after each save lets the starts of a
/// failover share the next one.
const PAUSE_PER_INSTANCE: Duration = Duration::from_micros(200);
const PAUSE_MAX: Duration = Duration::from_millis(100);

#[derive(Serialize, Deserialize)]
struct Saved {
    /// The run directory of a node under `--root` survives a reboot, but its processes do not.
    boot_id: String,
    instances: Vec<Instance>,
    /// The content of the file in the state directory.
    #[serde(skip)]
    owed_stops: Vec<Instance>,
}

/// The files and their current content.
pub(super) struct Records {
    path: PathBuf,
    owed_stops_path: PathBuf,
    saved: Mutex<Saved>,
    /// The requests that have not been completed. A thread is saving while there are any.
    requests: AtomicUsize,
}

impl Records {
    pub fn load(run_dir: &Path, state_dir: &Path) -> (Self, Instances) {
        let path = run_dir.join(FILE);
        let owed_stops_path = state_dir.join(OWED_STOPS_FILE);
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let owed_stops: Vec<Instance> =
            fs::read(&owed_stops_path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        let found = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Saved>(&bytes).ok());
        let of_this_boot = found.filter(|saved| saved.boot_id == boot_id).map(|saved| saved.instances);
        let current = of_this_boot.clone().unwrap_or_else(|| owed_stops.clone());
        let instances = Instances::default();
        instances.with(|all| all.extend(current.into_iter().map(|one| (one.place.clone(), one))));
        let saved = Mutex::new(Saved { boot_id, instances: of_this_boot.unwrap_or_default(), owed_stops });
        (Self { path, owed_stops_path, saved, requests: AtomicUsize::new(0) }, instances)
    }

    /// Returns whether the caller must run [`Self::save_requested`]. Only one thread does, so none queue behind a hung disk.
    pub(crate) fn request_save(&self) -> bool {
        self.requests.fetch_add(1, Ordering::SeqCst) == 0
    }

    /// Saves until no request remains.
    #[expect(clippy::disallowed_methods, reason = "the pause limits the rate of saves, and waits for no event")]
    pub(crate) fn save_requested(&self, instances: &Instances) {
        let mut requests = self.requests.load(Ordering::SeqCst);
        while requests > 0 {
            self.save(instances);
            let count = u32::try_from(instances.with(|all| all.len())).unwrap_or(u32::MAX);
            thread::sleep(PAUSE_MAX.min(PAUSE_PER_INSTANCE * count));
            requests = self.requests.fetch_sub(requests, Ordering::SeqCst) - requests;
        }
    }

    /// Writes the files if the instances have changed.
    fn save(&self, instances: &Instances) {
        let mut saved = self.saved.lock().unwrap_or_else(PoisonError::into_inner);
        let current = instances.select(|_| true);
        let owed_stops: Vec<Instance> = current.iter().filter_map(Instance::after_reboot).collect();
        if saved.instances != current {
            saved.instances = current;
            if let Err(error) = self.write(&saved) {
                tracing::warn!("cannot write {}: {error}", self.path.display());
            }
        }
        if saved.owed_stops != owed_stops {
            match self.write_owed_stops(&owed_stops) {
                Ok(()) => saved.owed_stops = owed_stops,
                Err(error) => tracing::warn!("cannot write {}: {error}", self.owed_stops_path.display()),
            }
        }
    }

    fn write(&self, saved: &Saved) -> io::Result<()> {
        atomic_file::write(&self.path, &serde_json::to_vec(saved)?)
    }

    fn write_owed_stops(&self, owed_stops: &[Instance]) -> io::Result<()> {
        let new = AtomicFile::new(&self.owed_stops_path, PRIVATE)?;
        new.file().write_all(&serde_json::to_vec(owed_stops)?)?;
        new.sync_and_commit()?;
        sync_parent(&self.owed_stops_path)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn requests_share_one_thread_until_it_has_completed_them() {
        let directory = tempfile::tempdir().unwrap();
        let (records, instances) = Records::load(directory.path(), directory.path());
        assert!(records.request_save());
        assert!(!records.request_save());
        records.save_requested(&instances);
        assert!(records.request_save());
    }
}
