//! Detects data files that were overwritten while the server was stopped, as by an interrupted restore in place.
//!
//! The files' times are recorded after each stop. The server and PostgreSQL's offline tools also write the control file, so a file
//! that has changed without it was written by another program. None of them sets a modification time back.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::directory::{Directory, birth_time, names};
use super::relations;
use super::wal::Control;
use crate::engine::replication::CopyId;

/// In the work directory from a stop until the next start.
const NOTE: &str = "file-times";
const CONTROL: &str = "global/pg_control";
const TRANSACTION_DIRECTORIES: [&str; 3] = ["pg_xact", "pg_multixact/offsets", "pg_multixact/members"];

#[derive(Serialize, Deserialize)]
struct Recorded {
    id: Option<CopyId>,
    control: ControlFile,
    /// By path, relative to the data directory.
    files: BTreeMap<String, Times>,
}

/// In seconds and nanoseconds.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Times {
    modified: (i64, i64),
    changed: (i64, i64),
}

#[derive(PartialEq, Serialize, Deserialize)]
struct ControlFile {
    born: Option<u128>,
    redo: u64,
    times: Times,
}

impl Times {
    fn of(metadata: &fs::Metadata) -> Self {
        Self { modified: (metadata.mtime(), metadata.mtime_nsec()), changed: (metadata.ctime(), metadata.ctime_nsec()) }
    }

    /// `chown` alters only the change time. A power failure can set both times back.
    fn is_overwritten_since(self, recorded: Self, has_server_run: bool) -> bool {
        let is_explained = self.modified == recorded.modified || (has_server_run && self.modified > recorded.modified);
        self.changed > recorded.changed && !is_explained
    }
}

impl ControlFile {
    fn read(data: &Path) -> Result<Self> {
        let metadata = fs::metadata(data.join(CONTROL))?;
        Ok(Self { born: birth_time(&metadata), redo: Control::read(data)?.redo, times: Times::of(&metadata) })
    }

    /// PostgreSQL writes the file in place, and never returns to an earlier checkpoint.
    fn has_advanced_since(&self, recorded: &Self) -> bool {
        self.born == recorded.born && (self.redo, self.times.modified) > (recorded.redo, recorded.times.modified)
    }
}

/// Records the times, unless a server uses the files meanwhile.
pub(super) fn record(directory: &Directory, version: u32) -> Result<()> {
    let data = &directory.data;
    let control = ControlFile::read(data)?;
    if directory.is_in_use() {
        return Ok(());
    }
    let transactions = TRANSACTION_DIRECTORIES
        .into_iter()
        .flat_map(|path| names(&data.join(path)).into_iter().map(move |name| format!("{path}/{name}")));
    let paths = relations::paths(data, version).chain(transactions).chain([CONTROL.to_owned()]);
    let files =
        paths.filter_map(|path| Some((path.clone(), Times::of(&fs::metadata(data.join(path)).ok()?)))).collect();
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
    let current = |(path, before): (&String, &Times)| {
        let path = directory.data.join(path);
        Some((Times::of(&fs::metadata(&path).ok()?), *before, path))
    };
    let changed: Vec<_> = recorded.files.iter().filter_map(current).filter(|(now, before, _)| now != before).collect();
    // Read last, because a server may be started by hand at any time.
    let has_server_run = ControlFile::read(&directory.data).ok()?.has_advanced_since(&recorded.control);
    let mut overwritten =
        changed.into_iter().filter(|(now, before, _)| now.is_overwritten_since(*before, has_server_run));
    overwritten.next().map(|(_, _, path)| path)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn times(modified: i64, changed: i64) -> Times {
        Times { modified: (modified, 0), changed: (changed, 0) }
    }

    #[test]
    fn only_a_write_that_no_server_explains_is_an_overwrite() {
        let cases = [
            ("no change", times(5, 5), [false, false]),
            ("chown", times(5, 9), [false, false]),
            ("a power failure", times(4, 4), [false, false]),
            ("a write", times(9, 9), [true, false]),
            ("a restore that preserves times", times(2, 9), [true, true]),
        ];
        for (what, now, expected) in cases {
            assert_eq!([false, true].map(|has_run| now.is_overwritten_since(times(5, 5), has_run)), expected, "{what}");
        }
    }

    #[test]
    fn a_restored_control_file_is_no_evidence_of_a_server() {
        let control = |born, redo, at| ControlFile { born: Some(born), redo, times: times(at, at) };
        let has_advanced = |now: ControlFile| now.has_advanced_since(&control(1, 100, 5));
        assert!(has_advanced(control(1, 100, 9)) && has_advanced(control(1, 200, 5)));
        assert!(![control(1, 100, 5), control(1, 50, 9), control(9, 200, 9)].into_iter().any(has_advanced));
    }
}
