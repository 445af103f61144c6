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
struct SnapshotId {
    vote: Vote,
    last: Option<LogMark>,
    total: u64,
}

enum TransferState {
    Nothing,
    /// A chunk is being written.
    Busy,
    Some(SnapshotId, Incoming),
}

/// Assembles an incoming snapshot from its chunks.
pub(crate) struct Arrivals {
    files: SnapshotFiles,
    disk_time: DiskTime,
    state: Arc<Mutex<TransferState>>,
}

/// Exclusive access to the incoming snapshot while a chunk is written. Dropping it always clears the busy state.
struct TransferGuard {
    id: SnapshotId,
    incoming: Option<Incoming>,
    slot: Arc<Mutex<TransferState>>,
}

impl Drop for TransferGuard {
    fn drop(&mut self) {
        let back =
            self.incoming.take().map_or(TransferState::Nothing, |incoming| TransferState::Some(self.id, incoming));
        *self.slot.lock().unwrap_or_else(PoisonError::into_inner) = back;
    }
}

impl Arrivals {
    pub fn new(files: SnapshotFiles, disk_time: DiskTime) -> Self {
        Self { files, disk_time, state: Arc::new(Mutex::new(TransferState::Nothing)) }
    }

    /// Stores a chunk. The first chunk of a different snapshot replaces the transfer in progress.
    ///
    /// # Errors
    /// When the snapshot is damaged, or the disk fails.
    pub async fn take<Rt: AsyncRuntime>(&self, part: SnapshotPart) -> io::Result<Arrived> {
        let Some(mut guard) = self.begin(&part)? else { return Ok(Arrived::UpTo(0)) };
        let files = self.files.clone();
        let write = move || {
            let mut incoming = match guard.incoming.take() {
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
            guard.incoming = Some(incoming);
            Ok(arrived)
        };
        self.disk_time.aside::<Rt, _>(write).await
    }

    fn begin(&self, part: &SnapshotPart) -> io::Result<Option<TransferGuard>> {
        let id = SnapshotId { vote: part.vote, last: part.last, total: part.total };
        let mut state = self.state.lock().unwrap_or_else(PoisonError::into_inner);
        let incoming = match std::mem::replace(&mut *state, TransferState::Busy) {
            TransferState::Busy => return Err(io::Error::other("the previous snapshot chunk is still being written")),
            TransferState::Some(found, incoming) if found == id => Some(incoming),
            other @ (TransferState::Nothing | TransferState::Some(..)) if part.at > 0 => {
                *state = other;
                return Ok(None);
            }
            TransferState::Nothing | TransferState::Some(..) => None,
        };
        Ok(Some(TransferGuard { id, incoming, slot: self.state.clone() }))
    }
}
