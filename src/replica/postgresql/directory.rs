//! The data directory, and the marker that identifies it as one particular copy (R2).

use std::fs::{self, File};
use std::io::{self, ErrorKind, Read, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};
use nix::unistd::Pid;
use ring::digest::SHA256;
use ring::rand::SystemRandom;
use serde::Serialize;
use serde::de::DeserializeOwned;

use super::config::SIGNATURE;
pub(super) use crate::atomic_file::sync_parent;
use crate::atomic_file::{AtomicFile, PRIVATE};
use crate::engine::LogIndex;
use crate::engine::replication::{Content, CopyId};
use crate::host::procfs;
use crate::package::kind::PostgresqlResource;

/// PostgreSQL's control file, relative to the data directory.
pub(super) const CONTROL: &str = "global/pg_control";
/// The marker file, which contains a random number and the log index of the last rebuild.
pub(super) const MARKER: &str = "pkgctl.id";
/// In the work directory during a rewind, and after a failed one.
const REWINDING: &str = "rewinding";
/// In the work directory from a promotion without a claim until the copy is cloned or seeded.
const PROMOTED: &str = "promoted";
/// In the work directory: the id of a copy that has outside writes (R16).
const OUTSIDE_WRITES: &str = "outside-writes";
/// In a former data directory that has commits which the primary lacks.
const KEPT: &str = "pkgctl.kept";
/// Limits the size of a log entry.
const KEPT_REPORTED_MAX: usize = 16;
/// In the work directory while a seed recovers a backup. `recovery.signal` alone can be left over from an earlier restore.
const RESTORING: &str = "restoring";

#[derive(Clone)]
pub(super) struct Directory {
    pub data: PathBuf,
    /// Where `postgresql.conf` is.
    pub config: PathBuf,
    /// Beside the data directory, so that neither backups nor clones contain it.
    pub work: PathBuf,
}

impl Directory {
    pub(super) fn locate(database: &PostgresqlResource) -> Result<Self> {
        let config = PathBuf::from(database.config().or(database.data.clone()).unwrap_or_default());
        let data = match &database.data {
            Some(data) => PathBuf::from(data),
            None => {
                let mut postgres = std::process::Command::new(Path::new(&database.bin()).join("postgres"));
                let output = postgres.args(["-C", "data_directory", "-D"]).arg(&config).output()?;
                if !output.status.success() {
                    bail!("cannot read the configuration: {}", String::from_utf8_lossy(&output.stderr).trim());
                }
                PathBuf::from(String::from_utf8_lossy(&output.stdout).trim())
            }
        };
        // A clone replaces the directory itself, not a link to it.
        let data = fs::canonicalize(&data).unwrap_or(data);
        Ok(Self { work: data.with_added_extension("pkgctl"), config, data })
    }

    /// What is on disk, and the last rebuild that produced it.
    pub(super) fn inspect(&self) -> Result<(Content, LogIndex)> {
        let entries = match fs::read_dir(&self.data) {
            Err(error) if error.kind() == ErrorKind::NotFound => return Ok((Content::Empty, LogIndex(0))),
            entries => entries.with_context(|| format!("cannot read {}", self.data.display()))?,
        };
        if entries.flatten().all(|entry| entry.file_name() == "lost+found") {
            return Ok((Content::Empty, LogIndex(0)));
        }
        // The control file begins with the system identifier.
        let mut identifier = [0; 8];
        let control = File::open(self.data.join(CONTROL)).and_then(|mut it| it.read_exact(&mut identifier));
        if control.is_err() || !self.data.join("PG_VERSION").exists() {
            return Ok((Content::Damaged, LogIndex(0)));
        }
        let (id, rebuilt) = self.identity().unzip();
        Ok((Content::Data { dataset: u64::from_ne_bytes(identifier), id }, rebuilt.unwrap_or_default()))
    }

