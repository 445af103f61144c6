//! Delivers the facts of applied entries to subscribers in log order (rule 7).
//!
//! A subscriber first receives the full `Knowledge`, then one step per applied entry. If it falls more than
//! [`FEED_MAX`] steps behind, or a snapshot is installed, it receives the full `Knowledge` again, so it never sees a
//! gap.
//!
//! Key/value entries are irrelevant to keepers and can number thousands per second. They wake no subscriber, and the
//! next other entry triggers a full update.

use std::collections::VecDeque;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError, RwLock, Weak};

use async_channel::{Receiver, Sender};

use super::applied::AppliedState;
use super::record::Payload;
use crate::engine::LogIndex;
use crate::engine::lease::{Fact, Knowledge, Learn};
use crate::engine::model::changed::Changed;

/// Maximum number of steps queued per subscriber. Beyond it, a full update replaces them.
pub(crate) const FEED_MAX: usize = 1024;

enum Waiting {
    Steps(VecDeque<(LogIndex, Vec<Fact>)>),
    FullState,
}

/// A subscriber's undelivered changes.
struct Backlog {
    waiting: Waiting,
    /// Key/value entries were skipped after the queued steps.
    skipped: bool,
}

struct Subscriber {
    waiting: Mutex<Backlog>,
    wakeup: Sender<()>,
}

/// The subscribers to one node's log.
#[derive(Default)]
pub struct Feed {
    subscribers: Mutex<Vec<Weak<Subscriber>>>,
    /// The packages that have changed since the agent last asked.
    changed: Mutex<Changed>,
}

impl Feed {
    /// Adds a subscriber, whose first change is a full update.
    pub fn subscribe(&self, applied: Arc<RwLock<AppliedState>>) -> Changes {
        let (wakeup, woken) = async_channel::bounded(1);
        let subscriber = Arc::new(Subscriber {
            waiting: Mutex::new(Backlog { waiting: Waiting::FullState, skipped: false }),
            wakeup,
        });
        subscriber.wake();
        self.subscribers.lock().unwrap_or_else(PoisonError::into_inner).push(Arc::downgrade(&subscriber));
        Changes { subscriber, woken, applied }
    }

    /// Publishes an applied entry. Must be called in log order, under the lock of the applied state.
    pub fn step(&self, index: LogIndex, facts: &[Fact]) {
        self.each(|subscriber| {
            subscriber.with_backlog(|backlog| match &mut backlog.waiting {
                Waiting::Steps(steps) if steps.len() < FEED_MAX && !backlog.skipped => {
                    steps.push_back((index, facts.to_vec()));
                }
                Waiting::Steps(_) | Waiting::FullState => backlog.waiting = Waiting::FullState,
            });
            subscriber.wake();
        });
    }

    /// Records the packages that an entry changes. Must precede [`Feed::step`], which wakes the agent.
    pub(crate) fn record(&self, payload: &Payload) {
        match payload {
            Payload::Command(entry) => self.changed().record(&entry.command),
            Payload::Blank | Payload::Membership(_) => *self.changed() = Changed::ALL,
        }
    }

    pub(crate) fn changed(&self) -> MutexGuard<'_, Changed> {
        self.changed.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Records a key/value entry without waking subscribers. Has the same calling rules as [`Feed::step`].
    pub fn quiet(&self) {
        self.each(|subscriber| subscriber.with_backlog(|backlog| backlog.skipped = true));
    }

    /// Schedules a full update for all subscribers, after the state was replaced.
    pub fn whole(&self) {
        *self.changed() = Changed::ALL;
        self.each(|subscriber| {
            subscriber.with_backlog(|backlog| backlog.waiting = Waiting::FullState);
            subscriber.wake();
        });
    }

    /// Closes the feed. Subscribers still receive their queued changes.
    pub fn close(&self) {
        let mut subscribers = self.subscribers.lock().unwrap_or_else(PoisonError::into_inner);
        subscribers.drain(..).filter_map(|subscriber| subscriber.upgrade()).for_each(|subscriber| {
            subscriber.wakeup.close();
        });
    }

