//! Small JSON files beside the snapshot. Every change is durable when it returns, because the data changes afterwards.

use std::fs;
use std::io::{self, ErrorKind, Write};
use std::path::Path;

use serde::Serialize;
use serde::de::DeserializeOwned;

use crate::atomic_file::{AtomicFile, PRIVATE, sync_parent};

/// None if the file is missing or damaged.
pub(super) fn read<T: DeserializeOwned>(path: &Path) -> Option<T> {
    serde_json::from_slice(&fs::read(path).ok()?).ok()
}

pub(super) fn write(path: &Path, note: &impl Serialize) -> io::Result<()> {
    let new = AtomicFile::new(path, PRIVATE)?;
    new.file().write_all(&serde_json::to_vec(note)?)?;
    new.sync_and_commit()?;
    sync_parent(path)
}

pub(super) fn remove(path: &Path) -> io::Result<()> {
    match fs::remove_file(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => Ok(()),
        removed => removed.and_then(|()| sync_parent(path)),
    }
}