    /// A copy of the marker has another inode or birth time, and therefore yields another id.
    pub(super) fn identity(&self) -> Option<(CopyId, LogIndex)> {
        let path = self.data.join(MARKER);
        let text = fs::read_to_string(&path).ok()?;
        let metadata = fs::metadata(&path).ok()?;
        let rebuilt = text.split_whitespace().nth(1)?.parse().ok()?;
        let identity = format!("{text} {} {}", metadata.ino(), birth_time(&metadata).unwrap_or_default());
        Some((digest(identity.as_bytes()), LogIndex(rebuilt)))
    }

    pub(super) fn id(&self) -> Option<CopyId> {
        self.identity().map(|(id, _)| id)
    }

    /// Gives the data in `directory` a new id.
    pub(super) fn write_marker(directory: &Path, rebuilt: LogIndex) -> Result<()> {
        let random: [u8; 16] = ring::rand::generate(&SystemRandom::new())
            .ok()
            .context("cannot generate a random ID for the data directory")?
            .expose();
        replace(&directory.join(MARKER), format!("{} {rebuilt}\n", hex::encode(random)))
    }

    pub(super) fn mark_as_standby(&self) -> Result<()> {
        self.write_standby_signal()?;
        self.end_restore()
    }

    pub(super) fn write_standby_signal(&self) -> Result<()> {
        replace(&self.data.join("standby.signal"), "")
    }

    pub(super) fn mark_as_primary(&self) -> Result<()> {
        self.end_restore()?;
        self.remove_standby_signal()
    }

    pub(super) fn remove_standby_signal(&self) -> Result<()> {
        remove(&self.data.join("standby.signal"))
    }

    fn end_restore(&self) -> Result<()> {
        remove(&self.data.join("recovery.signal"))?;
        self.set_restoring(false)
    }

    /// Whether the data is set up for a point-in-time recovery. A follower, or the backup of a replica, also has `standby.signal`.
    pub(super) fn requests_recovery(&self) -> bool {
        self.data.join("recovery.signal").exists()
    }

    pub(super) fn is_restoring(&self) -> bool {
        self.work.join(RESTORING).exists() && self.requests_recovery()
    }

    pub(super) fn set_restoring(&self, is_restoring: bool) -> Result<()> {
        let path = self.work.join(RESTORING);
        if is_restoring { replace(&path, "") } else { remove(&path) }
    }

    /// Reads a JSON value from the work directory.
    pub(super) fn note<T: DeserializeOwned>(&self, name: &str) -> Option<T> {
        serde_json::from_slice(&fs::read(self.work.join(name)).ok()?).ok()
    }

    pub(super) fn write_note(&self, name: &str, value: &impl Serialize) -> Result<()> {
        replace(&self.work.join(name), serde_json::to_vec(value)?)
    }

    pub(super) fn remove_note(&self, name: &str) -> Result<()> {
        remove(&self.work.join(name))
    }

    pub(super) fn create_work_directory(&self) -> Result<()> {
        match fs::create_dir(&self.work) {
            Err(error) if error.kind() != ErrorKind::AlreadyExists => Err(error).with_context(|| {
                format!("cannot create {} (the database's user must own its parent directory)", self.work.display())
            }),
            Ok(()) | Err(_) => Ok(()),
        }
    }

    pub(super) fn is_rewinding(&self) -> bool {
        self.work.join(REWINDING).exists()
    }

    /// Durably invalidates the copy's id before its files change.
    pub(super) fn begin_rewind(&self) -> Result<()> {
        replace(&self.work.join(REWINDING), "")?;
        self.remove_marker()
    }

    /// Such a copy may share a timeline number with the primary, so neither streaming nor a rewind can be trusted.
    pub(super) fn was_promoted_by_hand(&self) -> bool {
        self.work.join(PROMOTED).exists()
    }

    pub(super) fn set_promoted_by_hand(&self, is_promoted: bool) -> Result<()> {
        if !is_promoted {
            return remove(&self.work.join(PROMOTED));
        }
        self.remove_marker()?;
        replace(&self.work.join(PROMOTED), "")
    }

