//! Per-resource timers, indexed so that finding the next one needs no scan.

use std::collections::{BTreeMap, BTreeSet};

use crate::engine::HolderTime;
use crate::keeper_protocol::Place;

/// At most one timer per resource.
#[derive(Clone, Debug, Default)]
pub(crate) struct Alarms {
    by_time: BTreeSet<(HolderTime, Place)>,
    by_place: BTreeMap<Place, HolderTime>,
}

impl Alarms {
    /// Replaces or clears a resource's timer.
    pub fn set(&mut self, place: &Place, at: Option<HolderTime>) {
        if self.by_place.get(place).copied() == at {
            return;
        }
        if let Some(old) = self.by_place.remove(place) {
            self.by_time.remove(&(old, place.clone()));
        }
        if let Some(at) = at {
            self.by_place.insert(place.clone(), at);
            self.by_time.insert((at, place.clone()));
        }
    }

    /// The earliest time.
    pub fn next(&self) -> Option<HolderTime> {
        self.by_time.first().map(|(at, _)| *at)
    }

    /// Removes the expired timers and returns their resources.
    pub(crate) fn take_due(&mut self, now: HolderTime) -> Vec<Place> {
        let mut due = Vec::new();
        while self.next().is_some_and(|at| at <= now)
            && let Some((_, place)) = self.by_time.pop_first()
        {
            self.by_place.remove(&place);
            due.push(place);
        }
        due
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::{SessionId, Token};
    use crate::package::{PackageName, ResourceName};

    #[test]
    fn timers_fire_once_in_order_of_their_latest_setting() {
        let place = |name| Place {
            package: PackageName::new(name).unwrap(),
            resource: ResourceName::new("program").unwrap(),
            token: Token(1),
            session: SessionId(1),
        };
        let (mut alarms, at) = (Alarms::default(), HolderTime::from_millis);
        for (name, ms) in [("a", 30), ("b", 20), ("c", 10), ("d", 40)] {
            alarms.set(&place(name), Some(at(ms)));
        }
        alarms.set(&place("c"), None);
        alarms.set(&place("a"), Some(at(5)));
        assert_eq!(alarms.next(), Some(at(5)));
        assert_eq!(alarms.take_due(at(20)), [place("a"), place("b")]);
        assert_eq!(alarms.take_due(at(20)), []);
        assert_eq!(alarms.next(), Some(at(40)));
    }
}