    fn each(&self, notify: impl Fn(&Subscriber)) {
        let mut subscribers = self.subscribers.lock().unwrap_or_else(PoisonError::into_inner);
        subscribers.retain(|subscriber| {
            let Some(subscriber) = subscriber.upgrade() else { return false };
            notify(&subscriber);
            true
        });
    }
}

impl Subscriber {
    fn with_backlog<T>(&self, change: impl FnOnce(&mut Backlog) -> T) -> T {
        change(&mut self.waiting.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn wake(&self) {
        // A full channel means that a wakeup is pending, and a closed one that the subscription has ended.
        let _ = self.wakeup.try_send(());
    }
}

/// A subscription to the feed.
pub struct Changes {
    subscriber: Arc<Subscriber>,
    woken: Receiver<()>,
    applied: Arc<RwLock<AppliedState>>,
}

impl Changes {
    /// The next change; none when consensus was shut down.
    pub async fn next(&mut self) -> Option<Learn> {
        loop {
            if let Some(change) = self.take() {
                return Some(change);
            }
            if self.woken.recv().await.is_err() {
                return self.take();
            }
        }
    }

    /// The next change if there is one.
    pub fn take(&mut self) -> Option<Learn> {
        // Lock order: the applied state, then the queue. Holding both ensures that no step is missed.
        let applied = self.applied.read().unwrap_or_else(PoisonError::into_inner);
        self.subscriber.with_backlog(|backlog| match &mut backlog.waiting {
            Waiting::Steps(steps) => steps.pop_front().map(|(index, facts)| Learn::Step { index, facts }),
            Waiting::FullState => {
                *backlog = Backlog { waiting: Waiting::Steps(VecDeque::new()), skipped: false };
                Some(Learn::Whole(Knowledge::of(&applied.state)))
            }
        })
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::engine::SessionId;

    fn fact(id: u64) -> Vec<Fact> {
        vec![Fact::Expired { session: SessionId(id) }]
    }

    #[test]
    fn subscriber_gets_a_full_update_initially_and_after_falling_behind() {
        let feed = Feed::default();
        let applied = Arc::new(RwLock::new(AppliedState::default()));
        let mut changes = feed.subscribe(applied.clone());
        assert_matches!(changes.take(), Some(Learn::Whole(_)));
        assert_eq!(changes.take(), None);
        feed.step(LogIndex(1), &fact(1));
        feed.step(LogIndex(2), &[]);
        assert_eq!(changes.take(), Some(Learn::Step { index: LogIndex(1), facts: fact(1) }));
        assert_eq!(changes.take(), Some(Learn::Step { index: LogIndex(2), facts: Vec::new() }));

        for index in 0..=FEED_MAX as u64 {
            feed.step(LogIndex(3 + index), &fact(index));
        }
        Arc::make_mut(&mut applied.write().unwrap().state).applied = LogIndex(FEED_MAX as u64 + 3);
        let Some(Learn::Whole(known)) = changes.take() else { panic!("a gap") };
        assert_eq!(known.index, LogIndex(FEED_MAX as u64 + 3));
        assert_eq!(changes.take(), None);
    }

    #[test]
    fn kv_entries_wake_no_subscriber_and_leave_no_gap() {
        let feed = Feed::default();
        let applied = Arc::new(RwLock::new(AppliedState::default()));
        let mut changes = feed.subscribe(applied.clone());
        changes.take();
        feed.step(LogIndex(1), &fact(1));
        while changes.woken.try_recv().is_ok() {}
        feed.quiet();
        assert!(changes.woken.try_recv().is_err(), "nobody is woken");
        assert_eq!(changes.take(), Some(Learn::Step { index: LogIndex(1), facts: fact(1) }), "what waited still comes");
        assert_eq!(changes.take(), None);
        feed.step(LogIndex(3), &fact(3));
        assert!(changes.woken.try_recv().is_ok());
        Arc::make_mut(&mut applied.write().unwrap().state).applied = LogIndex(3);
        let Some(Learn::Whole(known)) = changes.take() else { panic!("a gap") };
        assert_eq!(known.index, LogIndex(3));
        feed.step(LogIndex(4), &fact(4));
        assert_eq!(changes.take(), Some(Learn::Step { index: LogIndex(4), facts: fact(4) }));
    }
}