    pub(super) fn has_outside_writes(&self) -> bool {
        self.note(OUTSIDE_WRITES).is_some_and(|id: CopyId| Some(id) == self.id())
    }

    pub(super) fn set_outside_writes(&self, has_writes: bool) -> Result<()> {
        if !has_writes {
            return self.remove_note(OUTSIDE_WRITES);
        }
        if self.id().is_none() {
            Self::write_marker(&self.data, LogIndex(0))?;
        }
        self.create_work_directory()?;
        self.write_note(OUTSIDE_WRITES, &self.id())
    }

    pub(super) fn mark_as_kept(former: &Path) -> Result<()> {
        replace(&former.join(KEPT), "This directory has commits that the primary lacks. pkgctl never deletes it.\n")
    }

    /// The newest former data directories that have commits which the primary lacks.
    pub(super) fn kept(&self) -> Vec<String> {
        let Some(parent) = self.data.parent() else { return Vec::new() };
        let prefix = format!("{}.old-", self.data.display());
        let paths = names(parent).into_iter().rev().map(|name| parent.join(name).display().to_string());
        let kept = paths.filter(|path| path.starts_with(&prefix) && Path::new(path).join(KEPT).exists());
        kept.take(KEPT_REPORTED_MAX).collect()
    }

    pub(super) fn remove_marker(&self) -> Result<()> {
        remove(&self.data.join(MARKER))
    }

    pub(super) fn end_rewind(&self) -> Result<()> {
        remove(&self.work.join(REWINDING))
    }

    /// Whether the last start was not pkgctl's. Every postmaster records its command line. After a power loss, the file can be empty.
    pub(super) fn was_started_by_hand(&self) -> bool {
        let options = fs::read(self.data.join("postmaster.opts")).unwrap_or_default();
        !options.is_empty() && !String::from_utf8_lossy(&options).contains(SIGNATURE)
    }

    /// The lines of `postmaster.pid`.
    pub(super) fn lock_file(&self) -> Vec<String> {
        let text = fs::read_to_string(self.data.join("postmaster.pid")).unwrap_or_default();
        text.lines().map(|line| line.trim().to_owned()).collect()
    }

    /// Whether any process is attached to the shared memory that the lock file names. Its process id would not tell,
    /// because it may belong to another PID namespace.
    pub(super) fn is_in_use(&self) -> bool {
        let Some(segment) = self.segment() else { return false };
        let segments = fs::read_to_string("/proc/sysvipc/shm").unwrap_or_default();
        segments.lines().map(|line| line.split_whitespace().collect::<Vec<_>>()).any(|columns| {
            columns.len() > 6 && segment.split_whitespace().eq(columns[..2].iter().copied()) && columns[6] != "0"
        })
    }

    /// The processes in this PID namespace that are attached to that shared memory.
    pub(super) fn attached_processes(&self) -> Vec<Pid> {
        let id = self.segment().and_then(|segment| segment.split_whitespace().nth(1)?.parse().ok());
        let Some(id) = id else { return Vec::new() };
        procfs::pids().into_iter().filter(|pid| procfs::is_attached_to(*pid, id)).collect()
    }

    /// The key and the id of the server's shared memory.
    fn segment(&self) -> Option<String> {
        self.lock_file().into_iter().nth(6)
    }
}

/// In nanoseconds, if the filesystem records it.
pub(in crate::replica) fn birth_time(metadata: &fs::Metadata) -> Option<u128> {
    Some(metadata.created().ok()?.duration_since(std::time::UNIX_EPOCH).ok()?.as_nanos())
}

/// The id for some bytes that identify a copy.
pub(in crate::replica) fn digest(bytes: &[u8]) -> CopyId {
    CopyId(ring::digest::digest(&SHA256, bytes).as_ref().iter().take(8).fold(0, |id, byte| id << 8 | u64::from(*byte)))
}

