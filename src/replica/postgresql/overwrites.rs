//! Detects data files that were overwritten while the server was stopped, as by an interrupted restore in place.
//!
//! The files' times are recorded after each stop. The server and PostgreSQL's offline tools also write the control file, so a file
//! that has changed without it was written by another program. None of them sets a modification time back.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::directory::{CONTROL, Directory, birth_time, names};
use super::relations;
use super::wal::Control;
use crate::engine::replication::CopyId;

/// In the work directory from a stop until the next start.
const NOTE: &str = "file-times";
const TRANSACTION_DIRECTORIES: [&str; 4] = ["pg_xact", "pg_multixact/offsets", "pg_multixact/members", "pg_twophase"];

#[derive(Serialize, Deserialize)]
struct Recorded {
    id: Option<CopyId>,
    control: ControlFile,
    /// By path, relative to the data directory.
    files: BTreeMap<String, Times>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Times {
    modified: SystemTime,
    /// In seconds and nanoseconds.
    changed: (i64, i64),
}

#[derive(PartialEq, Serialize, Deserialize)]
struct ControlFile {
    born: Option<u128>,
    is_primary: bool,
    redo: u64,
    modified: SystemTime,
}

impl Times {
    fn read(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        Some(Self { modified: metadata.modified().ok()?, changed: (metadata.ctime(), metadata.ctime_nsec()) })
    }

    /// `chown` alters only the change time. A power failure can set both times back.
    fn is_overwritten_since(self, recorded: Self, in_use_since: Option<SystemTime>) -> bool {
        let is_explained = in_use_since.is_some_and(|since| self.modified >= since.max(recorded.modified));
        self.changed > recorded.changed && self.modified != recorded.modified && !is_explained
    }
}

impl ControlFile {
    fn read(data: &Path) -> Result<Self> {
        let (metadata, Control { state, redo }) = (fs::metadata(data.join(CONTROL))?, Control::read(data)?);
        Ok(Self { born: birth_time(&metadata), is_primary: state.is_primary(), redo, modified: metadata.modified()? })
    }

    /// Since when PostgreSQL's own programs may have written files; none if they have not run.
    fn in_use_since(&self, recorded: &Self, manual_start: Option<SystemTime>) -> Option<SystemTime> {
        // They write this file in place, and never return to an earlier checkpoint.
        if self.born != recorded.born || (self.redo, self.modified) <= (recorded.redo, recorded.modified) {
            return None;
        }
        match (recorded.is_primary, self.is_primary, manual_start) {
            // Only the last start is known. A needless clone of a replica loses nothing, but a primary may have new commits.
            (false, false, Some(start)) => Some(start),
            // `pg_checksums` keeps the checkpoint.
            (false, false, None) if self.redo == recorded.redo => Some(SystemTime::UNIX_EPOCH),
            (_, _, Some(_)) | (true, true, None) => Some(SystemTime::UNIX_EPOCH),
            (_, _, None) => None,
        }
    }
}

/// The names of relations' forks and of transaction status files begin with a hexadecimal digit. The others are caches.
fn is_permanent(name: &str) -> bool {
    name.starts_with(|first: char| first.is_ascii_hexdigit()) || ["pg_control", "pg_filenode.map"].contains(&name)
}

/// Records the times, unless a server uses the files meanwhile.
pub(super) fn record(directory: &Directory, version: u32) -> Result<()> {
    let data = &directory.data;
    let control = ControlFile::read(data)?;
    if directory.is_in_use() {
        return Ok(());
    }
    let mut files = BTreeMap::new();
    for parent in relations::directories(data, version).chain(TRANSACTION_DIRECTORIES.map(str::to_owned)) {
        for name in names(&data.join(&parent)).into_iter().filter(|name| is_permanent(name)) {
            let path = format!("{parent}/{name}");
            files.extend(Times::read(&data.join(&path)).map(|times| (path, times)));
        }
    }
    if ControlFile::read(data)? != control {
        return Ok(());
    }
    directory.write_note(NOTE, &Recorded { id: directory.id(), control, files })
}

/// Accepts the files as they are.
pub(super) fn forget(directory: &Directory) -> Result<()> {
    directory.remove_note(NOTE)
}

/// An overwritten file. Deleted files are left to `relations`, because the database may not need them.
pub(super) fn find(directory: &Directory) -> Option<PathBuf> {
    let recorded = directory.note::<Recorded>(NOTE).filter(|recorded| recorded.id == directory.id())?;
    let mut changed = Vec::new();
    for (path, before) in recorded.files {
        let path = directory.data.join(path);
        changed.extend(Times::read(&path).filter(|now| *now != before).map(|now| (now, before, path)));
    }
    // Read last, because a server may be started by hand at any time.
    let since = ControlFile::read(&directory.data).ok()?.in_use_since(&recorded.control, directory.manual_start());
    changed.into_iter().find(|(now, before, _)| now.is_overwritten_since(*before, since)).map(|(_, _, path)| path)
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn only_a_write_that_no_server_explains_is_an_overwrite() {
        let times = |modified, changed| Times { modified: at(modified), changed: (changed, 0) };
        // Without a server, with one since 7, and with one at any time.
        let cases = [
            ("chown", times(5, 9), [false, false, false]),
            ("a power failure", times(4, 4), [false, false, false]),
            ("an early write", times(6, 6), [true, true, false]),
            ("a late write", times(9, 9), [true, false, false]),
            ("a restore that preserves times", times(2, 9), [true, true, true]),
        ];
        for (what, now, expected) in cases {
            let found = [None, Some(7), Some(0)].map(|since| now.is_overwritten_since(times(5, 5), since.map(at)));
            assert_eq!(found, expected, "{what}");
        }
    }

    #[test]
    fn a_restored_control_file_is_no_evidence_of_a_server() {
        let replica = |redo, time| ControlFile { born: Some(1), is_primary: false, redo, modified: at(time) };
        let primary = |redo, time| ControlFile { is_primary: true, ..replica(redo, time) };
        let cases = [
            ("no change", replica(100, 5), replica(100, 5), None, None),
            ("an older file", primary(100, 5), primary(50, 9), None, None),
            ("a replaced file", primary(100, 5), ControlFile { born: Some(9), ..primary(200, 9) }, None, None),
            ("the primary's file", replica(100, 5), primary(200, 9), None, None),
            ("another replica's file", replica(100, 5), replica(200, 9), None, None),
            ("pg_checksums", replica(100, 5), replica(100, 9), None, Some(0)),
            ("single-user mode", primary(100, 5), primary(200, 9), None, Some(0)),
            ("a replica started by hand", replica(100, 5), replica(100, 9), Some(7), Some(7)),
            ("a promotion by hand", replica(100, 5), primary(200, 9), Some(7), Some(0)),
        ];
        for (what, recorded, now, start, expected) in cases {
            assert_eq!(now.in_use_since(&recorded, start.map(at)), expected.map(at), "{what}");
        }
    }
}
