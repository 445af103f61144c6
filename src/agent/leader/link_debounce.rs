//! Debounces reports of failed interfaces. A switch failure affects all nodes, but their reports arrive one at a time.
//! No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::network::interfaces::DeadInterfaces;
use crate::engine::{NodeId, VoterTime};

/// Reports of the same failure arrive within this time.
const SETTLES_WITHIN: Duration = Duration::from_millis(500);

/// The failed interfaces in the log, and when they last changed.
#[derive(Debug, Default)]
pub(super) struct LinkDebounce {
    stated: BTreeMap<NodeId, DeadInterfaces>,
    since: Option<VoterTime>,
}

impl LinkDebounce {
    /// Records the current reports. Returns true while more reports may follow.
    pub(super) fn settle(&mut self, stated: &BTreeMap<NodeId, DeadInterfaces>, now: VoterTime) -> bool {
        if self.stated != *stated || self.since.is_none() {
            self.stated.clone_from(stated);
            self.since = Some(now);
        }
        !self.stated.is_empty() && self.wake().is_some_and(|at| at > now)
    }

    /// When the debounce period ends.
    pub(super) fn wake(&self) -> Option<VoterTime> {
        if self.stated.is_empty() {
            return None;
        }
        self.since.map(|since| since + SETTLES_WITHIN)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn each_new_report_restarts_the_debounce_period() {
        let dead = |nodes: &[u64]| {
            let dead = DeadInterfaces::new(&BTreeMap::from([("eth1".to_owned(), "has no carrier".to_owned())]));
            nodes.iter().map(|id| (NodeId(*id), dead.clone())).collect::<BTreeMap<_, _>>()
        };
        let at = |ms: u64| VoterTime::from_millis(100_000 + ms);
        let mut links = LinkDebounce::default();
        assert!(!links.settle(&dead(&[]), at(0)));
        assert!(links.settle(&dead(&[1]), at(1000)));
        assert!(links.settle(&dead(&[1, 2]), at(1400)));
        assert!(links.settle(&dead(&[1, 2]), at(1899)));
        assert!(!links.settle(&dead(&[1, 2]), at(1900)));
    }
}
