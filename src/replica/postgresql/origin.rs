//! Tells the copy that pkgctl has made or adopted from one that was put in its place (R2).
//!
//! PostgreSQL starts and streams on an interrupted copy, and replay hides missing files. No check proves that such data is complete,
//! so it is cloned unless an operator seeds it.

use anyhow::Result;

use super::Postgresql;
use super::config::PASSFILE;
use super::directory::Directory;
use super::locations::Defect;
use crate::engine::replication::{Content, CopyId, Orders};

/// In the work directory: the id of the accepted copy, or null. The log forgets the id of a stale copy.
const ACCEPTED: &str = "accepted-copy";

/// Records the copy on disk as this node's own.
pub(super) fn accept(directory: &Directory) -> Result<()> {
    record(directory, directory.id())
}

fn record(directory: &Directory, id: Option<CopyId>) -> Result<()> {
    directory.create_work_directory()?;
    directory.write_note(ACCEPTED, &id)
}

impl Postgresql {
    /// Checks a stopped copy, before anything else is written to the work directory.
    pub(super) fn detect_replacement(&self, orders: &Orders) -> Result<Option<Defect>> {
        let directory = &self.site.directory;
        let note: Option<Option<CopyId>> = directory.note(ACCEPTED);
        let is_from_earlier_release = note.is_none() && directory.work.join(PASSFILE).exists();
        if orders.is_seed() || is_from_earlier_release || self.guidance_for_copy().is_some() {
            return accept(directory).map(|()| None);
        }
        if note.is_none() {
            record(directory, None)?;
        }
        let Content::Data { id, .. } = directory.inspect()?.0 else { return Ok(None) };
        // A copy that was promoted by hand has lost its id, and is cloned for that reason.
        let is_known = (id.is_some() && id == note.flatten()) || directory.was_promoted_by_hand();
        Ok((!is_known).then(|| Defect::ReplacedData(directory.data.clone())))
    }
}
