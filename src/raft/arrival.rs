//! Receives snapshots from the leader, one at a time.
//!
//! A snapshot is sent in 1 MiB chunks, on connections separate from heartbeats. The timeouts are 10 s per chunk and 60
//! s for installation. The follower verifies the checksum before decoding, and briefly holds both states in memory.

use std::io;
use std::sync::{Arc, Mutex, PoisonError};

use openraft::AsyncRuntime;

use super::bind::disk_time::DiskTime;
use super::bind::wire::SnapshotPart;
use super::record::{LogMark, Vote};
use super::store::snapshot::{Incoming, SnapshotFile, SnapshotFiles};

/// The result of receiving a chunk.
pub enum Arrived {
    /// All bytes before this offset have been received.
    UpTo(u64),
    /// The snapshot is complete and verified.
    Whole(SnapshotFile),
}

/// Identifies the snapshot that a chunk belongs to.
#[derive(Clone, Copy, PartialEq, Eq)]
struct Name {
    vote: Vote,
    last: Option<LogMark>,
    total: u64,
}

enum UnderWay {
    Nothing,
    /// A chunk is being written.
    Busy,
    Some(Name, Incoming),
}

/// Assembles an incoming snapshot from its chunks.
pub struct Arrivals {
    files: SnapshotFiles,
    disk_time: DiskTime,
    under_way: Arc<Mutex<UnderWay>>,
}

/// Exclusive access to the incoming snapshot while a chunk is written. Dropping it always clears the busy state.
struct Taken {
    name: Name,
    incoming: Option<Incoming>,
    place: Arc<Mutex<UnderWay>>,
}

impl Drop for Taken {
    fn drop(&mut self) {
        let back = self.incoming.take().map_or(UnderWay::Nothing, |incoming| UnderWay::Some(self.name, incoming));
        *self.place.lock().unwrap_or_else(PoisonError::into_inner) = back;
    }
}

impl Arrivals {
    pub fn new(files: SnapshotFiles, disk_time: DiskTime) -> Self {
        Self { files, disk_time, under_way: Arc::new(Mutex::new(UnderWay::Nothing)) }
    }

    /// Stores a chunk. The first chunk of a different snapshot replaces the transfer in progress.
    ///
    /// # Errors
    /// When the snapshot is damaged, or the disk fails.
    pub async fn take<Rt: AsyncRuntime>(&self, part: SnapshotPart) -> io::Result<Arrived> {
        let Some(mut taken) = self.begin(&part)? else { return Ok(Arrived::UpTo(0)) };
        let files = self.files.clone();
        let write = move || {
            let mut incoming = match taken.incoming.take() {
                Some(incoming) => incoming,
                None => files.incoming()?,
            };
            let end = part.at.saturating_add(part.bytes.len() as u64);
            if part.at == incoming.at && end <= part.total {
                incoming.add(&part.bytes)?;
                if part.bytes.is_empty() && end == part.total {
                    return incoming.finish().map(Arrived::Whole);
                }
            }
            let arrived = Arrived::UpTo(incoming.at);
            taken.incoming = Some(incoming);
            Ok(arrived)
        };
        self.disk_time.aside::<Rt, _>(write).await
    }

    fn begin(&self, part: &SnapshotPart) -> io::Result<Option<Taken>> {
        let name = Name { vote: part.vote, last: part.last, total: part.total };
        let mut under_way = self.under_way.lock().unwrap_or_else(PoisonError::into_inner);
        let incoming = match std::mem::replace(&mut *under_way, UnderWay::Busy) {
            UnderWay::Busy => return Err(io::Error::other("the previous snapshot chunk is still being written")),
            UnderWay::Some(found, incoming) if found == name => Some(incoming),
            other @ (UnderWay::Nothing | UnderWay::Some(..)) if part.at > 0 => {
                *under_way = other;
                return Ok(None);
            }
            UnderWay::Nothing | UnderWay::Some(..) => None,
        };
        Ok(Some(Taken { name, incoming, place: self.under_way.clone() }))
    }
}
