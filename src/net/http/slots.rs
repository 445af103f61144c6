//! Limits a listener's connections by closing one that only waits, so that a new client is always served.
//!
//! Refusing or delaying the new client instead would let forgotten long polls lock out an administrator. Each connection reports its
//! [`Activity`], which gives the time from which it is expendable. A full listener closes the one with the earliest time.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::{Duration, Instant};

use tokio::sync::Notify;
use tokio::time::sleep;

/// Enough for a prompt client to send its request. It also limits the rate at which clients that reconnect displace each other.
const WAITING_GRACE: Duration = Duration::from_millis(500);
/// Longer than a read waits for a leader or for another node.
const READING_GRACE: Duration = Duration::from_secs(10);
/// How often a full listener looks for an expendable connection.
const FULL_POLL_INTERVAL: Duration = Duration::from_millis(20);

/// What a connection is doing.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Activity {
    /// It waits for the client to send or receive, or for the event of a long poll or a watch.
    Waiting,
    /// The agent works on a request that the client can repeat.
    Reading,
    /// The agent works on a request whose outcome the client must learn.
    Changing,
}

/// The connections of one listener. Clones share them.
#[derive(Clone, Debug)]
pub(crate) struct Slots {
    total_max: usize,
    per_caller_max: usize,
    table: Arc<Mutex<Table>>,
}

#[derive(Debug, Default)]
struct Table {
    last_id: u64,
    open: BTreeMap<u64, Entry>,
}

#[derive(Debug)]
struct Entry {
    caller: String,
    activity: Activity,
    /// When the activity began, or last made progress.
    since: Instant,
    close: Arc<Notify>,
}

impl Entry {
    fn expendable_from(&self) -> Option<Instant> {
        match self.activity {
            Activity::Waiting => Some(self.since + WAITING_GRACE),
            Activity::Reading => Some(self.since + READING_GRACE),
            Activity::Changing => None,
        }
    }
}

impl Table {
    /// The connection to close first, among those of one caller or of all.
    fn most_expendable(&self, caller: Option<&str>) -> Option<(Instant, u64)> {
        let candidates = self.open.iter().filter(|(_, entry)| caller.is_none_or(|caller| entry.caller == caller));
        candidates.filter_map(|(id, entry)| Some((entry.expendable_from()?, *id))).min()
    }
}

impl Slots {
    /// A caller at its own limit displaces only its own connections.
    pub(crate) fn new(total_max: usize, per_caller_max: usize) -> Self {
        Self { total_max, per_caller_max, table: Arc::default() }
    }

    fn table(&self) -> MutexGuard<'_, Table> {
        self.table.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Waits until a slot is free or a connection has used up its grace. New clients queue in the kernel meanwhile.
    pub(super) async fn room(&self) {
        while !self.has_room() {
            sleep(FULL_POLL_INTERVAL).await;
        }
    }

    fn has_room(&self) -> bool {
        let table = self.table();
        table.open.len() < self.total_max || table.most_expendable(None).is_some_and(|(from, _)| from <= now())
    }

    /// Takes a slot, if necessary from another connection. `None` if all that could give way are in the middle of a change.
    pub(super) fn take(&self, caller: String) -> Option<Slot> {
        self.take_unless(caller, &|_| false)
    }

    /// Like [`Self::take`], but spares a connection that is within its grace.
    pub(crate) fn take_after_grace(&self, caller: String) -> Option<Slot> {
        self.take_unless(caller, &|expendable_from| expendable_from > now())
    }

    fn take_unless(&self, caller: String, is_spared: &dyn Fn(Instant) -> bool) -> Option<Slot> {
        let mut table = self.table();
        let is_at_own_limit = table.open.values().filter(|entry| entry.caller == caller).count() >= self.per_caller_max;
        if is_at_own_limit || table.open.len() >= self.total_max {
            let (from, id) = table.most_expendable(is_at_own_limit.then_some(caller.as_str()))?;
            if is_spared(from) {
                return None;
            }
            table.open.remove(&id)?.close.notify_one();
        }
        table.last_id += 1;
        let id = table.last_id;
        let close = Arc::new(Notify::new());
        table.open.insert(id, Entry { caller, activity: Activity::Waiting, since: now(), close: close.clone() });
        Some(Slot { slots: self.clone(), id, close })
    }
}

/// Counts as one connection until it is dropped or displaced.
#[derive(Debug)]
pub(crate) struct Slot {
    slots: Slots,
    id: u64,
    close: Arc<Notify>,
}

impl Slot {
    /// Resolves when another connection has taken the slot.
    pub(crate) async fn displaced(&self) {
        self.close.notified().await;
    }

    /// Keeps the slot until it is dropped.
    pub(crate) fn keep(&self) {
        self.begin(Activity::Changing);
    }

    pub(super) fn begin(&self, activity: Activity) {
        self.begin_at(activity, now());
    }

    /// Like [`Self::begin`], for an activity that was only interrupted.
    pub(super) fn begin_at(&self, activity: Activity, since: Instant) {
        if let Some(entry) = self.slots.table().open.get_mut(&self.id) {
            entry.activity = activity;
            entry.since = since;
        }
    }

    /// Renews the grace.
    pub(super) fn note_progress(&self) {
        if let Some(entry) = self.slots.table().open.get_mut(&self.id) {
            entry.since = now();
        }
    }

    pub(super) fn is_listener_full(&self) -> bool {
        self.slots.table().open.len() >= self.slots.total_max
    }
}

impl Drop for Slot {
    fn drop(&mut self) {
        self.slots.table().open.remove(&self.id);
    }
}

#[expect(clippy::disallowed_methods, reason = "only the choice of a connection to close depends on this clock")]
pub(super) fn now() -> Instant {
    Instant::now()
}

#[cfg(test)]
mod tests {
    use futures::FutureExt;

    use super::*;

    fn take(slots: &Slots, caller: &str, activity: Activity) -> Slot {
        let slot = slots.take(caller.to_owned()).unwrap();
        slot.begin(activity);
        slot
    }

    fn is_displaced(slot: &Slot) -> bool {
        slot.displaced().now_or_never().is_some()
    }

    #[test]
    fn waiting_connections_give_way_before_reads_and_changes_never_do() {
        let slots = Slots::new(3, 3);
        let change = take(&slots, "a", Activity::Changing);
        let read = take(&slots, "a", Activity::Reading);
        let poll = take(&slots, "a", Activity::Waiting);
        let _second = take(&slots, "b", Activity::Changing);
        assert!(is_displaced(&poll) && !is_displaced(&read));
        let _third = take(&slots, "b", Activity::Changing);
        assert!(is_displaced(&read) && !slots.has_room());
        assert!(slots.take("b".to_owned()).is_none() && !is_displaced(&change));
        drop(change);
        assert!(slots.has_room());
    }

    #[test]
    fn a_caller_at_its_limit_displaces_only_its_own_connections() {
        let slots = Slots::new(3, 1);
        let other = take(&slots, "a", Activity::Waiting);
        let own = take(&slots, "b", Activity::Waiting);
        let _new = take(&slots, "b", Activity::Waiting);
        assert!(is_displaced(&own) && !is_displaced(&other));
    }
}
