//! Detects data files that were overwritten while the server was stopped, as by an interrupted restore in place.
//!
//! The files' times are recorded after each stop. The server and PostgreSQL's offline tools also write the control file, so a file
//! that has changed without it was written by another program. None of them sets a modification time back.
//!
//! A crash leaves no such record, so the times are also recorded while the server runs. That record's own modification time is a
//! heartbeat, and the server explains no write long after the last one. A change that only a stalled controller or `chown -R` would
//! explain is suspect. It is marked like a write to a running copy, so the copy is used only if there is no other.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use anyhow::Result;
use nix::sys::stat::futimens;
use nix::sys::time::TimeSpec;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::directory::{CONTROL, Directory, MARKER, birth_time, names};
use super::wal::{Control, Wal};
use super::{locations, relations, write_monitor};
use crate::engine::replication::CopyId;

/// In the work directory.
const NOTE: &str = "file-times";
const HEARTBEAT_EVERY: Duration = Duration::from_secs(2);
const RECORD_EVERY: Duration = Duration::from_secs(60);
/// How long a server may still write after its last heartbeat, WAL record or control file update.
const LAST_WRITE_WITHIN: Duration = Duration::from_secs(10);
/// Up to this long after the last heartbeat, newer WAL may indicate a stalled controller. Later, it was restored.
const STALL_MAX: Duration = Duration::from_secs(60);
const TRANSACTION_DIRECTORIES: [&str; 4] = ["pg_xact", "pg_multixact/offsets", "pg_multixact/members", "pg_twophase"];

#[derive(Serialize, Deserialize)]
struct Recorded {
    id: Option<CopyId>,
    #[serde(default)]
    is_running: bool,
    control: ControlFile,
    /// By path, relative to the data directory.
    files: BTreeMap<String, Times>,
}

#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
struct Times {
    modified: SystemTime,
    /// In seconds and nanoseconds.
    changed: (i64, i64),
    size: Option<u64>,
}

#[derive(PartialEq, Serialize, Deserialize)]
struct ControlFile {
    born: Option<u128>,
    is_primary: bool,
    #[serde(default)]
    is_stopped: bool,
    redo: u64,
    modified: SystemTime,
}

/// The writes since a record that PostgreSQL's own programs explain.
#[derive(Clone, Copy, Default)]
struct Explained {
    /// The server that was running at the time of the record had crashed by then.
    crashed_by: Option<SystemTime>,
    /// The period in which other servers or offline tools ran.
    since: Option<SystemTime>,
    until: Option<SystemTime>,
    /// Only `pg_checksums` has run.
    keeps_sizes: bool,
    /// Even the copy's marker has changed since the crash, as by `chown -R`.
    has_new_attributes: bool,
}

impl Times {
    /// For a file that a running server has created since the last record.
    const UNRECORDED: Self = Self { modified: SystemTime::UNIX_EPOCH, changed: (0, 0), size: None };

    fn read(path: &Path) -> Option<Self> {
        let metadata = fs::metadata(path).ok()?;
        let changed = (metadata.ctime(), metadata.ctime_nsec());
        Some(Self { modified: metadata.modified().ok()?, changed, size: Some(metadata.len()) })
    }

    fn is_changed_after(self, time: Option<SystemTime>) -> bool {
        time.is_some_and(|time| SystemTime::UNIX_EPOCH + Duration::from_secs(self.changed.0.unsigned_abs()) > time)
    }

    /// `chown` alters only the change time. A power failure can set both times back.
    fn is_overwritten_since(self, recorded: Self, explained: Explained) -> bool {
        let is_before_crash = Some(self.modified) <= explained.crashed_by;
        let is_in_period = explained.since.is_some_and(|since| self.modified >= since)
            && explained.until.is_none_or(|until| self.modified <= until);
        let has_wrong_size = explained.keeps_sizes && recorded.size.is_some() && self.size != recorded.size;
        let is_explained = self.modified > recorded.modified && (is_before_crash || (is_in_period && !has_wrong_size));
        // The file's modification time at the crash is unknown, so a restored one need not be earlier than the recorded one.
        let is_backdated =
            is_before_crash && self.is_changed_after(explained.crashed_by) && !explained.has_new_attributes;
        self.changed > recorded.changed && (is_backdated || (self.modified != recorded.modified && !is_explained))
    }
}

impl ControlFile {
    fn read(data: &Path) -> Result<Self> {
        let (metadata, Control { state, redo }) = (fs::metadata(data.join(CONTROL))?, Control::read(data)?);
        Ok(Self {
            born: birth_time(&metadata),
            is_primary: state.is_primary(),
            is_stopped: state.is_stopped(),
            redo,
            modified: metadata.modified()?,
        })
    }

