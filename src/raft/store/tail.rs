//! The tail mark: a record of the last log entry and the vote, kept outside the storage engine.
//!
//! Engines recover a damaged file by truncating it, so a voter could silently lose acknowledged entries. The tail mark
//! is written to a separate file after each durable commit, so it is never ahead of the table, and a table that is
//! behind it is refused on open. The mark is synced after a vote, and also *before* a truncation so that it never
//! refers to entries that were legitimately removed.

use std::fs::File;
use std::io;
use std::os::unix::fs::{FileExt, OpenOptionsExt};
use std::path::Path;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use super::disk::{Disk, Part, settle, sync_directory};
use super::identity::FILE_MODE;
use crate::engine::base::codec;
use crate::raft::record::{LogMark, Vote};

const FILE: &str = "tail";
/// The file has two one-sector slots that are written alternately, so a torn write leaves the other intact.
const SLOT_BYTES: usize = 512;

/// A lower bound on the table's contents.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Tail {
    /// Last entry, or the purge mark if that is later.
    pub last: Option<LogMark>,
    pub vote: Option<Vote>,
}

#[derive(Serialize, Deserialize)]
struct Slot {
    turn: u64,
    tail: Tail,
}

/// The open file.
pub struct TailFile {
    file: File,
    turn: u64,
    disk: Arc<dyn Disk>,
}

impl TailFile {
    /// Durably creates the file with an empty mark.
    pub fn create(dir: &Path, disk: Arc<dyn Disk>) -> io::Result<Self> {
        let file = File::options().read(true).write(true).create_new(true).mode(FILE_MODE).open(dir.join(FILE))?;
        file.set_len(2 * SLOT_BYTES as u64)?;
        let mut made = Self { file, turn: 0, disk };
        made.note(Tail::default())?;
        made.note(Tail::default())?;
        made.sync()?;
        sync_directory(&*made.disk, dir)?;
        Ok(made)
    }

    /// Opens the file and reads the newest valid mark. Fails with `NotFound` if it is missing, or `InvalidData` if it
    /// is corrupt.
    pub fn open(dir: &Path, disk: Arc<dyn Disk>) -> io::Result<(Self, Tail)> {
        let path = dir.join(FILE);
        settle(&*disk, Part::Tail, &path)?;
        let file = File::options().read(true).write(true).open(&path)?;
        let mut bytes = [0; 2 * SLOT_BYTES];
        let whole = file.read_exact_at(&mut bytes, 0);
        let slots = bytes.chunks(SLOT_BYTES).filter_map(read_slot);
        let newest = whole.ok().and_then(|()| slots.max_by_key(|slot| slot.turn));
        let Some(Slot { turn, tail }) = newest else {
            let damaged = format!("both copies of the record in {} are corrupt", path.display());
            return Err(io::Error::new(io::ErrorKind::InvalidData, damaged));
        };
        Ok((Self { file, turn, disk }, tail))
    }

    /// Writes the mark without syncing.
    pub fn note(&mut self, tail: Tail) -> io::Result<()> {
        self.turn += 1;
        let sealed = codec::seal(&Slot { turn: self.turn, tail });
        let length = u16::try_from(sealed.len()).map_err(io::Error::other)?;
        let mut slot = [0; SLOT_BYTES];
        slot[..2].copy_from_slice(&length.to_be_bytes());
        slot[2..2 + sealed.len()].copy_from_slice(&sealed);
        self.disk.admit(Part::Tail, slot.len())?;
        self.file.write_all_at(&slot, (self.turn % 2) * SLOT_BYTES as u64)
    }

    /// Makes the last mark durable.
    pub fn sync(&self) -> io::Result<()> {
        self.disk.sync(Part::Tail, &self.file)
    }
}

fn read_slot(bytes: &[u8]) -> Option<Slot> {
    let (length, rest) = bytes.split_at_checked(2)?;
    let length = u16::from_be_bytes(length.try_into().ok()?);
    codec::open(rest.get(..usize::from(length))?).ok()
}

#[cfg(test)]
mod tests {
    use super::super::disk::RealDisk;
    use super::*;
    use crate::engine::NodeId;

    fn mark(index: u64) -> Tail {
        let vote = Some(Vote { term: u64::MAX, node: NodeId(u64::MAX), committed: true });
        Tail { last: Some(LogMark { term: u64::MAX, index }), vote }
    }

    #[test]
    fn newest_mark_is_read_and_a_torn_write_falls_back_to_the_previous() {
        let dir = tempfile::tempdir().unwrap();
        let mut tail = TailFile::create(dir.path(), Arc::new(RealDisk)).unwrap();
        for index in 1..=5 {
            tail.note(mark(index)).unwrap();
        }
        let open = || TailFile::open(dir.path(), Arc::new(RealDisk));
        let (opened, found) = open().unwrap();
        assert_eq!(found, mark(5));
        let torn = (opened.turn % 2) * SLOT_BYTES as u64;
        tail.file.write_all_at(&[0xff; 16], torn + 8).unwrap();
        assert_eq!(open().unwrap().1, mark(4));
        tail.file.write_all_at(&[0xff; 2 * SLOT_BYTES], 0).unwrap();
        assert_eq!(open().err().unwrap().kind(), io::ErrorKind::InvalidData);
    }
}
