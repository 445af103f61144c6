//! The ledger: the recent events in the replicated state, which `status` shows. When it is full, the subject (a package or
//! the cluster) with the most events loses its oldest one, so a noisy package cannot evict the history of others. From level
//! 8 on, that subject needs more than [`SUBJECT_SHARE`] events; otherwise the oldest event of all goes.
//!
//! Because events are dropped, nothing may depend on finding one here. The history and the notifications receive them from
//! [`super::recent`], and each package stores why it is halted or unowned.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::engine::reporting::event::{Event, Gap, LEDGER_MAX};
use crate::engine::{Feature, Level, LogIndex, WallMillis};
use crate::package::PackageName;

/// A subject with this many events is not noisy. Without such a share, each of many packages would lose its events at once.
const SUBJECT_SHARE: usize = 50;

/// Events in insertion order. They are indexed to make eviction cheap, because a large cluster records many at once.
#[derive(Clone, Debug, Default)]
pub struct Ledger {
    events: BTreeMap<u64, Event>,
    /// The next event's sequence number, which is used only for ordering.
    next: u64,
    /// The numbers of each subject's events.
    subjects: BTreeMap<Option<PackageName>, BTreeSet<u64>>,
    /// Each subject's event count and oldest event. The last element is evicted from first.
    ranks: BTreeSet<(usize, Reverse<u64>)>,
}

impl Ledger {
    /// Appends an event, and evicts one if the ledger is full.
    pub fn push(&mut self, event: Event, level: Level) {
        self.add(event);
        while self.len() > LEDGER_MAX
            && let Some((count, Reverse(oldest_of_noisiest))) = self.ranks.last().copied()
            && let Some((&oldest, _)) = self.events.first_key_value()
        {
            let is_noisy = count > SUBJECT_SHARE || !level.supports(Feature::NewestEvents);
            self.remove(if is_noisy { oldest_of_noisiest } else { oldest });
        }
    }

    /// The events after an entry, for a node that has not applied them. They begin with a gap if some may have been evicted.
    /// `since` is the time of the node's last event.
    pub(crate) fn catch_up(&self, after: LogIndex, since: Option<WallMillis>) -> Vec<Event> {
        let mut events: Vec<Event> = self.iter().filter(|event| event.index > after).cloned().collect();
        if let Some(newest) = events.last()
            && self.may_have_evicted(after)
        {
            let gap = Gap { since, until: newest.wall };
            events.insert(0, Event::gap(LogIndex(after.0 + 1), gap, "it caught up from a snapshot"));
        }
        events
    }

    /// Whether an event after that entry may be missing. Events leave in order, from the whole ledger or from a noisy subject.
    fn may_have_evicted(&self, after: LogIndex) -> bool {
        let is_later = |number: &u64| self.events.get(number).is_some_and(|event| event.index > after);
        let may_have_lost =
            |numbers: &BTreeSet<u64>| numbers.len() >= SUBJECT_SHARE && numbers.first().is_some_and(is_later);
        self.len() >= LEDGER_MAX
            && (self.front().is_some_and(|oldest| oldest.index > after) || self.subjects.values().any(may_have_lost))
    }

    fn add(&mut self, event: Event) {
        let number = self.next;
        self.next += 1;
        self.rank(&event.package, |numbers| {
            numbers.insert(number);
        });
        self.events.insert(number, event);
    }

    fn remove(&mut self, number: u64) {
        if let Some(event) = self.events.remove(&number) {
            self.rank(&event.package, |numbers| {
                numbers.remove(&number);
            });
        }
    }

    fn rank(&mut self, subject: &Option<PackageName>, change: impl FnOnce(&mut BTreeSet<u64>)) {
        let rank = |numbers: &BTreeSet<u64>| numbers.first().map(|oldest| (numbers.len(), Reverse(*oldest)));
        let mut numbers = self.subjects.remove(subject).unwrap_or_default();
        if let Some(rank) = rank(&numbers) {
            self.ranks.remove(&rank);
        }
        change(&mut numbers);
        if let Some(rank) = rank(&numbers) {
            self.ranks.insert(rank);
            self.subjects.insert(subject.clone(), numbers);
        }
    }

    pub fn len(&self) -> usize {
        self.events.len()
    }

    pub fn is_empty(&self) -> bool {
        self.events.is_empty()
    }