    fn explains(&self, recorded: &Self, manual_start: Option<SystemTime>, crashed_by: Option<SystemTime>) -> Explained {
        let is_from_later_run = manual_start.is_some() || Some(self.modified) > crashed_by;
        Explained {
            crashed_by,
            since: self.in_use_since(recorded, manual_start).filter(|_| is_from_later_run),
            until: self.is_stopped.then(|| self.modified + LAST_WRITE_WITHIN),
            keeps_sizes: manual_start.is_none() && recorded.is_stopped && self.is_stopped && self.redo == recorded.redo,
            has_new_attributes: false,
        }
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

/// Whether the name is that of a relation's fork, a transaction status file or a control file. Caches, free space maps and spare
/// copies such as `16384.bak` do not count.
pub(super) fn is_permanent(name: &str) -> bool {
    let (fork, segment) = name.split_once('.').unwrap_or((name, "0"));
    let number = ["_vm", "_init"].iter().find_map(|suffix| fork.strip_suffix(suffix)).unwrap_or(fork);
    let is_number = !number.is_empty() && number.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'A'..=b'F'));
    (is_number && segment.parse::<u16>().is_ok()) || ["pg_control", "pg_filenode.map"].contains(&name)
}

/// The directories of permanent files, relative to the data directory.
pub(super) fn permanent_directories(data: &Path, version: u32) -> impl Iterator<Item = String> {
    relations::directories(data, version).chain(TRANSACTION_DIRECTORIES.map(str::to_owned))
}

fn read_times(directory: &Directory, version: u32, is_running: bool) -> Result<Recorded> {
    let data = &directory.data;
    let mut recorded =
        Recorded { id: directory.id(), is_running, control: ControlFile::read(data)?, files: BTreeMap::new() };
    for parent in permanent_directories(data, version) {
        for name in names(&data.join(&parent)).into_iter().filter(|name| is_permanent(name)) {
            let path = format!("{parent}/{name}");
            recorded.files.extend(Times::read(&data.join(&path)).map(|times| (path, times)));
        }
    }
    Ok(recorded)
}

/// Records the times, unless a server uses the files meanwhile.
pub(super) fn record_stopped(directory: &Directory, version: u32) -> Result<()> {
    if directory.is_in_use() {
        return Ok(());
    }
    let recorded = read_times(directory, version, false)?;
    if directory.is_in_use() || ControlFile::read(&directory.data)? != recorded.control {
        return Ok(());
    }
    directory.write_note(NOTE, &recorded)
}

/// Runs as long as the server. On a full disk, which is reported separately, the earlier record keeps its heartbeat.
pub(super) async fn track(directory: Directory, version: u32) {
    let record = async {
        loop {
            let source = directory.clone();
            // In two steps, so that a listing that outlasts the server does not replace the record of its stop.
            if let Ok(Ok(recorded)) = spawn_blocking(move || read_times(&source, version, true)).await {
                let directory = directory.clone();
                let _ = spawn_blocking(move || directory.write_note(NOTE, &recorded)).await;
            }
            sleep(RECORD_EVERY).await;
        }
    };
    let heartbeat = async |beat: fn(&Path) -> Result<()>| {
        loop {
            sleep(HEARTBEAT_EVERY).await;
            let note = directory.work.join(NOTE);
            let _ = spawn_blocking(move || beat(&note)).await;
        }
    };
    let durable = heartbeat(|note| locations::stamp(note).map(drop));
    // Continues while a busy disk delays the other one's fsync.
    let cached = heartbeat(|note| Ok(futimens(fs::File::open(note)?, &TimeSpec::UTIME_NOW, &TimeSpec::UTIME_NOW)?));
    tokio::select! { () = record => {}, () = durable => {}, () = cached => {} }
}

/// Accepts the files as they are.
pub(super) fn forget(directory: &Directory) -> Result<()> {
    directory.remove_note(NOTE)
}

/// The last sign of the crashed server, if its controller had stalled.
fn last_active(directory: &Directory, heartbeat: SystemTime) -> SystemTime {
    let wal = Wal::open(&directory.data).and_then(|wal| wal.modified());
    let wal = wal.filter(|wal| *wal <= heartbeat + STALL_MAX && directory.manual_start().is_none());
    wal.map_or(heartbeat, |wal| wal.max(heartbeat))
}

/// The changes since a record to files that are not yet marked.
struct Changes {
    overwritten: BTreeSet<String>,
    suspect: BTreeSet<String>,
    is_after_crash: bool,
}

