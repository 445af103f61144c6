//! Detects nodes that are reachable only over additional networks, which means that the `listen` network has failed at
//! one end. No I/O.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::engine::{HolderTime, NodeId};

#[derive(Debug, Default)]
pub(super) struct PartitionDetector {
    /// The lease duration. Shorter outages are ignored, because a lease survives them even without additional networks.
    min_outage: Duration,
    intervals: BTreeMap<NodeId, Interval>,
    reported: BTreeMap<NodeId, HolderTime>,
}

/// The first and last datagram from a node since its last one over the `listen` network.
#[derive(Clone, Copy, Debug)]
struct Interval {
    first: HolderTime,
    last: HolderTime,
}

impl PartitionDetector {
    pub(super) fn configure(&mut self, ttl: Duration) {
        self.min_outage = ttl;
    }

    /// Records a datagram. Returns true if it ends a reported partition.
    pub(super) fn record(&mut self, from: NodeId, is_first_network: bool, now: HolderTime) -> bool {
        if is_first_network {
            self.intervals.remove(&from);
            return self.reported.contains_key(&from);
        }
        self.intervals
            .entry(from)
            .and_modify(|interval| interval.last = now)
            .or_insert(Interval { first: now, last: now });
        false
    }

    /// The partitioned nodes and when each partition began, if they differ from the last report.
    pub(super) fn take_changes(&mut self, now: HolderTime) -> Option<BTreeMap<NodeId, HolderTime>> {
        let min_outage = self.min_outage;
        // A node that is unreachable on every network is down.
        self.intervals.retain(|_, interval| now.since(interval.last) < min_outage);
        let apart = self.intervals.iter().filter(|(_, interval)| interval.last.since(interval.first) >= min_outage);
        let apart: BTreeMap<_, _> = apart.map(|(node, interval)| (*node, interval.first)).collect();
        (apart != self.reported).then(|| {
            self.reported.clone_from(&apart);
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

    fn apart() -> PartitionDetector {
        let mut apart = PartitionDetector::default();
        apart.configure(TTL);
        apart
    }

    #[test]
    fn a_partition_is_reported_after_one_ttl_until_it_heals() {
        let mut apart = apart();
        apart.record(NODE, true, at(0));
        for ms in (0..1500).step_by(300) {
            apart.record(NODE, false, at(ms));
            assert_eq!(apart.take_changes(at(ms)), None, "a break that a lease bears");
        }
        apart.record(NODE, false, at(1500));
        assert_eq!(apart.take_changes(at(1500)), Some([(NODE, at(0))].into()));
        apart.record(NODE, false, at(1800));
        assert_eq!(apart.take_changes(at(1800)), None, "it is told once");
        assert!(apart.record(NODE, true, at(1900)), "that is news");
        assert_eq!(apart.take_changes(at(1900)), Some(BTreeMap::new()));
    }

    #[test]
    fn a_dead_node_or_a_local_stall_is_not_a_partition() {
        let mut apart = apart();
        for ms in (0..=1500).step_by(300) {
            apart.record(NODE, false, at(ms));
        }
        assert!(apart.take_changes(at(1500)).is_some());
        assert_eq!(apart.take_changes(at(3000)), Some(BTreeMap::new()), "it has lost power");
        // After a stall, one socket's backlog is read before the other's.
        apart.record(NODE, false, at(9000));
        apart.record(NODE, false, at(9000));
        assert_eq!(apart.take_changes(at(9000)), None);
    }
}
