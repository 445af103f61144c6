//! Detects data files that lack changes which the copy's own WAL has recorded, and marks them as overwritten.
//!
//! Unlike `overwrites` and `write_monitor`, it does not depend on when or how a file was written. It reads only a few pages of each.

use std::cell::Cell;
use std::collections::{BTreeMap, BTreeSet};
use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{FileExt, MetadataExt};
use std::path::{Path, PathBuf};
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::{Context, Result};
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::directory::{CONTROL, Directory};
use super::installation::Installation;
use super::last_changes::{Change, Changed, LastChanges, Layout, Lookup, Segment, Slot};
use super::relations::{self, GLOBAL_TABLESPACE};
use super::wal::{Control, Wal, field};
use super::wal_effects::{self, Relation, page_lsn};
use super::{locations, write_monitor};
use crate::engine::replication::CopyId;

/// In the work directory.
const NOTE: &str = "last-changes";
/// In the control file of every version, this constant precedes the block size and the number of blocks per file.
const FLOAT_FORMAT: f64 = 1_234_567.0;
const PG_DATABASE_OID: u32 = 1262;
const HEADER_BYTES: usize = 24;
/// The format of `pg_xact`.
const STATUSES_PER_BYTE: u32 = 4;
const STATUS_BLOCKS_PER_FILE: u32 = 32;
const STATUS_COMMITTED: u8 = 1;

#[derive(Clone, Default)]
pub(super) struct ContentCheck(Arc<Mutex<Option<Progress>>>);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum ReadWal {
    /// In the background, while the WAL is cached and not yet recycled.
    Always,
    /// Before a start or a promotion, which should not wait for it.
    IfNeeded,
}

#[derive(Serialize, Deserialize)]
struct Stored {
    id: CopyId,
    redo: u64,
    durable: Vec<(Slot, Change)>,
}

struct Progress {
    id: CopyId,
    /// The checkpoint that the durable changes precede.
    redo: u64,
    /// How far the WAL has been read. This is not stored, because a power failure can discard the end of the WAL.
    timeline: u32,
    position: u64,
    changes: LastChanges,
    is_stored: bool,
}

struct Files<'a> {
    data: &'a Path,
    version: u32,
    block_size: u32,
    layout: Layout,
    /// By the OIDs of the tablespace and the database.
    directories: BTreeMap<(u32, u32), String>,
    /// The changes of a file are looked up in a row.
    last_changed: Cell<Option<(Segment, Changed)>>,
}

/// Accepts the files as they are.
pub(super) fn forget(directory: &Directory) -> Result<()> {
    directory.remove_note(NOTE)
}

impl ContentCheck {
    pub(super) async fn run(&self, site: &Installation, read: ReadWal) -> Result<()> {
        let progress = self.0.clone();
        let site = site.clone();
        spawn_blocking(move || check(&mut progress.lock().unwrap_or_else(PoisonError::into_inner), &site, read)).await?
    }
}

fn check(progress: &mut Option<Progress>, site: &Installation, read: ReadWal) -> Result<()> {
    let directory = &site.directory;
    // The wrong disk may be mounted, and the copy counts again with the right one.
    let is_whole = || locations::defect(directory, site.version).is_none_or(|defect| defect.is_overwrite());
    let (Some(id), Ok(control), Ok(files), true) =
        (directory.id(), Control::read(&directory.data), Files::open(site), is_whole())
    else {
        return Ok(());
    };
    progress.take_if(|progress| progress.id != id || !directory.work.join(NOTE).exists());
    let progress = progress.get_or_insert_with(|| Progress::load(directory, id, control.redo));
    // The control file may have been restored too.
    let redo = control.redo.max(progress.redo);
    if read == ReadWal::Always || redo > progress.redo || directory.manual_start().is_some() {
        progress.read_wal(&files, redo);
    }
    if redo > progress.redo {
        // Recovery from an earlier checkpoint would write older pages.
        File::open(directory.data.join(CONTROL))?.sync_all()?;
        progress.redo = redo;
        progress.is_stored = false;
    }
    let has_loss = progress.changes.verify(redo, |file, change| files.look_up(file, change));
    if has_loss {
        // The server logs a truncation or a drop before it changes the file.
        progress.read_wal(&files, redo);
    }
    // A check that was cancelled may outlast the start of a rebuild.
    if directory.id() != Some(id) {
        return Ok(());
    }
    if has_loss {
        let outdated: BTreeSet<String> = progress.changes.outdated().filter_map(|file| files.path(file)).collect();
        if !outdated.is_empty() && is_whole() {
            write_monitor::mark(directory, &outdated)?;
        }
        progress.changes.forget_lost();
        progress.is_stored = false;
    }
    // On a full disk, which is reported separately, the earlier note still applies.
    progress.is_stored = progress.is_stored || progress.store(directory).is_ok();
    Ok(())
}

impl Progress {
    fn load(directory: &Directory, id: CopyId, redo: u64) -> Self {
        let mut progress =
            Self { id, redo, timeline: 0, position: 0, changes: LastChanges::default(), is_stored: false };
        if let Some(stored) = directory.note::<Stored>(NOTE).filter(|stored| stored.id == id) {
            progress.redo = stored.redo;
            progress.changes.durable.extend(stored.durable);
            progress.is_stored = true;
        }
        progress
    }

    fn store(&self, directory: &Directory) -> Result<()> {
        let durable = self.changes.durable.clone().into_iter().collect();
        directory.write_note(NOTE, &Stored { id: self.id, redo: self.redo, durable })
    }