fn changes(directory: &Directory, version: u32) -> Option<Changes> {
    let recorded = directory.note::<Recorded>(NOTE).filter(|recorded| recorded.id == directory.id())?;
    let marked = write_monitor::marked(directory);
    let mut current = read_times(directory, version, false).ok()?.files;
    current.retain(|path, _| !marked.contains(path));
    let unexplained = |explained| {
        let changed = current.iter().filter(|(path, now)| {
            let before = recorded.files.get(*path).copied().or(recorded.is_running.then_some(Times::UNRECORDED));
            before.is_some_and(|before| now.is_overwritten_since(before, explained))
        });
        changed.map(|(path, _)| path.clone()).collect()
    };
    // Read last, because a server may be started by hand at any time.
    let heartbeat = Times::read(&directory.work.join(NOTE))?.modified;
    let control = ControlFile::read(&directory.data).ok()?;
    let [strict, mut lenient] = [heartbeat, last_active(directory, heartbeat)].map(|active| {
        let crashed_by = recorded.is_running.then_some(active + LAST_WRITE_WITHIN);
        control.explains(&recorded.control, directory.manual_start(), crashed_by)
    });
    lenient.has_new_attributes = Times::read(&directory.data.join(MARKER))?.is_changed_after(lenient.crashed_by);
    Some(Changes {
        overwritten: unexplained(lenient),
        suspect: unexplained(strict),
        is_after_crash: recorded.is_running,
    })
}

/// An overwritten file. Deleted files are left to `relations`, because the database may not need them. If a crashed copy has none,
/// its suspect files are marked, and its times are recorded as after a stop.
pub(super) fn find(directory: &Directory, version: u32) -> Result<Option<PathBuf>> {
    let Some(changes) = changes(directory, version) else { return Ok(None) };
    if changes.overwritten.is_empty() && changes.is_after_crash {
        if !changes.suspect.is_empty() {
            write_monitor::mark(directory, &changes.suspect)?;
        }
        // If this fails, the earlier record still applies.
        let _ = record_stopped(directory, version);
    }
    Ok(changes.overwritten.first().map(|path| directory.data.join(path)))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> SystemTime {
        SystemTime::UNIX_EPOCH + Duration::from_secs(seconds)
    }

    #[test]
    fn only_a_write_that_no_server_explains_is_an_overwrite() {
        let times = |modified, changed| Times { modified: at(modified), changed: (changed, 0), size: None };
        // Without a server, with one since 7, and with one at any time.
        let cases = [
            ("chown", times(5, 9), [false, false, false]),
            ("a power failure", times(4, 4), [false, false, false]),
            ("an early write", times(6, 6), [true, true, false]),
            ("a late write", times(9, 9), [true, false, false]),
            ("a restore that preserves times", times(2, 9), [true, true, true]),
        ];
        for (what, now, expected) in cases {
            let explained =
                [None, Some(7), Some(0)].map(|since| Explained { since: since.map(at), ..Explained::default() });
            let found = explained.map(|explained| now.is_overwritten_since(times(5, 5), explained));
            assert_eq!(found, expected, "{what}");
        }
    }

    #[test]
    fn a_crashed_server_and_an_offline_tool_explain_only_their_own_writes() {
        let file = |modified: u64, size| Times {
            modified: at(modified),
            changed: (modified.cast_signed(), 0),
            size: Some(size),
        };
        let touched = |modified| Times { changed: (999, 0), ..file(modified, 8) };
        let recorded = file(100, 8);
        let control = |is_stopped, redo, time| ControlFile {
            born: Some(1),
            is_primary: true,
            is_stopped,
            redo,
            modified: at(time),
        };
        let crash = control(false, 2, 140).explains(&control(false, 1, 90), None, Some(at(160)));
        let chown = Explained { has_new_attributes: true, ..crash };
        let manual = control(true, 3, 300).explains(&control(false, 1, 90), Some(at(200)), Some(at(160)));
        let checksums = control(true, 1, 300).explains(&control(true, 1, 100), None, None);
        let cases = [
            ("a write before the crash", crash, file(155, 16), false),
            ("chown after the crash", chown, touched(155), false),
            ("cp after the crash", crash, file(161, 8), true),
            ("cp -a and chown after the crash", chown, touched(50), true),
            ("cp -a of the recorded version", crash, touched(100), true),
            ("cp -a of a later version", crash, touched(130), true),
            ("a start by hand after the crash", manual, file(250, 16), false),
            ("cp after that server's stop", manual, file(320, 8), true),
            ("pg_checksums", checksums, file(250, 8), false),
            ("a shorter file before pg_checksums", checksums, file(250, 0), true),
            ("cp after pg_checksums", checksums, file(320, 8), true),
        ];
        for (what, explained, now, expected) in cases {
            assert_eq!(now.is_overwritten_since(recorded, explained), expected, "{what}");
        }
    }

    #[test]
    fn caches_and_spare_copies_are_not_permanent() {
        for name in ["16384", "16384.12", "16384_vm", "16384_vm.1", "00AF", "pg_control"] {
            assert!(is_permanent(name), "{name}");
        }
        for name in ["16384.bak", "16384.20270102", "16384_fsm", ".16384.Xk3", "bad", "t3_16384", "pg_internal.init"] {
            assert!(!is_permanent(name), "{name}");
        }
    }

    #[test]
    fn a_restored_control_file_is_no_evidence_of_a_server() {
        let replica =
            |redo, time| ControlFile { born: Some(1), is_primary: false, is_stopped: true, redo, modified: at(time) };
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
