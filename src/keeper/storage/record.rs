//! Records storage before it is acquired, so that the next keeper can release it (rule 5). No fsync is needed, because
//! the record matters only after a keeper crash, not a machine crash.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Task;
use crate::atomic_file;

const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The contents of `storage.json` in the run directory.
#[derive(Debug)]
pub struct Record {
    path: PathBuf,
    content: Content,
}

#[derive(Debug, Serialize, Deserialize)]
struct Content {
    /// The boot id. Mounts do not survive a reboot, and the next owner preempts any registration that does.
    boot: String,
    /// In the order of their starts.
    tasks: Vec<Task>,
    /// The tasks whose device was already mounted, or whose group was already active. pkgctl does not own these until
    /// their start succeeds.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    found: Vec<Task>,
}

impl Record {
    /// Opens the record, keeping any entries from the current boot.
    ///
    /// # Errors
    /// The file exists but cannot be read, so the leftover storage is unknown.
    pub fn open(run_dir: &Path) -> io::Result<Self> {
        let path = run_dir.join("storage.json");
        let boot = fs::read_to_string(BOOT_ID).unwrap_or_default().trim().to_owned();
        let old = match fs::read(&path) {
            Ok(bytes) => Some(serde_json::from_slice::<Content>(&bytes)?),
            Err(e) if e.kind() == io::ErrorKind::NotFound => None,
            Err(e) => return Err(e),
        };
        let content =
            old.filter(|old| old.boot == boot).unwrap_or(Content { boot, tasks: Vec::new(), found: Vec::new() });
        Ok(Self { path, content })
    }

    /// The recorded tasks in the order for undoing them, newest first.
    pub fn left(&self) -> Vec<Task> {
        self.content.tasks.iter().rev().cloned().collect()
    }

    /// Whether `task` is recorded.
    pub fn lists(&self, task: &Task) -> bool {
        self.content.tasks.contains(task)
    }

    /// Whether the storage was in use before its start, and the start has not succeeded.
    pub(crate) fn was_found(&self, task: &Task) -> bool {
        self.content.found.contains(task)
    }

    /// Records a task. `is_there` means that its storage is already in use.
    ///
    /// # Errors
    /// The file cannot be written. The task must not be started.
    pub fn add(&mut self, task: &Task, is_there: bool) -> io::Result<()> {
        // A listed task is already on disk, so an undo needs no free space.
        if self.lists(task) {
            return Ok(());
        }
        self.content.tasks.push(task.clone());
        self.content.found.extend(is_there.then(|| task.clone()));
        self.write().inspect_err(|_| {
            self.content.tasks.pop();
            self.content.found.retain(|other| other != task);
        })
    }

    /// Records a successful start. pkgctl now owns the storage, even if it was in use before.
    ///
    /// # Errors
    /// The file cannot be written. The next keeper would leave the storage active.
    pub(crate) fn succeeded(&mut self, task: &Task) -> io::Result<()> {
        if !self.was_found(task) {
            return Ok(());
        }
        self.content.found.retain(|other| other != task);
        self.write()
    }

    /// Removes a task.
    ///
    /// # Errors
    /// The file cannot be written. This is harmless: the next keeper repeats the undo.
    pub fn remove(&mut self, task: &Task) -> io::Result<()> {
        self.content.tasks.retain(|other| other != task);
        self.content.found.retain(|other| other != task);
        self.write()
    }

    fn write(&self) -> io::Result<()> {
        atomic_file::write(&self.path, &serde_json::to_vec(&self.content)?)
            .map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", self.path.with_extension("new").display())))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::{FilesystemResource, LunResource};
    use crate::resource::reservation::ReservationKey;

    fn tasks() -> [Task; 2] {
        let lun = LunResource { device: "/dev/x".to_owned(), abort: true, preempt_foreign: false };
        let filesystem = FilesystemResource {
            device: "/dev/x".to_owned(),
            mount: "/srv/x".to_owned(),
            filesystem: "ext4".to_owned(),
            options: Vec::new(),
            fsck: false,
            unfenced: false,
        };
        [Task::Lun { lun, key: ReservationKey(0xB7) }, Task::Filesystem(filesystem)]
    }

    #[test]
    fn the_next_keeper_finds_the_tasks_in_reverse_order() {
        let dir = tempfile::tempdir().unwrap();
        let [lun, filesystem] = tasks();
        let mut record = Record::open(dir.path()).unwrap();
        for task in [&lun, &filesystem, &lun] {
            record.add(task, false).unwrap();
        }
        let mut next = Record::open(dir.path()).unwrap();
        assert_eq!(next.left(), [filesystem.clone(), lun.clone()]);
        next.remove(&filesystem).unwrap();
        assert_eq!(Record::open(dir.path()).unwrap().left(), [lun]);
    }

    #[test]
    fn preexisting_use_is_recorded_until_the_start_succeeds() {
        let dir = tempfile::tempdir().unwrap();
        let [lun, filesystem] = tasks();
        let mut record = Record::open(dir.path()).unwrap();
        record.add(&lun, false).unwrap();
        record.add(&filesystem, true).unwrap();
        let mut next = Record::open(dir.path()).unwrap();
        assert!(next.was_found(&filesystem) && !next.was_found(&lun));
        next.succeeded(&filesystem).unwrap();
        let last = Record::open(dir.path()).unwrap();
        assert!(last.lists(&filesystem) && !last.was_found(&filesystem));
    }

    #[test]
    fn a_failed_write_adds_nothing_and_a_listed_task_needs_no_write() {
        let dir = tempfile::tempdir().unwrap();
        let run_dir = dir.path().join("run");
        fs::create_dir(&run_dir).unwrap();
        let [lun, filesystem] = tasks();
        let mut record = Record::open(&run_dir).unwrap();
        record.add(&lun, false).unwrap();
        fs::remove_dir_all(&run_dir).unwrap();
        let why = record.add(&filesystem, false).unwrap_err().to_string();
        assert!(why.starts_with(run_dir.join("storage.new").to_str().unwrap()), "{why}");
        assert_eq!(record.left(), std::slice::from_ref(&lun));
        record.add(&lun, false).unwrap();
    }

    #[test]
    fn another_boots_record_is_ignored_and_a_corrupt_one_is_an_error() {
        let dir = tempfile::tempdir().unwrap();
        let mut record = Record::open(dir.path()).unwrap();
        record.content.boot = "another".to_owned();
        record.add(&tasks()[0], false).unwrap();
        assert_eq!(Record::open(dir.path()).unwrap().left(), []);
        fs::write(dir.path().join("storage.json"), "not json").unwrap();
        assert!(Record::open(dir.path()).is_err());
    }
}
