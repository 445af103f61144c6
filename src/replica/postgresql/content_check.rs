//! Detects data files that lack changes which the copy's own WAL has recorded, and marks them as overwritten.
//!
//! Unlike `overwrites` and `write_monitor`, it does not depend on when or how a file was written. It reads only a few pages of each.

use std::collections::BTreeSet;
use std::fs::File;
use std::sync::{Arc, Mutex, PoisonError};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::baseline::Baseline;
use super::directory::{CONTROL, Directory};
use super::installation::Installation;
use super::last_changes::{Change, LastChanges, Slot};
use super::pages::Files;
use super::wal::{Control, Wal};
use super::{locations, wal_effects, write_monitor};
use crate::engine::replication::CopyId;

/// In the work directory.
const NOTE: &str = "last-changes";

#[derive(Clone, Default)]
pub(super) struct ContentCheck(Arc<Mutex<Option<Progress>>>);

#[derive(Clone, Copy, PartialEq)]
pub(super) enum Scope {
    /// Reads the WAL only if necessary, because a start or a promotion is waiting.
    Minimal,
    /// Reads the WAL while it is cached and not yet recycled.
    Wal,
    /// Also advances the baseline, for which the server must have reached consistency.
    Baseline,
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
    baseline: Baseline,
    is_primary: bool,
    is_stored: bool,
}

/// Accepts the files as they are.
pub(super) fn forget(directory: &Directory) -> Result<()> {
    directory.remove_note(NOTE)
}

impl ContentCheck {
    pub(super) async fn run(&self, site: &Installation, scope: Scope) -> Result<()> {
        let progress = self.0.clone();
        let site = site.clone();
        spawn_blocking(move || check(&mut progress.lock().unwrap_or_else(PoisonError::into_inner), &site, scope))
            .await?
    }
}

fn check(progress: &mut Option<Progress>, site: &Installation, scope: Scope) -> Result<()> {
    let directory = &site.directory;
    // The wrong disk may be mounted, and the copy counts again with the right one.
    let is_whole = || locations::defect(directory, site.version).is_none_or(|defect| defect.is_overwrite());
    let (Some(id), Ok(control), Ok(files), true) =
        (directory.id(), Control::read(&directory.data), Files::open(site), is_whole())
    else {
        return Ok(());
    };
    progress.take_if(|progress| progress.id != id || !directory.work.join(NOTE).exists());
    let progress = progress.get_or_insert_with(|| Progress::load(directory, &files, id, control.redo));
    progress.is_primary = control.state.is_primary();
    // The control file may have been restored too.
    let redo = control.redo.max(progress.redo);
    let needs_wal = scope != Scope::Minimal || redo > progress.redo || directory.manual_start().is_some();
    let has_read_wal = needs_wal && progress.read_wal(&files, redo);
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
    } else if scope == Scope::Baseline && has_read_wal && progress.baseline.advance(&files, &mut progress.changes, redo)
    {
        progress.is_stored = false;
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
    fn load(directory: &Directory, files: &Files, id: CopyId, redo: u64) -> Self {
        let stored = directory.note::<Stored>(NOTE).filter(|stored| stored.id == id);
        let is_stored = stored.is_some();
        let Stored { redo, durable, .. } = stored.unwrap_or(Stored { id, redo, durable: Vec::new() });
        let mut changes = LastChanges::default();
        changes.durable.extend(durable);
        let baseline = Baseline::plan(files, &mut changes);
        Self { id, redo, timeline: 0, position: 0, changes, baseline, is_primary: false, is_stored }
    }

    fn store(&self, directory: &Directory) -> Result<()> {
        let durable = self.changes.durable.clone().into_iter().collect();
        directory.write_note(NOTE, &Stored { id: self.id, redo: self.redo, durable })
    }

    /// Returns whether the WAL was readable to its end.
    fn read_wal(&mut self, files: &Files, redo: u64) -> bool {
        let is_complete = Wal::open(files.data).is_some_and(|wal| self.apply(wal, files, redo));
        if !is_complete {
            self.changes.skip_gap();
            self.position = redo;
        }
        is_complete
    }

    fn apply(&mut self, mut wal: Wal, files: &Files, redo: u64) -> bool {
        // A new timeline may abandon records that were read but never replayed.
        if wal.history.timeline != self.timeline {
            self.timeline = wal.history.timeline;
            self.position = self.redo;
            self.changes.discard_pending();
        }
        self.changes.own_wal_from = self.is_primary.then(|| wal.history.start());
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
