//! Appends to a package's log, and records the time in its index (`engine::reporting::log_times`).
//!
//! The agent and the keeper's log writer both append, and the agent rotates. A lock on the index keeps the two files consistent, and
//! keeps output from being written between a rotation's copy and its truncation.

use std::fs::File;
use std::io::{self, ErrorKind, Read, Seek, Write};
use std::os::unix::fs::FileExt;
use std::path::Path;

use super::own_files;
use crate::engine::WallMillis;
use crate::engine::reporting::log_times::{Record, index_path};

const RECORD_BYTES: u64 = Record::BYTES as u64;

/// An open log.
#[derive(Debug)]
pub(crate) struct TimedLog {
    log: File,
    /// `None` if it cannot be opened. Output without a time is better than none.
    index: Option<File>,
}

impl TimedLog {
    /// `log` is the file at `path`, opened for appending.
    pub(crate) fn new(log: File, path: &Path) -> Self {
        Self { log, index: own_files::lock_file(&index_path(path)).ok() }
    }

    /// Fails only if the log itself cannot be written.
    pub(crate) fn append(&mut self, bytes: &[u8], time: WallMillis) -> io::Result<()> {
        let Some(index) = self.index.as_ref().and_then(|index| LockedIndex::lock(index).ok()) else {
            return self.log.write_all(bytes);
        };
        self.log.write_all(bytes)?;
        if let Ok(length @ 1..) = u32::try_from(bytes.len())
            && let Ok(end) = self.log.stream_position()
        {
            let _ = index.add(Record { offset: end.saturating_sub(u64::from(length)), length, time });
        }
        Ok(())
    }
}

/// Opens the index of a log; `None` if it has none.
pub(crate) fn existing_index(log: &Path) -> Option<File> {
    let path = index_path(log);
    if path.exists() { own_files::lock_file(&path).ok() } else { None }
}

/// Removes the index of a log, if it has one.
pub(crate) fn remove_index(log: &Path) -> io::Result<()> {
    match std::fs::remove_file(index_path(log)) {
        Err(error) if error.kind() != ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

/// Excludes the other writers of a log until it is dropped.
pub(crate) struct LockedIndex<'a>(&'a File);

impl<'a> LockedIndex<'a> {
    pub(crate) fn lock(index: &'a File) -> io::Result<Self> {
        index.lock()?;
        Ok(Self(index))
    }

    fn add(&self, new: Record) -> io::Result<()> {
        // Rounding down overwrites a record that a full disk has cut short.
        let end = self.0.metadata()?.len() / RECORD_BYTES * RECORD_BYTES;
        let Some(last_at) = end.checked_sub(RECORD_BYTES) else { return self.0.write_all_at(&new.encode(), 0) };
        let mut last = [0; Record::BYTES];
        self.0.read_exact_at(&mut last, last_at)?;
        let last = Record::decode(&last);
        if last.end() > new.offset {
            // Something other than a rotation has truncated or replaced the log.
            self.0.set_len(0)?;
            return self.0.write_all_at(&new.encode(), 0);
        }
        if last.end() == new.offset
            && last.time == new.time
            && let Some(length) = last.length.checked_add(new.length)
        {
            return self.0.write_all_at(&Record { length, ..last }.encode(), last_at);
        }
        self.0.write_all_at(&new.encode(), end)
    }

    /// Moves the records to the index of `copy`, which has the log without its first `skipped` bytes.
    pub(crate) fn move_to(&self, copy: &Path, skipped: u64) -> io::Result<()> {
        let mut index = self.0;
        let mut bytes = Vec::new();
        index.rewind()?;
        index.read_to_end(&mut bytes)?;
        index.set_len(0)?;
        let mut moved = Vec::with_capacity(bytes.len());
        for record in bytes.as_chunks().0.iter().map(Record::decode).filter(|record| record.end() > skipped) {
            let offset = record.offset.saturating_sub(skipped);
            let length = u32::try_from(record.end() - skipped - offset).unwrap_or(record.length);
            moved.extend_from_slice(&Record { offset, length, ..record }.encode());
        }
        own_files::fresh(&index_path(copy))?.write_all(&moved)
    }
}

impl Drop for LockedIndex<'_> {
    fn drop(&mut self) {
        // Closing the file also releases the lock.
        let _ = self.0.unlock();
    }
}
