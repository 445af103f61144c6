//! Decides when this node takes a snapshot, and which log entries it then drops.
//!
//! Snapshots follow the configured period, but are postponed while rewriting a large state would cost more than the
//! log, and brought forward before the log outgrows memory. A member that is receiving a snapshot also needs the
//! entries written meanwhile.
//!
//! | data | limit |
//! |---|---|
//! | log that a snapshot covers, retained for slightly lagging members | 1000 entries, 8 MiB |
//! | log retained for a member that answered within 10 s or is receiving a snapshot | 128 MiB |
//! | log in memory, counting 512 extra bytes per entry | 128 MiB, plus the writes during one snapshot |
//! | on disk | the log, two snapshots and one incoming snapshot |
//!
//! Each commit deletes as many purged bytes as it writes, and at least 16 KiB, so the log stays bounded without extra
//! syncs.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use async_channel::Receiver;
use futures::FutureExt;
use openraft::AsyncRuntime;
use openraft::async_runtime::Select2;

use super::consensus::Consensus;
use super::peers::Peers;
use super::status::RaftStatus;
use super::store::log::{LogSize, LogStore};
use crate::engine::NodeId;

/// Default number of entries between snapshots.
pub const SNAPSHOT_PERIOD_DEFAULT: u32 = 4000;
/// A snapshot is worth writing once the log since the last one reaches that snapshot's size divided by this.
const SNAPSHOT_TO_LOG_RATIO: u64 = 2;
/// Memory used by entries since the last snapshot that forces a new one, regardless of entry count and snapshot size.
pub(crate) const UNCOVERED_MAX_BYTES: u64 = 64 << 20;
/// Entries kept although a snapshot covers them, for members that are a little behind.
pub const KEPT_ENTRIES: u64 = 1000;
/// Memory limit for the entries retained under [`KEPT_ENTRIES`].
pub const KEPT_MAX_BYTES: u64 = 8 << 20;
/// Memory limit of the whole log. Above it, no entries are retained for lagging members.
pub(crate) const LOG_MAX_BYTES: u64 = 128 << 20;
/// Minimum number of entries per purge while some are retained for a member.
const DROPPED_MIN: u64 = 1000;
/// No entries are retained for a member that has been unresponsive for this long.
const UNRESPONSIVE_AFTER_MILLIS: u64 = 10_000;
/// Applied entries between two compaction checks.
pub const LOOK_EVERY: u64 = 64;
/// Maximum time between two compaction checks.
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// Whether a snapshot is due, `since` being the log after the last one.
fn due(period: u64, since: LogSize, snapshot_bytes: u64) -> bool {
    let worth = (snapshot_bytes / SNAPSHOT_TO_LOG_RATIO).min(UNCOVERED_MAX_BYTES);
    (since.entries >= period && since.bytes >= worth) || since.bytes >= UNCOVERED_MAX_BYTES
}

/// The index up to which to purge, or `None` if too few entries would be purged. `first` is the first entry in the log,
/// `least` the last entry that may be purged, and `held` the last entry of each member for which the log is retained.
fn drop_upto(first: u64, least: u64, log: LogSize, held: impl Iterator<Item = u64>) -> Option<u64> {
    let waited = if log.bytes <= LOG_MAX_BYTES { held.min() } else { None };
    let upto = waited.map_or(least, |held| held.min(least));
    let dropped = (upto + 1).saturating_sub(first);
    (dropped >= DROPPED_MIN || (dropped > 0 && upto == least)).then_some(upto)
}

/// The snapshots being sent to members, each with the last index that it covers.
#[derive(Clone, Default)]
pub struct Sendings(Arc<Mutex<BTreeMap<NodeId, Sending>>>);

#[derive(Clone, Copy)]
struct Sending {
    last: u64,
    arrived: bool,
}

/// Keeps a transfer registered. Dropping it before the snapshot has arrived unregisters the transfer.
pub struct Sent {
    transfers: Sendings,
    to: NodeId,
}

impl Sendings {
    /// Registers the transfer of a snapshot that ends at index `last`.
    pub fn begin(&self, to: NodeId, last: u64) -> Sent {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).insert(to, Sending { last, arrived: false });
        Sent { transfers: self.clone(), to }
    }

    /// The last indexes of the snapshots that are not yet reflected in their recipients' progress. Later entries must
    /// be retained.
    fn held(&self, status: &RaftStatus) -> Vec<u64> {
        let mut transfers = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        transfers.retain(|to, sending| {
            let peer = status.peers.get(to);
            let seen = peer.is_none_or(|peer| peer.matched.is_some_and(|matched| matched.0 >= sending.last));
            let silent = peer.is_some_and(|peer| peer.heard.is_none_or(|ago| ago.0 > UNRESPONSIVE_AFTER_MILLIS));
            !sending.arrived || !(seen || silent)
        });
        transfers.values().map(|sending| sending.last).collect()
    }
}

impl Sent {
    /// Marks the transfer as complete. It stays registered until the member's progress reflects it.
    pub(crate) fn arrived(self) {
        if let Some(sending) = self.transfers.0.lock().unwrap_or_else(PoisonError::into_inner).get_mut(&self.to) {
            sending.arrived = true;
        }
    }
}

impl Drop for Sent {
    fn drop(&mut self) {
        let mut transfers = self.transfers.0.lock().unwrap_or_else(PoisonError::into_inner);
        if transfers.get(&self.to).is_some_and(|sending| !sending.arrived) {
            transfers.remove(&self.to);
        }
    }
}

