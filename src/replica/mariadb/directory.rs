//! The data directory, the marker that identifies it as one particular copy (R2), and the controller's note about it.

use std::fs::{self, File};
use std::io::{ErrorKind, Write};
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::{Context, Result};
use nix::fcntl::{FcntlArg, fcntl};
use serde::{Deserialize, Serialize};

use super::gtid::new_replica_id;
use super::random;
use crate::atomic_file::{AtomicFile, PRIVATE, sync_parent};
use crate::engine::LogIndex;
use crate::engine::replication::{Content, CopyId};
use crate::replica::postgresql::{birth_time, digest};

const MARKER: &str = "pkgctl.id";
const NOTE: &str = "pkgctl.state";
/// Inside the data directory, which is often a mount point. Neither the server nor `mariadb-backup` looks into its subdirectories.
const WORK: &str = ".pkgctl";
/// In a former data directory that has commits which the primary lacks.
const KEPT: &str = "pkgctl.kept";
/// Limits the size of a log entry.
const KEPT_REPORTED_MAX: usize = 16;
/// The directories that a new installation has.
const SYSTEM_SCHEMAS: [&str; 4] = ["mysql", "performance_schema", "sys", "test"];

pub(super) struct Directory {
    pub data: PathBuf,
    pub work: PathBuf,
}

#[derive(Serialize, Deserialize)]
struct Marker {
    dataset: u64,
    rebuilt: LogIndex,
    nonce: u64,
}

/// What must survive a restart. It is separate from the marker, because each new marker is a new id.
#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct Note {
    /// The `server_id` of this copy while it is not the primary.
    pub replica_id: u32,
    /// Its relay log may have commits that it has acknowledged but not applied.
    pub is_acknowledging: bool,
    /// Its binary log may have commits that no other copy has.
    pub was_primary: bool,
    pub has_local_writes: bool,
    /// The number of the error that has stopped replication, and the position before the failed transaction.
    pub failure: Option<(u16, String)>,
    /// The position of a clone, until it is recorded in the binary log.
    pub cloned_at: Option<String>,
}

impl Note {
    pub(super) fn new() -> Result<Self> {
        Ok(Self { replica_id: new_replica_id()?, ..Self::default() })
    }
}

impl Directory {
    pub(super) fn new(data: PathBuf) -> Self {
        Self { work: data.join(WORK), data }
    }

    /// What is on disk, and the last rebuild that produced it.
    pub(super) fn inspect(&self) -> Result<(Content, LogIndex)> {
        if self.entries()?.is_empty() {
            return Ok((Content::Empty, LogIndex(0)));
        }
        let Ok(system) = fs::metadata(self.data.join("mysql")) else { return Ok((Content::Damaged, LogIndex(0))) };
        Ok(match self.marker() {
            Some((marker, id)) => (Content::Data { dataset: marker.dataset, id: Some(id) }, marker.rebuilt),
            // MariaDB gives a database no identifier.
            None => (Content::Data { dataset: identify(&[], &system).0, id: None }, LogIndex(0)),
        })
    }

    /// The paths that belong to the database.
    pub(super) fn entries(&self) -> Result<Vec<PathBuf>> {
        let mut entries = match list(&self.data) {
            Err(error) if error.kind() == ErrorKind::NotFound => Vec::new(),
            entries => entries.with_context(|| format!("cannot read {}", self.data.display()))?,
        };
        // Home directories have hidden files, and snapshots are often visible in a hidden directory.
        entries.retain(|path| !name_of(path).starts_with('.') && name_of(path) != "lost+found");
        Ok(entries)
    }

    /// The directories of the databases that users have made.
    pub(super) fn user_schemas(&self) -> Result<Vec<PathBuf>> {
        let has_tables = |path: &Path| list(path).is_ok_and(|files| files.iter().any(|it| name_of(it) != "db.opt"));
        let mut schemas = self.entries()?;
        schemas.retain(|path| match name_of(path) {
            "test" => has_tables(path),
            name => path.is_dir() && !SYSTEM_SCHEMAS.contains(&name),
        });
        Ok(schemas)
    }

    /// Moves a new database into the empty data directory.
    pub(super) fn fill_from(&self, staging: &Path) -> Result<()> {
        // A backup has an empty copy of the work directory.
        for entry in list(staging)?.iter().filter(|entry| name_of(entry) != WORK) {
            fs::rename(entry, self.data.join(name_of(entry)))?;
        }
        Ok(fs::remove_dir_all(staging)?)
    }

