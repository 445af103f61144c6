//! Recent key/value changes, for the watchers on this node.
//!
//! Only the newest changes are kept, in memory. A watcher that falls behind them, or behind an installed snapshot, gets
//! an error and must reread the keys. It never silently misses a change.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, PoisonError, Weak};

use async_channel::{Receiver, Sender};

use crate::engine::kv::{Item, Key, Range};
use crate::engine::{LogIndex, State};

/// Maximum number of changes kept.
pub(crate) const CHANGES_MAX: usize = 16_384;
/// Maximum total size of the kept keys and values.
pub const CHANGES_MAX_BYTES: usize = 8 << 20;
/// Changes per batch. A batch is extended to the end of its last entry.
const BATCH: usize = 256;

/// One key's change.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct KvChange {
    /// The log index of the change.
    pub revision: LogIndex,
    pub key: Key,
    /// The new item; `None` if the key was deleted.
    pub item: Option<Item>,
}

impl KvChange {
    fn bytes(&self) -> usize {
        self.key.as_str().len() + self.item.as_ref().map_or(0, |item| item.value.bytes().len())
    }
}

/// Why a watch has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum WatchEnd {
    /// Some of the requested changes are no longer kept.
    #[error(
        "changes up to entry {kept_after} are no longer available: read the keys again, then watch from the `applied` \
         index in that response"
    )]
    Behind {
        /// All changes after this entry are kept.
        kept_after: LogIndex,
    },
    /// This node's agent is stopping.
    #[error("this node's agent is stopping: resume the watch on another node from the last index you received")]
    Closed,
}

/// The buffer of recent changes, and its watchers.
pub struct Watched {
    recent: Arc<Mutex<Recent>>,
}

struct Recent {
    changes: VecDeque<KvChange>,
    bytes: usize,
    /// All changes after this entry are kept.
    kept_after: LogIndex,
    closed: bool,
    wakeups: Vec<Weak<Sender<()>>>,
}

impl Watched {
    /// Creates an empty buffer for the changes after `kept_after`.
    pub fn new(kept_after: LogIndex) -> Self {
        let recent = Recent { changes: VecDeque::new(), bytes: 0, kept_after, closed: false, wakeups: Vec::new() };
        Self { recent: Arc::new(Mutex::new(recent)) }
    }

    /// Records the keys that the last applied entry changed. Must be called in log order, under the lock of the applied
    /// state.
    pub fn touched(&self, state: &State, mut keys: Vec<Key>) {
        if keys.is_empty() {
            return;
        }
        keys.sort();
        keys.dedup();
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        for key in keys {
            let item = state.kv.get(&key).cloned();
            recent.push(KvChange { revision: state.applied, key, item });
        }
        recent.wake();
    }

    /// Discards all changes, after a snapshot ending at `applied` has replaced the state.
    pub fn replaced(&self, applied: LogIndex) {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.changes.clear();
        recent.bytes = 0;
        recent.kept_after = applied;
        recent.wake();
    }

    /// Ends all watches once they have received their remaining changes.
    pub fn close(&self) {
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.closed = true;
        recent.wake();
    }

    /// Whether any watch is open.
    pub(crate) fn is_watched(&self) -> bool {
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.wakeups.iter().any(|wakeup| wakeup.strong_count() > 0)
    }

    /// Watches `range` for changes after the entry `after`.
    pub fn watch(&self, range: Range, after: LogIndex) -> Watch {
        let (wakeup, woken) = async_channel::bounded(1);
        let wakeup = Arc::new(wakeup);
        let mut recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        recent.wakeups.retain(|wakeup| wakeup.strong_count() > 0);
        recent.wakeups.push(Arc::downgrade(&wakeup));
        Watch { recent: self.recent.clone(), range, after, _wakeup: wakeup, woken }
    }
}

impl Recent {
    fn push(&mut self, change: KvChange) {
        self.bytes += change.bytes();
        self.changes.push_back(change);
        while self.changes.len() > CHANGES_MAX || self.bytes > CHANGES_MAX_BYTES {
            let Some(gone) = self.changes.pop_front() else { return };
            self.bytes -= gone.bytes();
            self.kept_after = gone.revision;
        }
    }

    fn wake(&mut self) {
        self.wakeups.retain(|wakeup| {
            let Some(wakeup) = wakeup.upgrade() else { return false };
            // A full channel means that a wakeup is already pending.
            let _ = wakeup.try_send(());
            true
        });
    }
}

/// One watcher.
pub struct Watch {
    recent: Arc<Mutex<Recent>>,
    range: Range,
    after: LogIndex,
    _wakeup: Arc<Sender<()>>,
    woken: Receiver<()>,
}

impl Watch {
    /// Waits for the next nonempty batch of changes, which consists of whole entries in log order.
    ///
    /// # Errors
    /// When some changes are no longer kept, or the agent is stopping.
    pub async fn next(&mut self) -> Result<Vec<KvChange>, WatchEnd> {
        loop {
            let some = self.take()?;
            if !some.is_empty() {
                return Ok(some);
            }
            self.woken.recv().await.map_err(|_| WatchEnd::Closed)?;
        }
    }