    /// All events, oldest first.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &Event> {
        self.events.values()
    }

    /// The oldest event.
    pub fn front(&self) -> Option<&Event> {
        self.events.values().next()
    }

    /// The newest event.
    pub fn back(&self) -> Option<&Event> {
        self.events.values().next_back()
    }
}

impl FromIterator<Event> for Ledger {
    fn from_iter<I: IntoIterator<Item = Event>>(events: I) -> Self {
        let mut ledger = Self::default();
        events.into_iter().for_each(|event| ledger.add(event));
        ledger
    }
}

impl PartialEq for Ledger {
    fn eq(&self, other: &Self) -> bool {
        self.iter().eq(other.iter())
    }
}

impl Eq for Ledger {}

/// Serialized as a plain list.
impl Serialize for Ledger {
    fn serialize<S: Serializer>(&self, to: S) -> Result<S::Ok, S::Error> {
        to.collect_seq(self.iter())
    }
}

impl<'de> Deserialize<'de> for Ledger {
    fn deserialize<D: Deserializer<'de>>(from: D) -> Result<Self, D::Error> {
        Ok(Vec::<Event>::deserialize(from)?.into_iter().collect())
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::engine::base::codec::{decode, encode};

    fn event(index: u64, subject: u64) -> Event {
        let package = (subject > 0).then(|| PackageName::new(format!("p{subject}")).unwrap());
        let what = "test".to_owned();
        let why = "".into();
        let by = String::new();
        Event {
            index: LogIndex(index),
            wall: WallMillis(0),
            package,
            node: None,
            what,
            why,
            by,
            timeline: None,
            after: None,
            steps: Vec::new(),
            detail: None,
        }
    }

    /// A naive implementation of the eviction rule.
    fn drop_one(events: &mut Vec<Event>) {
        let mut counts = BTreeMap::new();
        for event in events.iter() {
            *counts.entry(&event.package).or_insert(0) += 1;
        }
        let most = counts.values().max().unwrap();
        let oldest = events.iter().position(|event| counts[&event.package] == *most).unwrap();
        events.remove(oldest);
    }

    #[test]
    fn the_ledger_matches_the_naive_eviction_rule_and_round_trips() {
        let subjects = proptest::collection::vec(0..7u64, 0..60);
        proptest!(ProptestConfig::with_cases(20), |(subjects in subjects)| {
            let first = (0..LEDGER_MAX as u64).map(|at| event(at, [0, 1, 1, 2, 3, 3, 4][at as usize % 7]));
            let mut plain: Vec<Event> = first.collect();
            let mut ledger: Ledger = plain.iter().cloned().collect();
            for (at, subject) in (LEDGER_MAX as u64..).zip(subjects) {
                ledger.push(event(at, subject), Level::SEVENTH);
                plain.push(event(at, subject));
                drop_one(&mut plain);
            }
            prop_assert!(ledger.iter().eq(plain.iter()));
            prop_assert_eq!(encode(&ledger), encode(&plain));
            prop_assert_eq!(decode::<Ledger>(&encode(&plain)).unwrap(), ledger);
        });
    }

    #[test]
    fn a_package_keeps_its_new_events_among_many_old_names_from_level_8() {
        for (level, kept) in [(Level::SEVENTH, 1), (Level::EIGHTH, 20)] {
            let mut ledger: Ledger = (1..=LEDGER_MAX as u64).map(|at| event(at, at)).collect();
            for at in 2001..=2020 {
                ledger.push(event(at, 5000), level);
            }
            assert_eq!(ledger.iter().filter(|event| event.index.0 > 2000).count(), kept, "{level}");
        }
    }

    #[test]
    fn a_node_that_catches_up_gets_all_events_or_a_gap() {
        let mut ledger = Ledger::default();
        let mut complete = 0;
        for last in 1..=4000 {
            // Many quiet subjects at first, and then also a noisy one.
            let subject = if last > 2000 && last % 3 == 0 { 1 } else { last };
            ledger.push(event(last, subject), Level::EIGHTH);
            if last % 97 != 0 {
                continue;
            }
            for missed in [0, 1, 100, 200, 900, 1500].map(|missed: u64| missed.min(last)) {
                let events = ledger.catch_up(LogIndex(last - missed), None);
                if events.first().is_none_or(|first| first.detail.is_none()) {
                    assert_eq!(events.len() as u64, missed, "at {last}");
                    complete += 1;
                } else {
                    assert!(missed > 100, "at {last}, a short absence has a gap");
                }
            }
        }
        assert!(complete > 0);
    }
}