    fn marker(&self) -> Option<(Marker, CopyId)> {
        let path = self.data.join(MARKER);
        let bytes = fs::read(&path).ok()?;
        Some((serde_json::from_slice(&bytes).ok()?, identify(&bytes, &fs::metadata(&path).ok()?)))
    }

    pub(super) fn id(&self) -> Option<CopyId> {
        self.marker().map(|(_, id)| id)
    }

    /// Gives the copy a new id.
    pub(super) fn write_marker(&self, dataset: u64, rebuilt: LogIndex) -> Result<()> {
        let marker = Marker { dataset, rebuilt, nonce: u64::from_ne_bytes(random()?) };
        replace(&self.data.join(MARKER), &serde_json::to_vec(&marker)?)
    }

    pub(super) fn renew_id(&self) -> Result<()> {
        let Some((marker, _)) = self.marker() else { return Ok(()) };
        self.write_marker(marker.dataset, marker.rebuilt)
    }

    pub(super) fn remove_marker(&self) -> Result<()> {
        let path = self.data.join(MARKER);
        if path.exists() {
            fs::remove_file(&path)?;
        }
        Ok(sync_parent(&path)?)
    }

    pub(super) fn note(&self) -> Note {
        fs::read(self.data.join(NOTE)).ok().and_then(|bytes| serde_json::from_slice(&bytes).ok()).unwrap_or_default()
    }

    pub(super) fn write_note(&self, note: &Note) -> Result<()> {
        replace(&self.data.join(NOTE), &serde_json::to_vec(note)?)
    }

    /// Writes a file that only the database's user can read, and returns its path.
    pub(super) fn write_secret(&self, name: &str, text: &str) -> Result<PathBuf> {
        fs::create_dir_all(&self.work).with_context(|| format!("cannot create {}", self.work.display()))?;
        let path = self.work.join(name);
        replace(&path, text.as_bytes())?;
        Ok(path)
    }

    pub(super) fn mark_as_kept(former: &Path) -> Result<()> {
        replace(&former.join(KEPT), b"This directory has commits that the primary lacks. pkgctl never deletes it.\n")
    }

    /// The newest former data directories that have commits which the primary lacks.
    pub(super) fn kept(&self) -> Vec<String> {
        let all = list(&self.work).unwrap_or_default().into_iter().rev();
        all.filter(|path| path.join(KEPT).exists()).take(KEPT_REPORTED_MAX).map(|it| it.display().to_string()).collect()
    }

    /// Whether a server has locked the data. Its process ID would not tell, because it may belong to another PID namespace.
    pub(super) fn is_in_use(&self) -> bool {
        let Ok(file) = File::open(self.data.join("aria_log_control")) else { return false };
        let mut lock = libc::flock { l_type: libc::F_WRLCK as _, l_whence: 0, l_start: 0, l_len: 0, l_pid: 0 };
        fcntl(&file, FcntlArg::F_GETLK(&mut lock)).is_ok() && i32::from(lock.l_type) != libc::F_UNLCK
    }
}

/// A copy of a file has another inode or birth time, and therefore yields another id.
fn identify(contents: &[u8], metadata: &fs::Metadata) -> CopyId {
    let origin = format!(" {} {}", metadata.ino(), birth_time(metadata).unwrap_or_default());
    digest(&[contents, origin.as_bytes()].concat())
}

/// The sorted entries of a directory.
pub(super) fn list(directory: &Path) -> std::io::Result<Vec<PathBuf>> {
    let mut paths = fs::read_dir(directory)?.map(|entry| Ok(entry?.path())).collect::<std::io::Result<Vec<_>>>()?;
    paths.sort();
    Ok(paths)
}

pub(super) fn name_of(path: &Path) -> &str {
    path.file_name().and_then(|name| name.to_str()).unwrap_or_default()
}

/// Replaces a file atomically and durably.
fn replace(path: &Path, contents: &[u8]) -> Result<()> {
    let write = || {
        let new = AtomicFile::new(path, PRIVATE)?;
        new.file().write_all(contents)?;
        new.sync_and_commit()?;
        sync_parent(path)
    };
    write().with_context(|| format!("cannot write {}", path.display()))
}