/// Replaces a file atomically and durably, and keeps its mode.
pub(super) fn replace(path: &Path, contents: impl AsRef<[u8]>) -> Result<()> {
    let contents = contents.as_ref();
    let write = || -> io::Result<()> {
        let path = fs::canonicalize(path).unwrap_or_else(|_| path.to_owned());
        // Backups and rewinds skip this prefix.
        let new = AtomicFile::with_prefix(&path, "pgsql_tmp", PRIVATE)?;
        new.file().write_all(contents)?;
        if let Ok(old) = fs::metadata(&path) {
            new.file().set_permissions(old.permissions())?;
        }
        new.sync_and_commit()?;
        sync_parent(&path)
    };
    if fs::read(path).is_ok_and(|old| old == contents) {
        return Ok(());
    }
    write().with_context(|| format!("cannot write {}", path.display()))
}

/// The sorted entries of a directory; none if it cannot be read.
pub(super) fn names(directory: &Path) -> Vec<String> {
    let entries = fs::read_dir(directory).into_iter().flatten().flatten();
    let mut names: Vec<String> = entries.filter_map(|entry| entry.file_name().into_string().ok()).collect();
    names.sort();
    names
}

/// Removes a file, a link or a whole directory, if it exists.
pub(super) async fn remove_all(path: PathBuf) -> Result<()> {
    if path.is_dir() {
        tokio::fs::remove_dir_all(&path).await.with_context(|| format!("cannot remove {}", path.display()))
    } else {
        remove(&path)
    }
}

pub(super) fn remove(path: &Path) -> Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => {
            removed.and_then(|()| sync_parent(path)).with_context(|| format!("cannot remove {}", path.display()))
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_process_uses_the_directory_while_it_is_attached_to_the_shared_memory() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().to_owned();
        let directory = Directory { work: data.clone(), config: data.clone(), data };
        // SAFETY: the segment is new, and is never accessed. It is removed with its last attachment.
        let (id, memory) = unsafe {
            let id = libc::shmget(libc::IPC_PRIVATE, 64, 0o600);
            let memory = libc::shmat(id, std::ptr::null(), 0);
            assert_eq!(libc::shmctl(id, libc::IPC_RMID, std::ptr::null_mut()), 0);
            (id, memory)
        };
        fs::write(directory.data.join("postmaster.pid"), format!("1\n\n\n\n\n\n        0 {id:9}\nready\n")).unwrap();
        assert!(directory.is_in_use() && directory.attached_processes().contains(&Pid::this()));
        // SAFETY: nothing refers to the memory.
        unsafe { libc::shmdt(memory) };
        assert!(!directory.attached_processes().contains(&Pid::this()));
    }

    #[test]
    fn a_copied_or_wiped_directory_is_not_the_same_copy() {
        let root = tempfile::tempdir().unwrap();
        let data = root.path().join("main");
        let directory = Directory { work: data.with_added_extension("pkgctl"), config: data.clone(), data };
        let content = || directory.inspect().unwrap().0;
        assert_eq!(content(), Content::Empty);
        fs::create_dir_all(directory.data.join("global")).unwrap();
        assert_eq!(content(), Content::Damaged);
        fs::write(directory.data.join(CONTROL), 7_u64.to_ne_bytes()).unwrap();
        fs::write(directory.data.join("PG_VERSION"), "15\n").unwrap();
        assert_eq!(content(), Content::Data { dataset: 7, id: None });

        Directory::write_marker(&directory.data, LogIndex(9)).unwrap();
        let (original, rebuilt) = directory.inspect().unwrap();
        assert!(original.id().is_some() && rebuilt == LogIndex(9) && content() == original);
        fs::copy(directory.data.join(MARKER), root.path().join("backup")).unwrap();
        fs::rename(root.path().join("backup"), directory.data.join(MARKER)).unwrap();
        assert!(content().id().is_some() && content() != original);
    }
}
