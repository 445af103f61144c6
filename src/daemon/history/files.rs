//! The files of the history: JSON lines, named after their first log index.
//!
//! Whole files are deleted when they exceed the age or size limit. The cluster does not depend on the history, so lost or
//! damaged lines are skipped.

use std::collections::BTreeMap;
use std::fs;
use std::io::{self, BufRead, BufReader, Read, Seek, SeekFrom, Write};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, SystemTime};

use crate::engine::reporting::event::Event;
use crate::engine::reporting::recent::HistoryEnd;
use crate::host::clock::wall_now;
use crate::host::own_files;

const MODE: u32 = 0o700;
/// A new file is started once the current one reaches this size.
const FILE_MAX_BYTES: u64 = 2 << 20;
/// The longest line that is read. Real events are far shorter.
const LINE_MAX_BYTES: u64 = 1 << 20;

/// Limits on the age and total size of the history.
#[derive(Clone, Copy, Debug)]
pub(in crate::daemon) struct Retention {
    pub age: Duration,
    pub bytes: u64,
}

/// The history files, keyed by their first log index.
pub(super) fn list(directory: &Path) -> io::Result<BTreeMap<u64, PathBuf>> {
    let found = match fs::read_dir(directory) {
        Err(error) if error.kind() == io::ErrorKind::NotFound => return Ok(BTreeMap::new()),
        found => found?,
    };
    let numbered = |path: PathBuf| {
        let name = path.file_name()?.to_str()?.strip_suffix(".jsonl")?;
        Some((name.parse().ok()?, path))
    };
    Ok(found.filter_map(|entry| numbered(entry.ok()?.path())).collect())
}

/// Creates the directory if necessary, and finds the last event.
pub(super) fn open(directory: &Path) -> io::Result<HistoryEnd> {
    own_files::dir(directory, MODE)?;
    let mut end = HistoryEnd::default();
    let mut line = Vec::new();
    for path in list(directory)?.into_values().rev() {
        let mut file = BufReader::new(fs::File::open(path)?);
        while read_line(&mut file, &mut line)? {
            if let Ok(event) = serde_json::from_slice::<Event>(&line) {
                end.advance(&event);
            }
        }
        if end != HistoryEnd::default() {
            break;
        }
    }
    Ok(end)
}

/// Replaces `line` with the next one. Returns false at the end of the file.
pub(super) fn read_line(file: &mut BufReader<fs::File>, line: &mut Vec<u8>) -> io::Result<bool> {
    line.clear();
    Ok(file.take(LINE_MAX_BYTES).read_until(b'\n', line)? > 0)
}

pub(super) fn append(directory: &Path, events: &[Arc<Event>], keep: Retention) -> io::Result<()> {
    let Some(first) = events.first() else { return Ok(()) };
    let files = list(directory)?;
    let open = files.last_key_value().filter(|(_, path)| length(path) < FILE_MAX_BYTES);
    let path = open.map_or_else(|| directory.join(format!("{:020}.jsonl", first.index.0)), |(_, path)| path.clone());
    let mut lines = Vec::new();
    if !ends_with_newline(&path) {
        lines.push(b'\n');
    }
    for event in events {
        serde_json::to_writer(&mut lines, event.as_ref())?;
        lines.push(b'\n');
    }
    own_files::append(&path)?.write_all(&lines)?;
    prune(files, keep)
}

fn length(path: &Path) -> u64 {
    fs::metadata(path).map_or(0, |metadata| metadata.len())
}

/// A power failure may have truncated the last line.
fn ends_with_newline(path: &Path) -> bool {
    let Ok(mut file) = fs::File::open(path) else { return true };
    let mut last = *b"\n";
    let _ = file.seek(SeekFrom::End(-1)).and_then(|_| file.read(&mut last));
    last == *b"\n"
}

pub(in crate::daemon) fn is_older(path: &Path, than: Duration) -> bool {
    let now = SystemTime::UNIX_EPOCH + Duration::from_millis(wall_now().0);
    let written = fs::metadata(path).and_then(|metadata| metadata.modified());
    written.is_ok_and(|at| now.duration_since(at).is_ok_and(|age| age > than))
}

/// Deletes files, oldest first, until the retention limits are met.
fn prune(files: BTreeMap<u64, PathBuf>, keep: Retention) -> io::Result<()> {
    let mut bytes: u64 = files.values().map(|path| length(path)).sum();
    for path in files.into_values() {
        if bytes <= keep.bytes && !is_older(&path, keep.age) {
            break;
        }
        bytes -= length(&path).min(bytes);
        fs::remove_file(path)?;
    }
    Ok(())
}
