//! The note that a graceful stop leaves beside the snapshot. It lets the next start continue as the same copy, whereas after a
//! crash the data has an unknown age, and the copy counts as new (R14).

use std::io;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::config::Config;
use super::note;
use crate::engine::replication::{CopyId, StreamEnd};

/// The state of a copy whose data was saved completely.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct StopNote {
    pub id: CopyId,
    /// Reveals files that were deleted or replaced while the server was stopped. A replica expires no keys.
    pub keys: u64,
    /// Otherwise any append-only files in the directory may be older than the snapshot.
    pub is_append_only_file_current: bool,
    /// Redis forgets its offset when it loads an append-only file.
    pub end: Option<StreamEnd>,
}

impl StopNote {
    pub(super) fn read(config: &Config) -> Option<Self> {
        note::read(&path(config))
    }

    pub(super) fn write(&self, config: &Config) -> io::Result<()> {
        note::write(&path(config), self)
    }

    /// It must be gone permanently before the data changes.
    pub(super) fn remove(config: &Config) -> io::Result<()> {
        note::remove(&path(config))
    }
}

fn path(config: &Config) -> PathBuf {
    config.snapshot().with_added_extension("pkgctl")
}