    /// The index up to which all changes in the range have been delivered.
    pub fn seen(&self) -> LogIndex {
        self.after
    }

    /// The next batch of changes, without waiting. It may be empty.
    ///
    /// # Errors
    /// As for [`Self::next`].
    pub fn take(&mut self) -> Result<Vec<KvChange>, WatchEnd> {
        let recent = self.recent.lock().unwrap_or_else(PoisonError::into_inner);
        if self.after < recent.kept_after {
            return Err(WatchEnd::Behind { kept_after: recent.kept_after });
        }
        let first = recent.changes.partition_point(|change| change.revision <= self.after);
        let mut some: Vec<KvChange> = Vec::new();
        for change in recent.changes.range(first..) {
            if some.len() >= BATCH && change.revision > self.after {
                return Ok(some);
            }
            self.after = change.revision;
            if self.range.contains(&change.key) {
                some.push(change.clone());
            }
        }
        if some.is_empty() && recent.closed { Err(WatchEnd::Closed) } else { Ok(some) }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::kv::{Change, Txn};

    fn key(text: &str) -> Key {
        Key::new(text).unwrap()
    }

    /// A test log in which each entry sets its keys to the entry's index.
    struct Log {
        state: State,
        watched: Watched,
    }

    impl Log {
        fn new() -> Self {
            Self { state: State::default(), watched: Watched::new(LogIndex(0)) }
        }

        fn put(&mut self, keys: &[&str]) {
            let index = LogIndex(self.state.applied.0 + 1);
            let put = |name: &&str| Change::Put { key: key(name), value: index.to_string().into() };
            let txn = Txn { then: keys.iter().map(put).collect(), ..Txn::default() };
            self.state.applied = index;
            let (_, touched) = self.state.kv.carry_out(&txn, index).unwrap();
            self.watched.touched(&self.state, touched);
        }
    }

    fn seen(some: &[KvChange]) -> Vec<(u64, &str)> {
        some.iter().map(|change| (change.revision.0, change.key.as_str())).collect()
    }

    #[test]
    fn watch_delivers_its_range_in_order_from_the_requested_index() {
        let mut log = Log::new();
        let mut all = log.watched.watch(Range::All, LogIndex(0));
        log.put(&["a"]);
        log.put(&["d/x", "b", "d/x"]);
        let mut below = log.watched.watch(Range::Below(key("d")), LogIndex(1));
        let mut late = log.watched.watch(Range::All, LogIndex(2));
        assert_eq!(seen(&all.take().unwrap()), [(1, "a"), (2, "b"), (2, "d/x")]);
        assert_eq!(seen(&below.take().unwrap()), [(2, "d/x")]);
        assert_eq!(late.take().unwrap(), []);
        log.put(&["c"]);
        assert_eq!(seen(&late.take().unwrap()), [(3, "c")]);
        assert_eq!(below.take().unwrap(), []);
    }

    #[test]
    fn watch_fails_when_behind_the_buffer_or_a_snapshot() {
        let mut log = Log::new();
        let mut slow = log.watched.watch(Range::Below(key("none")), LogIndex(0));
        let mut asleep = log.watched.watch(Range::All, LogIndex(0));
        assert_eq!(slow.take(), Ok(Vec::new()));
        for _ in 0..=CHANGES_MAX {
            log.put(&["k"]);
        }
        assert_eq!(asleep.take(), Err(WatchEnd::Behind { kept_after: LogIndex(1) }));
        let mut awake = log.watched.watch(Range::All, LogIndex(1));
        let mut total = 0;
        loop {
            let some = awake.take().unwrap().len();
            total += some;
            if some == 0 {
                break;
            }
        }
        assert_eq!(total, CHANGES_MAX);
        log.watched.replaced(LogIndex(90_000));
        assert_eq!(awake.take(), Err(WatchEnd::Behind { kept_after: LogIndex(90_000) }));
        log.watched.close();
        assert_eq!(log.watched.watch(Range::All, LogIndex(90_000)).take(), Err(WatchEnd::Closed));
    }

    #[test]
    fn batches_never_split_an_entry() {
        let mut log = Log::new();
        let names: Vec<String> = (0..200).map(|at| format!("k{at}")).collect();
        let names: Vec<&str> = names.iter().map(String::as_str).collect();
        log.put(&names);
        log.put(&names);
        log.put(&names);
        let mut all = log.watched.watch(Range::All, LogIndex(0));
        assert_eq!(all.take().unwrap().len(), 400);
        assert_eq!(all.take().unwrap().len(), 200);
    }

    #[test]
    fn closed_watches_do_not_accumulate() {
        let watched = Watched::new(LogIndex(0));
        for _ in 0..3 {
            drop(watched.watch(Range::All, LogIndex(0)));
        }
        assert_eq!(watched.recent.lock().unwrap().wakeups.len(), 1);
    }
}
