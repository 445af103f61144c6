//! Saves the instances in the run directory, so that a restarted agent keeps their evidence and completes their cleanup.
//!
//! Those that only a stop command ends are also saved in the state directory, because their effects can survive a reboot.

use std::fs;
use std::io::{self, Write};
use std::path::{Path, PathBuf};
use std::sync::Mutex;

use serde::{Deserialize, Serialize};

use crate::atomic_file::{self, AtomicFile, PRIVATE, sync_parent};
use crate::resource::inspector::Instances;
use crate::resource::instance::Instance;

const FILE: &str = "instances.json";
const OWED_FILE: &str = "owed-stops.json";

#[derive(Serialize, Deserialize)]
struct Saved {
    /// The run directory of a node under `--root` survives a reboot, but its processes do not.
    boot_id: String,
    instances: Vec<Instance>,
    /// The content of the file in the state directory.
    #[serde(skip)]
    owed: Vec<Instance>,
}

/// The files and their current content.
pub(super) struct Records {
    path: PathBuf,
    owed_path: PathBuf,
    saved: Mutex<Saved>,
}

impl Records {
    pub fn load(run_dir: &Path, state_dir: &Path) -> (Self, Instances) {
        let path = run_dir.join(FILE);
        let owed_path = state_dir.join(OWED_FILE);
        let boot_id = fs::read_to_string("/proc/sys/kernel/random/boot_id").unwrap_or_default();
        let owed: Vec<Instance> =
            fs::read(&owed_path).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default();
        let found = fs::read(&path).ok().and_then(|bytes| serde_json::from_slice::<Saved>(&bytes).ok());
        let of_this_boot = found.filter(|saved| saved.boot_id == boot_id).map(|saved| saved.instances);
        let current = of_this_boot.clone().unwrap_or_else(|| owed.clone());
        let instances = Instances::default();
        instances.with(|all| all.extend(current.into_iter().map(|one| (one.place.clone(), one))));
        let saved = Mutex::new(Saved { boot_id, instances: of_this_boot.unwrap_or_default(), owed });
        (Self { path, owed_path, saved }, instances)
    }

    /// Writes the files if the instances have changed.
    pub fn save(&self, instances: &Instances) {
        // Threads must not queue behind a hung disk. The next inspection saves again.
        let Ok(mut saved) = self.saved.try_lock() else { return };
        let current = instances.select(|_| true);
        let owed: Vec<Instance> = current.iter().filter_map(Instance::after_reboot).collect();
        if saved.instances != current {
            saved.instances = current;
            if let Err(error) = self.write(&saved) {
                tracing::warn!("cannot write {}: {error}", self.path.display());
            }
        }
        if saved.owed != owed {
            match self.write_owed(&owed) {
                Ok(()) => saved.owed = owed,
                Err(error) => tracing::warn!("cannot write {}: {error}", self.owed_path.display()),
            }
        }
    }

    fn write(&self, saved: &Saved) -> io::Result<()> {
        atomic_file::write(&self.path, &serde_json::to_vec(saved)?)
    }

    fn write_owed(&self, owed: &[Instance]) -> io::Result<()> {
        let new = AtomicFile::new(&self.owed_path, PRIVATE)?;
        new.file().write_all(&serde_json::to_vec(owed)?)?;
        new.sync_and_commit()?;
        sync_parent(&self.owed_path)
    }
}
