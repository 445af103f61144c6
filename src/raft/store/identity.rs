//! The store's identity file (`node.json`), its lock, and store creation.
//!
//! A node ID is permanently tied to the node's vote and acknowledged entries. If `node.json` exists, a missing store is
//! therefore never replaced by an empty one (leases.md rule 18).

use std::fs::{DirBuilder, File};
use std::io::{self, Write as _};
use std::os::unix::fs::{DirBuilderExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use nix::fcntl::{Flock, FlockArg};
use serde::{Deserialize, Serialize};

use super::disk::{Disk, Part, sync_directory};
use super::fault::Health;
use super::load::OpenError;
use super::snapshot::{Snapshot, SnapshotFiles};
use super::tail::{Tail, TailFile};
use super::{Table, Write, key, snapshot};
use crate::atomic_file::AtomicFile;
use crate::engine::base::codec::seal;
use crate::engine::{ClusterId, NodeId, Profile};
use crate::raft::record::Vote;

/// The identity's file in a node's state directory.
pub const IDENTITY_FILE: &str = "node.json";
/// The store's directory in a node's state directory.
pub(crate) const STORE_DIR: &str = "raft";
/// Permissions of the files that the store creates.
pub(super) const FILE_MODE: u32 = 0o600;
/// Extension of a file that is still being written.
pub(super) const TEMPORARY: &str = "tmp";
const LOCK_FILE: &str = "raft.lock";
const BUILDING_DIR: &str = "raft.new";
const VERSION: u8 = 1;

/// The cluster and node that a store belongs to.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Identity {
    pub cluster: ClusterId,
    pub node: NodeId,
    /// The profile that the cluster was created with.
    pub profile: Profile,
}

/// `node.json` as written.
#[derive(Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
struct NodeFile {
    version: u8,
    cluster: String,
    node: NodeId,
    profile: Profile,
    engine: String,
}

impl Identity {
    /// Reads `node.json` from the state directory; `None` if the node has not joined a cluster.
    ///
    /// # Errors
    /// When the file is unreadable or invalid, or names a different storage engine.
    pub fn read<T: Table>(dir: &Path) -> Result<Option<Self>, OpenError> {
        let path = dir.join(IDENTITY_FILE);
        let text = match std::fs::read_to_string(&path) {
            Ok(text) => text,
            Err(e) if e.kind() == io::ErrorKind::NotFound => return Ok(None),
            Err(e) => return Err(OpenError::io(&path, "reading it", &e)),
        };
        let damaged = |what: String| OpenError::Damaged { dir: dir.into(), what: format!("{IDENTITY_FILE}: {what}") };
        let file: NodeFile = serde_json::from_str(&text).map_err(|e| damaged(e.to_string()))?;
        if file.version != VERSION {
            return Err(damaged(format!(
                "the file has version {}, but this release reads version {VERSION}",
                file.version
            )));
        }
        if file.engine != T::NAME {
            return Err(OpenError::Engine { dir: dir.into(), made_by: file.engine, this: T::NAME });
        }
        let cluster = u64::from_str_radix(&file.cluster, 16).map_err(|e| damaged(e.to_string()))?;
        Ok(Some(Self { cluster: ClusterId(cluster), node: file.node, profile: file.profile }))
    }
}

/// An exclusive lock on a node's state directory, held until dropped.
pub struct StoreLock {
    _file: Flock<File>,
}

impl StoreLock {
    /// Takes the lock.
    ///
    /// # Errors
    /// [`OpenError::Locked`] when another process (or store of this one) has it.
    pub fn take(dir: &Path) -> Result<Self, OpenError> {
        let path = dir.join(LOCK_FILE);
        let mut options = File::options();
        let open = options.create(true).truncate(false).write(true).mode(FILE_MODE).open(&path);
        let file = open.map_err(|e| OpenError::io(&path, "opening it", &e))?;
        match Flock::lock(file, FlockArg::LockExclusiveNonblock) {
            Ok(file) => Ok(Self { _file: file }),
            Err((_, nix::errno::Errno::EWOULDBLOCK)) => Err(OpenError::Locked { path }),
            Err((_, e)) => Err(OpenError::io(&path, "locking it", &e.into())),
        }
    }
}

/// Creates the empty store of a new node, and writes `node.json` last. The store is built in a temporary directory and
/// renamed, so a partial store is never mistaken for a complete one.
///
/// # Errors
/// [`OpenError::Exists`] when this directory already belongs to a node or holds a store that was in use.
pub fn create<T: Table>(dir: &Path, identity: Identity, disk: Arc<dyn Disk>) -> Result<(), OpenError> {
    create_with::<T>(dir, identity, disk, None)
}

