//! A node's durable store: the Raft log, vote, marks and snapshots. See also docs/internals/storage.md.
//!
//! - [`Table`]: the storage engine interface, an ordered table with atomic, durable batches. `sled` and `redb`
//!   implement it, and [`Chosen`] selects one.
//! - [`log`]: the log on top of a table, with in-memory reads, group commit and background purging.
//! - [`writer`]: performs all log writes and syncs. `tail`: an independent record of the log's end.
//! - [`load`]: opens and verifies a store. [`level`]: refuses the data of a later release.
//! - [`snapshot`]: snapshot files. `sealed`: their streaming encoding.
//! - [`identity`]: `node.json`, the lock and store creation.
//! - [`disk`]: I/O hooks. [`fault`]: permanent failure.

pub mod disk;
pub mod fault;
pub mod identity;
pub mod key;
pub mod level;
pub mod load;
pub mod log;
#[cfg(feature = "store-redb")]
pub mod redb;
mod sealed;
pub mod sled;
pub mod snapshot;
mod tail;
pub mod writer;

#[cfg(test)]
mod conformance;

use std::io;
use std::path::Path;
use std::sync::Arc;

use disk::Disk;

/// The key-value engine of this build.
#[cfg(not(feature = "store-redb"))]
pub(crate) type Chosen = sled::SledTable;
/// The key-value engine of this build.
#[cfg(feature = "store-redb")]
pub(crate) type Chosen = redb::RedbTable;

/// One change of a table.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Write {
    /// Stores a value.
    Put(Vec<u8>, Vec<u8>),
    /// Removes a key, if it is there.
    Delete(Vec<u8>),
}

impl Write {
    /// The combined size of the key and value.
    pub fn bytes(&self) -> usize {
        match self {
            Write::Put(key, value) => key.len() + value.len(),
            Write::Delete(key) => key.len(),
        }
    }
}

/// An ordered table of bytes on disk.
///
/// A table is used by one thread at a time, and not at all after its first error.
pub trait Table: Sized + Send + 'static {
    /// The engine's name; also part of its files' names.
    const NAME: &'static str;

    /// Durably creates an empty table in an existing, empty directory.
    ///
    /// # Errors
    /// Any I/O error.
    fn create(dir: &Path, disk: Arc<dyn Disk>) -> io::Result<Self>;

    /// Opens an existing table; never creates one.
    ///
    /// # Errors
    /// `NotFound` if files are missing, `InvalidData` if they are damaged, or any I/O error.
    fn open(dir: &Path, disk: Arc<dyn Disk>) -> io::Result<Self>;

    /// Visits every key and value in key order.
    ///
    /// # Errors
    /// `InvalidData` if the engine finds damage, or any I/O error.
    fn scan(&self, visit: &mut dyn FnMut(&[u8], &[u8])) -> io::Result<()>;

    /// Applies all of these changes or none. When `durable`, they and everything before them survive power loss once
    /// this returns; otherwise they become durable with a later durable commit at the latest.
    ///
    /// # Errors
    /// Any I/O error, after which the contents on disk are unknown.
    fn commit(&mut self, writes: &[Write], durable: bool) -> io::Result<()>;
}

/// Runs engine code that may panic on damage or a full disk, and converts a panic into an error.
fn guarded<T>(run: impl FnOnce() -> io::Result<T>) -> io::Result<T> {
    let caught = std::panic::catch_unwind(std::panic::AssertUnwindSafe(run));
    caught.unwrap_or_else(|panic| {
        let said = panic.downcast_ref::<String>().map(String::as_str);
        let said = said.or_else(|| panic.downcast_ref::<&str>().copied()).unwrap_or("no message");
        Err(io::Error::new(io::ErrorKind::InvalidData, format!("the storage engine panicked: {said}")))
    })
}

/// Drops an engine that may panic on damage or on a full disk when it is closed.
fn close_guarded<D>(engine: D) -> io::Result<()> {
    guarded(|| {
        drop(engine);
        Ok(())
    })
}