/// Spawns a task that takes snapshots and purges entries until `wakeup` is closed or Raft stops.
pub(super) fn spawn_compaction<Rt: AsyncRuntime, P: Peers>(
    consensus: Consensus<Rt, P>,
    period: u32,
    transfers: Sendings,
    wakeup: Receiver<()>,
) {
    let task = async move {
        let mut compaction = Compaction { period: u64::from(period), transfers, requested_at: None };
        loop {
            if let Select2::First(Err(_)) =
                Rt::select2(Box::pin(wakeup.recv()), Box::pin(Rt::sleep(CHECK_INTERVAL))).await
            {
                return;
            }
            if !compaction.check(&consensus).await {
                return;
            }
        }
    };
    drop(Rt::spawn(task.boxed()));
}

struct Compaction {
    period: u64,
    transfers: Sendings,
    /// The applied index at which a pending snapshot was requested.
    requested_at: Option<u64>,
}

impl Compaction {
    /// Triggers a snapshot or purge if one is due. Returns false if Raft has stopped.
    async fn check<Rt: AsyncRuntime, P: Peers>(&mut self, consensus: &Consensus<Rt, P>) -> bool {
        let status = consensus.status();
        let log = &consensus.inner.log;
        let newest = consensus.inner.snapshots.newest();
        let covered = newest.as_ref().and_then(|newest| newest.head.last).map(|last| last.index);
        let applied = status.applied.map_or(0, |applied| applied.0);
        // A pending request expires after one period, because openraft ignores requests while it builds another
        // snapshot.
        self.requested_at = self.requested_at.filter(|at| covered < Some(*at) && applied < at + self.period);
        if self.requested_at.is_none()
            && due(self.period, log.size_after(covered), newest.map_or(0, |newest| newest.bytes))
        {
            self.requested_at = Some(applied);
            if consensus.inner.raft.trigger().snapshot().await.is_err() {
                return false;
            }
        }
        match covered.and_then(|covered| self.dropped(covered, log, &status)) {
            Some(upto) => consensus.inner.raft.trigger().purge_log(upto).await.is_ok(),
            None => true,
        }
    }

    fn dropped(&self, covered: u64, log: &LogStore, status: &RaftStatus) -> Option<u64> {
        let first = log.purged().map_or(0, |purged| purged.index + 1);
        let least = log.beyond(covered, KEPT_ENTRIES, KEPT_MAX_BYTES)?;
        let heard = |ago: u64| ago <= UNRESPONSIVE_AFTER_MILLIS;
        let near = status.peers.values().filter(|peer| peer.heard.is_some_and(|ago| heard(ago.0)));
        let near = near.filter_map(|peer| peer.matched.map(|matched| matched.0)).filter(|matched| matched + 1 >= first);
        drop_upto(first, least, log.size_after(None), near.chain(self.transfers.held(status)))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn size(entries: u64, bytes: u64) -> LogSize {
        LogSize { entries, bytes }
    }

    #[test]
    fn snapshot_is_due_by_entry_count_unless_size_overrides_it() {
        assert!(due(4000, size(4000, 1 << 20), 0));
        assert!(!due(4000, size(3999, 1 << 20), 0));
        assert!(!due(4000, size(4000, 1 << 20), 100 << 20));
        assert!(due(4000, size(60_000, 50 << 20), 100 << 20));
        assert!(due(4000, size(70_000, 64 << 20), 300 << 20), "no log outgrows memory");
        assert!(due(4000, size(300, 64 << 20), 0), "neither do few entries");
    }

    #[test]
    fn entries_are_purged_when_unneeded_or_over_the_memory_limit() {
        let log = size(9000, 9 << 20);
        assert_eq!(drop_upto(0, 3000, log, [].into_iter()), Some(3000));
        assert_eq!(drop_upto(3001, 3000, log, [].into_iter()), None);
        assert_eq!(drop_upto(2999, 3000, log, [].into_iter()), Some(3000), "what is left of a snapshot's goes");
        assert_eq!(drop_upto(0, 3000, log, [5000, 2000].into_iter()), Some(2000));
        assert_eq!(drop_upto(0, 3000, log, [500].into_iter()), None, "too few at once");
        assert_eq!(drop_upto(0, 3000, size(9000, LOG_MAX_BYTES + 1), [500].into_iter()), Some(3000));
    }

    #[test]
    fn entries_after_a_snapshot_in_transfer_are_retained() {
        use crate::engine::LogIndex;
        use crate::package::Millis;
        use crate::raft::status::{PeerProgress, Role};
        let mut status = RaftStatus::empty(NodeId(1), Role::Leader);
        status.peers.insert(NodeId(2), PeerProgress { matched: None, heard: Some(Millis(5)) });
        let transfers = Sendings::default();
        drop(transfers.begin(NodeId(2), 70));
        assert_eq!(transfers.held(&status), [0; 0], "one that failed holds nothing");
        let sent = transfers.begin(NodeId(2), 70);
        assert_eq!(transfers.held(&status), [70]);
        sent.arrived();
        assert_eq!(transfers.held(&status), [70]);
        status.peers.get_mut(&NodeId(2)).unwrap().matched = Some(LogIndex(70));
        assert_eq!(transfers.held(&status), [0; 0]);
    }
}