    fn read_wal(&mut self, files: &Files, redo: u64) {
        if !Wal::open(files.data).is_some_and(|wal| self.apply(wal, files, redo)) {
            self.changes.skip_gap();
            self.position = redo;
        }
    }

    /// Returns whether the WAL was readable to its end.
    fn apply(&mut self, mut wal: Wal, files: &Files, redo: u64) -> bool {
        // A new timeline may abandon records that were read but never replayed.
        if wal.history.timeline != self.timeline {
            self.timeline = wal.history.timeline;
            self.position = self.redo;
            self.changes.discard_pending();
        }
        // The server may write faster than this reads.
        let limit = wal.last_segment + wal.segment_size;
        let tail = wal.scan_while(self.redo, self.position, |record| {
            if let Some(effect) = wal_effects::decode(record, files.version) {
                self.changes.apply(effect, Change::new(record.start, record.xid), redo, files.layout);
            }
            record.end < limit
        });
        self.position = tail.end;
        tail.end > redo && tail.reach >= wal.last_segment
    }
}

impl<'a> Files<'a> {
    fn open(site: &'a Installation) -> Result<Self> {
        let data = &site.directory.data;
        let control = fs::read(data.join(CONTROL))?;
        let sizes = control.chunks(8).skip_while(|bytes| *bytes != FLOAT_FORMAT.to_ne_bytes()).nth(1).map(numbers);
        let [block_size, blocks_per_file] =
            sizes.filter(|sizes| !sizes.contains(&0)).context("invalid control file")?;
        let map = fs::read(data.join("global/pg_filenode.map"))?;
        let pg_database = map.chunks(8).map(numbers).find(|[oid, _]| *oid == PG_DATABASE_OID);
        let layout = Layout {
            blocks_per_file,
            commits_per_file: block_size.saturating_mul(STATUS_BLOCKS_PER_FILE * STATUSES_PER_BYTE),
            pg_database: pg_database.map(|[_, number]| Relation { tablespace: GLOBAL_TABLESPACE, database: 0, number }),
        };
        let paths = relations::directories(data, site.version);
        let directories = paths.filter_map(|path| Some((relations::identify(&path)?, path))).collect();
        Ok(Self { data, version: site.version, block_size, layout, directories, last_changed: Cell::default() })
    }

    /// Relative to the data directory.
    fn path(&self, file: Segment) -> Option<String> {
        match file {
            Segment::Commits(segment) => Some(format!("pg_xact/{segment:04X}")),
            Segment::Relation(Relation { tablespace, database, number }, segment) => {
                let parent = self.directories.get(&(tablespace, database))?;
                Some(if segment == 0 { format!("{parent}/{number}") } else { format!("{parent}/{number}.{segment}") })
            }
        }
    }

    /// Deleted files are left to `relations`.
    fn look_up(&self, file: Segment, change: &Change) -> Lookup {
        match self.compare(file, change) {
            Ok(lookup) => lookup,
            Err(error) if error.kind() == ErrorKind::NotFound => Lookup::Obsolete,
            Err(_) => Lookup::Unreadable,
        }
    }

    fn compare(&self, file: Segment, change: &Change) -> io::Result<Lookup> {
        let changed = self.changed(file)?;
        if change.verified == Some(changed) {
            return Ok(Lookup::Intact(changed));
        }
        if let Segment::Commits(_) = file {
            return Ok(if self.is_committed(change.xid)? { Lookup::Intact(changed) } else { Lookup::Missing });
        }
        let header =
            self.read(file, u64::from(change.block % self.layout.blocks_per_file) * u64::from(self.block_size))?;
        Ok(match page_lsn(&header) {
            // SP-GiST initializes a free page without WAL.
            0 if header != [0; HEADER_BYTES] => Lookup::Obsolete,
            // A rollback empties the files that the transaction has created, and does not flush its WAL first.
            0 if change.xid != 0 && matches!(self.is_committed(change.xid), Ok(false)) => Lookup::Obsolete,
            0 => Lookup::Missing,
            lsn => Lookup::Page { lsn, changed },
        })
    }

    fn changed(&self, file: Segment) -> io::Result<Changed> {
        if let Some((_, changed)) = self.last_changed.get().filter(|(last, _)| *last == file) {
            return Ok(changed);
        }
        let metadata = fs::metadata(self.full_path(file)?)?;
        let changed = (metadata.ctime(), metadata.ctime_nsec());
        self.last_changed.set(Some((file, changed)));
        Ok(changed)
    }

    fn full_path(&self, file: Segment) -> io::Result<PathBuf> {
        Ok(self.data.join(self.path(file).ok_or(ErrorKind::NotFound)?))
    }

    fn is_committed(&self, xid: u32) -> io::Result<bool> {
        let per_file = self.layout.commits_per_file;
        let [statuses, ..] =
            self.read(Segment::Commits(xid / per_file), (xid % per_file / STATUSES_PER_BYTE).into())?;
        Ok((statuses >> (xid % STATUSES_PER_BYTE * 2)) & 0b11 == STATUS_COMMITTED)
    }

    /// Bytes beyond the end of the file are zero.
    fn read(&self, file: Segment, offset: u64) -> io::Result<[u8; HEADER_BYTES]> {
        let mut bytes = [0; HEADER_BYTES];
        File::open(self.full_path(file)?)?.read_at(&mut bytes, offset)?;
        Ok(bytes)
    }
}

fn numbers(pair: &[u8]) -> [u32; 2] {
    [0, 4].map(|at| u32::from_ne_bytes(field(pair, at)))
}
