//! Tells the copy that pkgctl has made or adopted from one that was put in its place (R2).
//!
//! PostgreSQL starts and streams on an interrupted copy, and replay hides missing files. No check proves that such data is complete,
//! so it is cloned unless an operator seeds or adopts it.

use std::fs;

use anyhow::Result;
use serde::{Deserialize, Serialize};

use super::config::PASSFILE;
use super::directory::{Directory, digest};
use super::locations::{self, Defect};
use super::readiness::find_defect;
use super::{Postgresql, relations, write_monitor};
use crate::engine::LogIndex;
use crate::engine::replication::{Content, CopyId, Orders, SyncState};
use crate::replica::driver::log;

/// In the work directory. The log forgets the id of a stale copy.
const ACCEPTED: &str = "accepted-copy";

#[derive(Default, Serialize, Deserialize)]
struct Accepted {
    id: Option<CopyId>,
    /// The digest of the `backup_label` that a clone, a rewind or a seed came with.
    backup_label: Option<CopyId>,
}

/// Records the copy on disk as this node's own.
pub(super) fn accept(directory: &Directory) -> Result<()> {
    write_monitor::forget(directory)?;
    record(directory, &Accepted { id: directory.id(), backup_label: backup_label(directory) })
}

pub(super) fn is_accepted(directory: &Directory) -> bool {
    directory.note::<Accepted>(ACCEPTED).is_some_and(|accepted| accepted.id.is_some() && accepted.id == directory.id())
}

/// Gives the copy a new id, and accepts it.
pub(super) fn accept_rebuilt(directory: &Directory, rebuilt: LogIndex) -> Result<()> {
    Directory::write_marker(&directory.data, rebuilt)?;
    accept(directory)
}

fn record(directory: &Directory, accepted: &Accepted) -> Result<()> {
    directory.create_work_directory()?;
    directory.write_note(ACCEPTED, accepted)
}

fn backup_label(directory: &Directory) -> Option<CopyId> {
    fs::read(directory.data.join("backup_label")).ok().map(|label| digest(&label))
}

impl Postgresql {
    /// Checks a stopped copy, before anything else is written to the work directory.
    pub(super) async fn find_stopped_defect(&self, orders: &Orders) -> Result<Option<Defect>> {
        let directory = self.site.directory.clone();
        if orders.is_seed() {
            locations::forget_identities(&directory)?;
            accept(&directory)?;
            return find_defect(&self.site).await;
        }
        let accepted = self.accepted_copy()?;
        // A copy that was promoted by hand has lost its id, and is cloned for that reason.
        let (Content::Data { id, .. }, false) = (directory.inspect()?.0, directory.was_promoted_by_hand()) else {
            return find_defect(&self.site).await;
        };
        let replaced = Some(Defect::ReplacedData(directory.data.clone()));
        if id.is_none() || id != accepted.id {
            return Ok(replaced);
        }
        let is_last_primary = orders.upstream.is_none() && orders.state == Some(SyncState::InSync);
        let defect = find_defect(&self.site).await?.filter(|defect| !(defect.is_overwrite() && is_last_primary));
        // The wrong disk may be mounted, and outside writes are protected by the id.
        if defect.is_some() || directory.has_outside_writes() {
            return Ok(defect);
        }
        let label = backup_label(&directory);
        if label.is_none() || label == accepted.backup_label || directory.is_restoring() {
            return Ok(None);
        }
        log("the data directory contains the backup_label of a restored backup");
        // Without the marker, the copy still counts as replaced after a start by hand has erased the evidence.
        directory.remove_marker().map(|()| replaced)
    }

    fn accepted_copy(&self) -> Result<Accepted> {
        let directory = &self.site.directory;
        let note: Option<Accepted> = directory.note(ACCEPTED);
        let is_from_earlier_release = note.is_none() && directory.work.join(PASSFILE).exists();
        let mut accepted = note.unwrap_or_default();
        if is_from_earlier_release || self.guidance_for_copy().is_some() {
            // The copy was moved beside the work directory of an earlier one, whose files it does not have.
            if accepted.id.is_some() && accepted.id != directory.id() && relations::lost(&directory.data).is_none() {
                locations::forget_identities(directory)?;
            }
            accepted.id = directory.id();
        }
        record(directory, &accepted).map(|()| accepted)
    }
}
