//! Detects nodes that are reachable only over additional networks, which means that the `listen` network has failed at
//! one end. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::{HolderTime, NodeId};

#[derive(Debug, Default)]
pub(super) struct Apart {
    /// The lease duration. Shorter outages are ignored, because a lease survives them even without additional networks.
    bears: Duration,
    heard: BTreeMap<NodeId, Heard>,
    told: BTreeMap<NodeId, HolderTime>,
}

/// The first and last datagram from a node since its last one over the `listen` network.
#[derive(Clone, Copy, Debug)]
struct Heard {
    first: HolderTime,
    last: HolderTime,
}

impl Apart {
    pub(super) fn configure(&mut self, ttl: Duration) {
        self.bears = ttl;
    }

    /// Records a datagram. Returns true if it ends a reported partition.
    pub(super) fn heard(&mut self, from: NodeId, is_first_network: bool, now: HolderTime) -> bool {
        if is_first_network {
            self.heard.remove(&from);
            return self.told.contains_key(&from);
        }
        self.heard.entry(from).and_modify(|heard| heard.last = now).or_insert(Heard { first: now, last: now });
        false
    }

    /// The partitioned nodes and when each partition began, if they differ from the last report.
    pub(super) fn news(&mut self, now: HolderTime) -> Option<BTreeMap<NodeId, HolderTime>> {
        let bears = self.bears;
        // A node that is unreachable on every network is down.
        self.heard.retain(|_, heard| now.since(heard.last) < bears);
        let apart = self.heard.iter().filter(|(_, heard)| heard.last.since(heard.first) >= bears);
        let apart: BTreeMap<_, _> = apart.map(|(node, heard)| (*node, heard.first)).collect();
        (apart != self.told).then(|| {
            self.told.clone_from(&apart);
            apart
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const TTL: Duration = Duration::from_millis(1500);
    const NODE: NodeId = NodeId(2);

    fn at(ms: u64) -> HolderTime {
        HolderTime::from_millis(100_000 + ms)
    }

    fn apart() -> Apart {
        let mut apart = Apart::default();
        apart.configure(TTL);
        apart
    }

    #[test]
    fn who_is_heard_over_further_networks_alone_for_a_lease_time_is_told_until_that_is_over() {
        let mut apart = apart();
        apart.heard(NODE, true, at(0));
        for ms in (0..1500).step_by(300) {
            apart.heard(NODE, false, at(ms));
            assert_eq!(apart.news(at(ms)), None, "a break that a lease bears");
        }
        apart.heard(NODE, false, at(1500));
        assert_eq!(apart.news(at(1500)), Some([(NODE, at(0))].into()));
        apart.heard(NODE, false, at(1800));
        assert_eq!(apart.news(at(1800)), None, "it is told once");
        assert!(apart.heard(NODE, true, at(1900)), "that is news");
        assert_eq!(apart.news(at(1900)), Some(BTreeMap::new()));
    }

    #[test]
    fn who_is_not_heard_at_all_is_not_told_nor_is_this_keeper_misled_when_it_stood_still() {
        let mut apart = apart();
        for ms in (0..=1500).step_by(300) {
            apart.heard(NODE, false, at(ms));
        }
        assert!(apart.news(at(1500)).is_some());
        assert_eq!(apart.news(at(3000)), Some(BTreeMap::new()), "it has lost power");
        // After a stall, one socket's backlog is read before the other's.
        apart.heard(NODE, false, at(9000));
        apart.heard(NODE, false, at(9000));
        assert_eq!(apart.news(at(9000)), None);
    }
}
