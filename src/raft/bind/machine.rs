//! Openraft's state machine on `engine::apply`: in memory, rebuilt at start from the newest snapshot and the log.

use std::io;
use std::marker::PhantomData;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock};

use async_channel::Sender;
use futures::{Stream, TryStreamExt};
use openraft::storage::{EntryResponder, RaftSnapshotBuilder, RaftStateMachine};
use openraft::{AsyncRuntime, OptionalSend};

use super::disk_time::DiskTime;
use super::types::{
    LogId, RaftSnapshot, SnapshotMeta, StoredMembers, Types, log_id, mark, record, snapshot_of, stored_membership,
};
use crate::engine::Applied;
use crate::engine::lease::Rules;
use crate::engine::reporting::recent::RecentEvents;
use crate::raft::applied::AppliedState;
use crate::raft::compact::LOOK_EVERY;
use crate::raft::feed::Feed;
use crate::raft::store::snapshot::{Snapshot, SnapshotFile, SnapshotFiles};
use crate::raft::watched::Watched;

/// The applied state, shared between the state machine and its readers.
pub struct Shared {
    /// Lock order: this lock first, then `events` or any subscriber's queue in the feed.
    pub applied: Arc<RwLock<AppliedState>>,
    /// The subscribers to applied entries.
    pub feed: Feed,
    /// Recent key/value changes.
    pub watched: Watched,
    /// The lease rules that `apply` enforces. Only simulations disable any.
    pub rules: Rules,
    /// The events on their way to the history.
    pub events: Mutex<RecentEvents>,
}

impl Shared {
    pub fn events(&self) -> MutexGuard<'_, RecentEvents> {
        self.events.lock().unwrap_or_else(PoisonError::into_inner)
    }
}

/// The state machine.
pub struct Machine<Rt> {
    shared: Arc<Shared>,
    snapshots: SnapshotFiles,
    disk_time: DiskTime,
    /// Wakes the compaction task after every [`LOOK_EVERY`] applied entries.
    wakeup: Sender<()>,
    applied_since_wakeup: u64,
    _runtime: PhantomData<fn() -> Rt>,
}

impl<Rt: AsyncRuntime> Machine<Rt> {
    pub fn new(shared: Arc<Shared>, snapshots: SnapshotFiles, disk_time: DiskTime, wakeup: Sender<()>) -> Self {
        Self { shared, snapshots, disk_time, wakeup, applied_since_wakeup: 0, _runtime: PhantomData }
    }

    fn applied_one(&mut self) {
        self.applied_since_wakeup += 1;
        if self.applied_since_wakeup >= LOOK_EVERY {
            self.applied_since_wakeup = 0;
            // A full channel means that a wakeup is pending, and a closed one that the task has exited.
            let _ = self.wakeup.try_send(());
        }
    }
}

impl<Rt: AsyncRuntime> RaftStateMachine<Types<Rt>> for Machine<Rt> {
    type SnapshotData = SnapshotFile;
    type SnapshotBuilder = Builder<Rt>;

    async fn applied_state(&mut self) -> io::Result<(Option<LogId>, StoredMembers)> {
        let applied = self.shared.applied.read().unwrap_or_else(PoisonError::into_inner);
        let membership = stored_membership(&applied.head).map_err(io::Error::other)?;
        Ok((applied.head.last.map(log_id), membership))
    }

    async fn apply<S>(&mut self, mut entries: S) -> io::Result<()>
    where
        S: Stream<Item = Result<EntryResponder<Types<Rt>>, io::Error>> + Unpin + OptionalSend,
    {
        while let Some((entry, responder)) = entries.try_next().await? {
            let record = record(entry);
            let reply = {
                let mut applied = self.shared.applied.write().unwrap_or_else(PoisonError::into_inner);
                let Applied { reply, facts, touched, events } =
                    applied.apply(&self.shared.rules, record.mark, &record.payload);
                self.shared.events().extend(events);
                self.shared.feed.record(&record.payload);
                if record.payload.is_about_keys() {
                    self.shared.feed.quiet()
                } else {
                    self.shared.feed.step(applied.state.applied, &facts)
                }
                self.shared.watched.touched(&applied.state, touched);
                reply
            };
            if let Some(responder) = responder {
                responder.send(reply);
            }
            self.applied_one();
        }
        Ok(())
    }

    async fn get_snapshot_builder(&mut self) -> Builder<Rt> {
        let applied = self.shared.applied.read().unwrap_or_else(PoisonError::into_inner);
        Builder {
            applied: applied.clone(),
            snapshots: self.snapshots.clone(),
            disk_time: self.disk_time,
            _runtime: PhantomData,
        }
    }

    async fn install_snapshot(&mut self, meta: &SnapshotMeta, data: SnapshotFile) -> io::Result<()> {
        let claimed = meta.last_log_id.map(mark);
        let found = data.head.last;
        if claimed != found {
            return Err(io::Error::other(format!("the snapshot should end at {claimed:?} but ends at {found:?}")));
        }
        let snapshots = self.snapshots.clone();
        let place = move || {
            snapshots.place(&data)?;
            Ok(Snapshot { state: data.state()?, head: data.head })
        };
        let snapshot = self.disk_time.aside::<Rt, _>(place).await?;
        let replaced = {
            let mut applied = self.shared.applied.write().unwrap_or_else(PoisonError::into_inner);
            let replaced = std::mem::replace(&mut *applied, snapshot.into());
            self.shared.events().skip(&replaced.state, &applied.state);
            self.shared.feed.whole();
            self.shared.watched.replaced(applied.state.applied);
            replaced
        };
        // Dropping a large tree is slow.
        let forget = move || {
            drop(replaced);
            Ok(())
        };
        self.disk_time.aside::<Rt, _>(forget).await
    }

    async fn get_current_snapshot(&mut self) -> io::Result<Option<RaftSnapshot>> {
        self.snapshots.newest().map(|newest| snapshot_of(newest).map_err(io::Error::other)).transpose()
    }
}

/// Builds one snapshot.
pub struct Builder<Rt> {
    applied: AppliedState,
    snapshots: SnapshotFiles,
    disk_time: DiskTime,
    _runtime: PhantomData<fn() -> Rt>,
}

impl<Rt: AsyncRuntime> RaftSnapshotBuilder<Types<Rt>> for Builder<Rt> {
    type SnapshotData = SnapshotFile;

    async fn build_snapshot(&mut self) -> io::Result<RaftSnapshot> {
        let snapshots = self.snapshots.clone();
        let snapshot = self.applied.snapshot();
        let built = self.disk_time.aside::<Rt, _>(move || snapshots.save(&snapshot)).await?;
        snapshot_of(built).map_err(io::Error::other)
    }
}
