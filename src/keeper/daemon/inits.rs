//! Records namespace inits and storage helpers on disk, so that the next keeper can verify that they are gone (rule 5).
//!
//! Each process has an empty file `BOOT_ID/PID-START_TIME`, which identifies it uniquely. The file is created before
//! anything runs in the namespace. No fsync is needed, because the record matters only after a keeper crash, not a
//! machine crash.

use std::fs;
use std::io;
use std::os::fd::BorrowedFd;
use std::path::{Path, PathBuf};

use nix::unistd::Pid;

use super::{KeeperError, file};
use crate::host::own_files;
use crate::host::process::{Process, pid_of};
use crate::host::procfs::read_stat;

const PRIVATE_MODE: u32 = 0o700;
const BOOT_ID: &str = "/proc/sys/kernel/random/boot_id";

/// The record's directory for the current boot.
#[derive(Clone, Debug)]
pub struct Inits {
    dir: PathBuf,
}

/// One process in the record.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct InitEntry(PathBuf);

impl Inits {
    /// Opens the record and deletes the entries of earlier boots.
    ///
    /// # Errors
    /// The directory cannot be created or read.
    pub fn open(run_dir: &Path) -> Result<Self, KeeperError> {
        let all = run_dir.join("inits");
        let boot = fs::read_to_string(BOOT_ID).unwrap_or_default();
        let dir = all.join(boot.trim());
        own_files::dir(&dir, PRIVATE_MODE).map_err(file("use the directory", &dir))?;
        for other in fs::read_dir(&all).map_err(file("read the directory", &all))?.flatten() {
            if other.path() != dir {
                let _ = fs::remove_dir_all(other.path());
            }
        }
        Ok(Self { dir })
    }

    /// Records a process, given its pidfd. Call this before anything runs in its namespace.
    ///
    /// # Errors
    /// The process has exited, or the file cannot be created.
    pub fn add(&self, init: BorrowedFd<'_>) -> io::Result<InitEntry> {
        let pid = pid_of(init)?;
        let path = self.dir.join(format!("{pid}-{}", start_time(pid)?));
        own_files::fresh(&path).map_err(|e| io::Error::new(e.kind(), format!("{}: {e}", path.display())))?;
        Ok(InitEntry(path))
    }

    pub fn remove(&self, entry: &InitEntry) {
        // A stale file is harmless: the next keeper finds that its process is gone.
        let _ = fs::remove_file(&entry.0);
    }

    /// Returns the recorded processes that are still running, and deletes the other entries.
    ///
    /// # Errors
    /// The directory cannot be read.
    pub fn survivors(&self) -> Result<Vec<Process>, KeeperError> {
        let entries = fs::read_dir(&self.dir).map_err(file("read the directory", &self.dir))?;
        let mut left = Vec::new();
        for entry in entries.flatten() {
            match entry.file_name().to_str().and_then(running) {
                Some(process) => left.push(process),
                None => drop(fs::remove_file(entry.path())),
            }
        }
        Ok(left)
    }
}

/// The process of an entry, if it still runs.
fn running(name: &str) -> Option<Process> {
    let (pid, started) = name.split_once('-')?;
    let pid = pid.parse().ok()?;
    // Open the pidfd before comparing start times, so that PID reuse is always detected.
    let process = Process::open(Pid::from_raw(pid)).ok()?;
    (start_time(pid).ok()?.to_string() == started && !process.ended()).then_some(process)
}

/// When a process started, in clock ticks since the boot.
fn start_time(pid: i32) -> io::Result<u64> {
    Ok(read_stat(pid)?.starttime)
}

#[cfg(test)]
mod tests {
    use std::os::fd::AsFd;
    use std::process::{Child, Command};

    use super::*;

    fn child() -> (Child, Process) {
        let child = Command::new("/bin/sleep").arg("1000").spawn().unwrap();
        let process = Process::open(Pid::from_raw(child.id() as i32)).unwrap();
        (child, process)
    }

    #[test]
    fn the_next_keeper_finds_only_running_processes() {
        let dir = tempfile::tempdir().unwrap();
        let (mut one, process) = child();
        let entry = Inits::open(dir.path()).unwrap().add(process.as_fd()).unwrap();
        let next = Inits::open(dir.path()).unwrap();
        assert_eq!(next.survivors().unwrap().len(), 1);
        one.kill().unwrap();
        one.wait().unwrap();
        assert_eq!(next.survivors().unwrap().len(), 0);
        assert!(!entry.0.exists(), "it is struck off");
    }

    #[test]
    fn a_reused_pid_does_not_match_the_record() {
        let dir = tempfile::tempdir().unwrap();
        let (mut one, _process) = child();
        let inits = Inits::open(dir.path()).unwrap();
        let other_start = start_time(one.id() as i32).unwrap() + 1;
        fs::write(inits.dir.join(format!("{}-{other_start}", one.id())), "").unwrap();
        assert_eq!(inits.survivors().unwrap().len(), 0);
        one.kill().unwrap();
        one.wait().unwrap();
    }

    #[test]
    fn the_record_of_another_boot_is_deleted() {
        let dir = tempfile::tempdir().unwrap();
        let old = dir.path().join("inits/another-boot");
        fs::create_dir_all(&old).unwrap();
        fs::write(old.join("1-1"), "").unwrap();
        Inits::open(dir.path()).unwrap();
        assert!(!old.exists());
    }
}
