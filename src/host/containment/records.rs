//! Saves the instances in the run directory, so that a restarted agent keeps their evidence and completes their cleanup.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use crate::atomic_file;
use crate::resource::inspector::Instances;
use crate::resource::instance::Instance;

const FILE: &str = "instances.json";

#[derive(Serialize, Deserialize)]
struct Saved {
    /// The run directory of a node under `--root` survives a reboot, but its processes do not.
    boot_id: String,
    instances: Vec<Instance>,
}

/// The file and its current content.
pub(super) struct Records {
    path: PathBuf,
    saved: Mutex<Saved>,
}

impl Records {
    pub fn load(run_dir: &Path) -> (Self, Instances) {
        let path = run_dir.join(FILE);
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let found = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Saved>(&bytes).ok());
        let saved = found.filter(|saved| saved.boot_id == boot_id).unwrap_or(Saved { boot_id, instances: Vec::new() });
        let instances = Instances::default();
        instances.with(|all| all.extend(saved.instances.iter().map(|one| (one.place.clone(), one.clone()))));
        (Self { path, saved: Mutex::new(saved) }, instances)
    }

    /// Writes the file if the instances have changed.
    pub fn save(&self, instances: &Instances) {
        // Threads must not queue behind a hung disk. The next inspection saves again.
        let Ok(mut saved) = self.saved.try_lock() else { return };
        let current = instances.select(|_| true);
        if saved.instances != current {
            saved.instances = current;
            if let Err(error) = self.write(&saved) {
                tracing::warn!("cannot write {}: {error}", self.path.display());
            }
        }
    }

    fn write(&self, saved: &Saved) -> io::Result<()> {
        atomic_file::write(&self.path, &serde_json::to_vec(saved)?)
    }
}
