//! The table on sled 0.34.7, with the durability that sled itself does not give.
//!
//! `flush()` of this version hands pages to the kernel with `sync_file_range` and never calls fsync, so every durable
//! commit is followed by our own fdatasync of sled's one data file. Values stay small enough (`key::PART_BYTES`) that
//! sled never spills a page into its `blobs` directory, which it does not sync either; should one appear, we sync it.
//!
//! Removing sled's own `sync_file_range` would gain nothing, because `fdatasync` waits for the same bytes.

use std::fs::File;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::sync::mpsc::{self, RecvTimeoutError};
use std::time::Duration;

use super::disk::{Disk, Part, settle, sync_directory};
use super::{Table, Write, close_guarded, guarded};

/// Size of sled's page cache. It can be small, because reads are served from the in-memory log.
const CACHE_BYTES: u64 = 8 << 20;

/// The segment size of sled's file. Less than one segment may be written between two syncs.
///
/// Sled writes segments sequentially and assumes that data passed to the kernel is durable. A disk that reorders writes
/// may lose a segment but keep the next segment's header, which declares all earlier data present. Sled then rejects
/// the file or treats it as empty. It may also overwrite an old segment whose contents it moved to a lost one. The
/// limit prevents both: when a segment is started, its predecessor was started before the last sync, and a segment is
/// reused only after a complete later one.
///
/// A commit holds at most `writer::GROUP_BYTES` plus one operation, and deletes as many bytes of purged entries. An
/// operation is bounded by `propose::ENTRY_MAX_BYTES` and by the log's splitting of appends and truncations. Sled
/// writes several times that amount, because it rewrites and relocates whole pages. tests/raft/power prints the
/// observed maximum (2.5 MiB) and asserts this bound.
pub const SEGMENT_BYTES: usize = 4 << 20;

/// How long a flush can remain blocked after one of sled's background writes has failed.
const ERROR_POLL: Duration = Duration::from_secs(1);

/// A sled database.
pub struct SledTable {
    /// `None` only during drop.
    db: Option<sled::Db>,
    data: File,
    blobs: PathBuf,
    disk: Arc<dyn Disk>,
    /// Dropping this ends the thread of [`watch_for_errors`].
    watcher: Option<mpsc::Sender<()>>,
}

impl SledTable {
    fn attach(dir: &Path, disk: Arc<dyn Disk>) -> io::Result<Self> {
        let path = dir.join(Self::NAME);
        let db = sled::Config::new()
            .path(&path)
            .flush_every_ms(None)
            .cache_capacity(CACHE_BYTES)
            .mode(sled::Mode::HighThroughput)
            .segment_size(SEGMENT_BYTES)
            .open()
            .map_err(from_sled)?;
        // Open this descriptor before the first write, so that syncing it reports every writeback error.
        let data = File::options().read(true).write(true).open(path.join("db"))?;
        let watcher = Some(watch_for_errors(db.clone())?);
        Ok(Self { db: Some(db), data, blobs: path.join("blobs"), disk, watcher })
    }

    fn db(&self) -> io::Result<&sled::Db> {
        self.db.as_ref().ok_or_else(|| io::Error::other("the table is closed"))
    }

    /// Applies the writes atomically. A single write is already atomic, so it avoids the extra record and write of a
    /// batch.
    fn apply(&self, writes: &[Write]) -> sled::Result<()> {
        let db = self.db().map_err(sled::Error::from)?;
        match writes {
            [Write::Put(key, value)] => db.insert(key, value.as_slice()).map(drop),
            [Write::Delete(key)] => db.remove(key).map(drop),
            _ => {
                let mut batch = sled::Batch::default();
                for write in writes {
                    match write {
                        Write::Put(key, value) => batch.insert(key.as_slice(), value.as_slice()),
                        Write::Delete(key) => batch.remove(key.as_slice()),
                    }
                }
                db.apply_batch(batch)
            }
        }
    }

    fn sync(&self) -> io::Result<()> {
        self.disk.keep(&mut || self.flush_and_sync())
    }

    fn flush_and_sync(&self) -> io::Result<()> {
        self.db()?.flush().map_err(from_sled)?;
        let mut spilled = false;
        for blob in std::fs::read_dir(&self.blobs)? {
            self.disk.sync(Part::Log, &File::open(blob?.path())?)?;
            spilled = true;
        }
        if spilled {
            sync_directory(&*self.disk, &self.blobs)?;
        }
        self.disk.sync(Part::Log, &self.data)
    }
}