/// Like [`create`], optionally with an initial snapshot and vote.
///
/// # Errors
/// As for [`create`].
pub(crate) fn create_with<T: Table>(
    dir: &Path,
    identity: Identity,
    disk: Arc<dyn Disk>,
    begin: Option<(Snapshot, Vote)>,
) -> Result<(), OpenError> {
    make_directory(dir).map_err(|e| OpenError::io(dir, "creating it", &e))?;
    let _lock = StoreLock::take(dir)?;
    if Identity::read::<T>(dir)?.is_some() {
        return Err(OpenError::Exists { path: dir.join(IDENTITY_FILE) });
    }
    let building = dir.join(BUILDING_DIR);
    let place = dir.join(STORE_DIR);
    discard_unused(&place, disk.clone())?;
    let build = || -> io::Result<()> {
        if building.exists() {
            std::fs::remove_dir_all(&building)?;
        }
        make_directory(&building)?;
        make_directory(&building.join(snapshot::DIR))?;
        let mut tail = TailFile::create(&building, disk.clone())?;
        let mut table = T::create(&building, disk.clone())?;
        let mut writes = vec![Write::Put(key::ABOUT.to_vec(), seal(&identity))];
        if let Some((snapshot, vote)) = &begin {
            SnapshotFiles::open(&building, disk.clone(), Health::new(dir))?.0.save(snapshot)?;
            writes.push(Write::Put(key::VOTE.to_vec(), seal(vote)));
            writes.extend(snapshot.head.last.map(|last| Write::Put(key::PURGED.to_vec(), seal(&last))));
            tail.note(Tail { last: snapshot.head.last, vote: Some(*vote) })?;
            tail.sync()?;
        }
        table.commit(&writes, true)?;
        drop(table);
        sync_directory(&*disk, &building)?;
        std::fs::rename(&building, &place)?;
        sync_directory(&*disk, dir)
    };
    build().map_err(|e| OpenError::io(&place, "creating the store", &e))?;
    write_identity::<T>(dir, identity, &*disk).map_err(|e| OpenError::io(dir, "writing node.json", &e))
}

/// Removes an unused store left by a crash before `node.json` was written.
fn discard_unused(place: &Path, disk: Arc<dyn Disk>) -> Result<(), OpenError> {
    if !place.exists() {
        return Ok(());
    }
    // A store that has been used has a vote durably recorded in its tail mark.
    let unused = TailFile::open(place, disk).is_ok_and(|(_, tail)| tail.vote.is_none() && tail.last.is_none());
    if !unused {
        return Err(OpenError::Exists { path: place.to_path_buf() });
    }
    std::fs::remove_dir_all(place).map_err(|e| OpenError::io(place, "removing the unused store", &e))
}

fn write_identity<T: Table>(dir: &Path, identity: Identity, disk: &dyn Disk) -> io::Result<()> {
    let file = NodeFile {
        version: VERSION,
        cluster: identity.cluster.to_string(),
        node: identity.node,
        profile: identity.profile,
        engine: T::NAME.to_owned(),
    };
    let text = serde_json::to_string_pretty(&file).map_err(io::Error::other)? + "\n";
    write_file(&dir.join(IDENTITY_FILE), text.as_bytes(), disk)
}

/// Replaces a file atomically and durably.
///
/// # Errors
/// Any I/O error. The old file remains unless the rename has already succeeded.
pub fn write_file(path: &Path, bytes: &[u8], disk: &dyn Disk) -> io::Result<()> {
    disk.admit(Part::Snapshot, bytes.len())?;
    replace_file(path, disk, |mut file| file.write_all(bytes)).map(drop)
}

/// Like [`write_file`], with content that `fill` streams to the file.
///
/// # Errors
/// As for [`write_file`], and any error of `fill`.
pub(crate) fn replace_file(
    path: &Path,
    disk: &dyn Disk,
    fill: impl FnOnce(&File) -> io::Result<()>,
) -> io::Result<File> {
    // The file is private, because a snapshot contains the cluster's keys.
    let new = AtomicFile::via(path, &path.with_added_extension(TEMPORARY), FILE_MODE)?;
    fill(new.file())?;
    disk.sync(Part::Snapshot, new.file())?;
    let file = new.commit()?;
    sync_directory(disk, path.parent().unwrap_or(Path::new("/")))?;
    Ok(file)
}

fn make_directory(path: &Path) -> io::Result<()> {
    DirBuilder::new().recursive(true).mode(0o700).create(path)
}
