//! The events that this node has applied and not yet archived.
//!
//! The state machine adds every event here, so the history and the notifications do not depend on what the ledger evicts. A
//! restarted agent gets the events since its snapshot by replaying the log.

use std::cmp::Ordering;
use std::collections::VecDeque;
use std::sync::Arc;

use crate::engine::reporting::event::{Event, Gap};
use crate::engine::reporting::ledger::Ledger;
use crate::engine::{LogIndex, State, WallMillis};

/// Archived events stay this long, so that a reader that keeps up never needs the disk.
const KEPT_FOR_MS: u64 = 10_000;
/// The limit while the history cannot be written. A failover of 1,000 packages records about 5,000 events.
const EVENTS_MAX: usize = 50_000;

#[derive(Debug, Default)]
pub struct RecentEvents {
    /// All events after this entry are in `events`.
    floor: LogIndex,
    events: VecDeque<Arc<Event>>,
    /// The ledger of the snapshot from which the agent started, until the end of the history is known.
    initial: Option<Ledger>,
}

impl RecentEvents {
    pub(crate) fn starting_at(state: &State) -> Self {
        Self { floor: state.applied, events: VecDeque::new(), initial: Some(state.events.clone()) }
    }

    /// Adds the events of the next entry.
    pub(crate) fn extend(&mut self, events: Vec<Event>) {
        if self.events.len() > EVENTS_MAX {
            self.drop_older_half();
        }
        self.events.extend(events.into_iter().map(Arc::new));
    }

    /// Adds what a snapshot still has of the events that it skips.
    pub(crate) fn skip(&mut self, from: &State, to: &State) {
        self.extend(to.events.catch_up(from.applied, from.events.back().map(|event| event.wall)));
    }

    fn drop_older_half(&mut self) {
        let (first, middle) = (&self.events[0], &self.events[self.events.len() / 2]);
        let gap = Gap { since: Some(first.wall), until: middle.wall };
        let marker = Event::gap(middle.index, gap, "it could not be written for too long");
        self.events.drain(..self.position_after(marker.index));
        self.events.push_front(Arc::new(marker));
    }

    fn position_after(&self, index: LogIndex) -> usize {
        self.events.partition_point(|event| event.index <= index)
    }

    /// The entry up to which events are only in the history.
    pub(crate) fn floor(&self) -> LogIndex {
        self.floor
    }

    /// The events after an entry, as far as they are here.
    pub(crate) fn after(&self, index: LogIndex) -> impl Iterator<Item = &Arc<Event>> {
        self.events.range(self.position_after(index)..)
    }

    /// The events that a history lacks which ends at `end`.
    pub fn unarchived(&mut self, end: HistoryEnd) -> Vec<Arc<Event>> {
        // The history ends before the snapshot after a crash, a takeover or force-standalone.
        let missed = self.initial.take().map_or_default(|ledger| ledger.catch_up(end.index, end.wall));
        for event in missed.into_iter().rev() {
            self.floor = end.index;
            self.events.push_front(Arc::new(event));
        }
        let events = self.events.make_contiguous();
        events[end.covered(events)..].to_vec()
    }

    /// Forgets the older events of a history that ends at `end`.
    pub fn release(&mut self, end: HistoryEnd) {
        let Some(newest) = end.wall else { return };
        let is_old = |event: &Arc<Event>| event.index < end.index && event.wall.0.abs_diff(newest.0) > KEPT_FOR_MS;
        while let Some(oldest) = self.events.front().filter(|event| is_old(event)) {
            self.floor = oldest.index;
            self.events.drain(..self.position_after(self.floor));
        }
        self.events.shrink_to(2 * self.events.len());
    }
}

/// The last event of a history.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct HistoryEnd {
    pub(crate) index: LogIndex,
    /// The number of events of that entry.
    count: usize,
    wall: Option<WallMillis>,
}

impl HistoryEnd {
    /// Moves past an event that is appended to the history.
    pub fn advance(&mut self, event: &Event) {
        match event.index.cmp(&self.index) {
            Ordering::Less => {}
            Ordering::Equal => self.count += 1,
            Ordering::Greater => *self = Self { index: event.index, count: 1, wall: Some(event.wall) },
        }
    }

    /// How many of these consecutive events the history has. After a crash, it may have only a part of its last entry.
    pub(crate) fn covered(&self, events: &[Arc<Event>]) -> usize {
        let of_earlier_entries = events.partition_point(|event| event.index < self.index);
        events.partition_point(|event| event.index <= self.index).min(of_earlier_entries + self.count)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::reporting::event::{EventKind, LEDGER_MAX};

    /// An entry with that many events, one second after the previous one.
    fn entry(index: u64, count: usize) -> Vec<Event> {
        let json = serde_json::json!({"index": index, "wall": index * 1000, "what": "run", "why": "", "by": "root"});
        vec![serde_json::from_value(json).unwrap(); count]
    }

    fn end_of<'e>(events: impl IntoIterator<Item = &'e Event>) -> HistoryEnd {
        let mut end = HistoryEnd::default();
        events.into_iter().for_each(|event| end.advance(event));
        end
    }

    #[test]
    fn a_history_gets_each_event_once_also_after_a_partial_write() {
        let mut recent = RecentEvents::default();
        (1..=3).for_each(|index| recent.extend(entry(index, 2000)));
        let all = recent.unarchived(HistoryEnd::default());
        for written in [0, 1, 2000, 2500, 6000] {
            let end = end_of(all[..written].iter().map(Arc::as_ref));
            assert_eq!(recent.unarchived(end).len(), 6000 - written);
        }
    }

    #[test]
    fn only_old_and_archived_entries_are_released() {
        let mut recent = RecentEvents::default();
        (1..=60).for_each(|index| recent.extend(entry(index, 2)));
        recent.release(end_of(&entry(30, 2)));
        assert_eq!((recent.floor(), recent.after(LogIndex(0)).count()), (LogIndex(19), 82));
    }

    #[test]
    fn dropped_and_skipped_events_leave_a_gap() {
        let is_gap = |event: &Arc<Event>| event.stored_kind() == EventKind::HistoryGap;
        let mut recent = RecentEvents::default();
        (1..=60).for_each(|index| recent.extend(entry(index, 1000)));
        let kept = recent.unarchived(HistoryEnd::default());
        assert!(kept.len() < EVENTS_MAX && is_gap(&kept[0]));

        let events = (5001..).take(LEDGER_MAX).flat_map(|index| entry(index, 1)).collect();
        let snapshot = State { applied: LogIndex(7000), events, ..State::default() };
        let mut running = RecentEvents::default();
        running.skip(&State { applied: LogIndex(9), ..State::default() }, &snapshot);
        for mut recent in [running, RecentEvents::starting_at(&snapshot)] {
            let events = recent.unarchived(end_of(&entry(9, 1)));
            assert!(events.len() == LEDGER_MAX + 1 && is_gap(&events[0]));
        }
        assert_eq!(RecentEvents::starting_at(&snapshot).unarchived(end_of(&entry(6000, 1))), []);
    }
}