impl Table for SledTable {
    const NAME: &'static str = "sled";

    fn create(dir: &Path, disk: Arc<dyn Disk>) -> io::Result<Self> {
        let table = guarded(|| Self::attach(dir, disk))?;
        let path = dir.join(Self::NAME);
        guarded(|| table.sync())?;
        table.disk.sync(Part::Directory, &File::open(path.join("conf"))?)?;
        for made in [&table.blobs, &path, dir] {
            sync_directory(&*table.disk, made)?;
        }
        Ok(table)
    }

    fn open(dir: &Path, disk: Arc<dyn Disk>) -> io::Result<Self> {
        let path = dir.join(Self::NAME);
        // sled would silently start an empty database in place of a missing file.
        for needed in ["conf", "db"] {
            if !path.join(needed).is_file() {
                let missing = format!("{} is missing", path.join(needed).display());
                return Err(io::Error::new(io::ErrorKind::NotFound, missing));
            }
        }
        settle(&*disk, Part::Log, &path.join("db"))?;
        remove_temporary_files(&path)?;
        let table = guarded(|| Self::attach(dir, disk))?;
        // Opening may have renamed a file of sled's own.
        sync_directory(&*table.disk, &path)?;
        Ok(table)
    }

    fn scan(&self, visit: &mut dyn FnMut(&[u8], &[u8])) -> io::Result<()> {
        guarded(|| {
            for item in self.db()?.iter() {
                let (key, value) = item.map_err(from_sled)?;
                visit(&key, &value);
            }
            Ok(())
        })
    }

    fn commit(&mut self, writes: &[Write], durable: bool) -> io::Result<()> {
        self.disk.admit(Part::Log, writes.iter().map(Write::bytes).sum())?;
        guarded(|| {
            self.apply(writes).map_err(from_sled)?;
            if durable { self.sync() } else { Ok(()) }
        })
    }
}

impl Drop for SledTable {
    /// Waits until sled releases its file lock, so that a closed store can be reopened immediately; sled's threads may
    /// hold the file after the drop. The store's own lock keeps other processes from taking it.
    fn drop(&mut self) {
        // Closing flushes too. Do that first, while the watcher runs; a failure has been reported or loses nothing durable.
        let _ = guarded(|| self.db()?.flush().map_err(from_sled));
        self.watcher = None;
        let db = self.db.take();
        match (close_guarded(db), self.data.try_clone()) {
            (Ok(()), Ok(data)) => drop(nix::fcntl::Flock::lock(data, nix::fcntl::FlockArg::LockExclusive)),
            (Err(e), _) | (_, Err(e)) => tracing::warn!("cannot close the log: {e}"),
        }
    }
}

/// When the background write of a batch fails, sled records the error but does not wake a flush that is already waiting, which
/// would block the store forever. Another flush sees the error and wakes the first.
fn watch_for_errors(db: sled::Db) -> io::Result<mpsc::Sender<()>> {
    let (keep_running, stop) = mpsc::channel();
    std::thread::Builder::new().name("pkgctl-log-watch".into()).spawn(move || {
        while stop.recv_timeout(ERROR_POLL) == Err(RecvTimeoutError::Timeout) {
            if db.context.global_error().is_err() {
                let _ = db.flush();
            }
        }
        let _ = close_guarded(db);
    })?;
    Ok(keep_running)
}

/// Removes temporary files left by an interrupted open. Sled would mistake its unfinished page map for corruption and
/// reject an intact database.
fn remove_temporary_files(path: &Path) -> io::Result<()> {
    for found in std::fs::read_dir(path)? {
        let file = found?.path();
        if file.extension().is_some_and(|extension| extension == "generating") {
            std::fs::remove_file(file)?;
        }
    }
    Ok(())
}

fn from_sled(error: sled::Error) -> io::Error {
    match error {
        sled::Error::Io(error) => error,
        sled::Error::Corruption { .. } => io::Error::new(io::ErrorKind::InvalidData, error.to_string()),
        sled::Error::CollectionNotFound(_) | sled::Error::Unsupported(_) | sled::Error::ReportableBug(_) => {
            io::Error::other(error.to_string())
        }
    }
}
