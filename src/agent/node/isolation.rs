//! Detects a node that is reachable over UDP but not over TCP. No I/O.
//!
//! The cause can be a firewall, a network that drops full-size packets, or a failed network that `links` bypass. The
//! node keeps its lease but cannot report failures. It therefore releases its packages once a leader probes it, which
//! shows that other nodes can take them over.
//!
//! If the keepers reach each other only over `links`, there is no need to wait: the `listen` network is down, and most
//! clients are cut off too. `peer_report` handles that case if Raft works over `links`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::engine::lease::majority;
use crate::engine::{LogIndex, NodeId, VoterTime};
use crate::package::Millis;
use crate::raft::RaftStatus;

/// Longer than an election, a restart or a disk stall.
const ISOLATED_AFTER: Duration = Duration::from_secs(10);

/// Followers that are unresponsive or lagging, with their matched index and the time since which it has not changed.
#[derive(Debug, Default)]
pub(crate) struct StalledFollowers {
    since: BTreeMap<NodeId, (Option<LogIndex>, VoterTime)>,
}

impl StalledFollowers {
    /// Restarts the timeout of each follower that does not renew its lease. It is down, and needs time to catch up when it returns.
    pub(crate) fn retain(&mut self, renews: impl Fn(NodeId) -> bool) {
        self.since.retain(|node, _| renews(*node));
    }

    /// Returns the followers that are cut off, unless they are at least half of the voters.
    pub(crate) fn update(&mut self, status: &RaftStatus, now: VoterTime) -> BTreeSet<NodeId> {
        let last = status.last_log.unwrap_or_default();
        let behind = status.peers.iter().filter(|(_, peer)| {
            let is_silent = peer.heard.is_none_or(|ago| ago.duration() >= ISOLATED_AFTER);
            is_silent || peer.matched.unwrap_or_default() < last
        });
        let behind: BTreeMap<_, _> = behind.map(|(node, peer)| (*node, peer.matched)).collect();
        self.since.retain(|node, (matched, _)| behind.get(node) == Some(matched));
        for (node, matched) in behind {
            self.since.entry(node).or_insert((matched, now));
        }
        let cut_off = self.since.iter().filter(|(_, (_, since))| now.since(*since) >= ISOLATED_AFTER);
        minority(cut_off.map(|(node, _)| *node).collect(), status)
    }
}

/// Nodes that this node's keeper reaches only over `links`, with the time when that began.
#[derive(Debug, Default)]
pub(crate) struct LinkOnlyPeers(BTreeMap<NodeId, VoterTime>);

impl LinkOnlyPeers {
    /// Converts the ages that the keeper reports into points in time.
    pub(crate) fn new(ages: &BTreeMap<NodeId, Millis>, now: VoterTime) -> Self {
        Self(ages.iter().map(|(node, ago)| (*node, now.back(ago.duration()))).collect())
    }

    pub(crate) fn nodes(&self) -> BTreeSet<NodeId> {
        self.0.keys().copied().collect()
    }

    pub(crate) fn since(&self, node: NodeId) -> Option<VoterTime> {
        self.0.get(&node).copied()
    }

    /// Whether this node is cut off from a majority of voters, which could have its own leader.
    pub(crate) fn is_own(&self, voters: &BTreeSet<NodeId>) -> bool {
        !voters.is_empty() && voters.iter().filter(|voter| self.0.contains_key(voter)).count() >= majority(voters.len())
    }

    /// The nodes whose agents do not respond to this leader either, unless they are at least half of the voters.
    pub(crate) fn unanswered(&self, status: &RaftStatus, ttl: Duration) -> BTreeSet<NodeId> {
        let heard = |node: &NodeId| status.peers.get(node).and_then(|peer| peer.heard);
        let is_unresponsive = |node: &&NodeId| heard(node).is_none_or(|ago| ago.duration() >= ttl / 2);
        minority(self.0.keys().filter(is_unresponsive).copied().collect(), status)
    }
}

/// Returns an empty set if at least half of the voters are cut off, because the leader is then the isolated node.
fn minority(cut_off: BTreeSet<NodeId>, status: &RaftStatus) -> BTreeSet<NodeId> {
    let missing = cut_off.iter().filter(|node| status.voters.contains(node)).count();
    if missing * 2 < status.voters.len() { cut_off } else { BTreeSet::new() }
}

/// Decides when this node must release its packages.
#[derive(Debug, Default)]
pub(crate) struct Isolation {
    /// When this node became unable to commit to the log.
    since: Option<VoterTime>,
    has_retired: bool,
}

impl Isolation {
    /// Returns true, once, when the node must release its packages. The flags specify whether it can reach a leader,
    /// whether a leader probes it over UDP, and whether its `listen` network is known to be down.
    pub(crate) fn update(&mut self, is_heard: bool, is_sought: bool, is_cut_off: bool, now: VoterTime) -> bool {
        if is_heard {
            *self = Self::default();
            return false;
        }
        let since = *self.since.get_or_insert(now);
        let must_retire = is_sought && !self.has_retired && (is_cut_off || now.since(since) >= ISOLATED_AFTER);
        self.has_retired |= must_retire;
        must_retire
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::raft::{PeerProgress, Role};

    fn at(s: u64) -> VoterTime {
        VoterTime::from_millis(100_000 + s * 1000)
    }

    /// The status of a leader whose last entry is 9. Each peer is (ID, matched index, seconds since its last response).
    fn leader(peers: [(u64, u64, u64); 2]) -> RaftStatus {
        let progress = |(_, matched, heard_s): (u64, u64, u64)| PeerProgress {
            matched: Some(LogIndex(matched)),
            heard: Some(Millis::from_secs(heard_s)),
        };
        RaftStatus {
            last_log: Some(LogIndex(9)),
            voters: [1, 2, 3].map(NodeId).into(),
            peers: peers.iter().map(|peer| (NodeId(peer.0), progress(*peer))).collect(),
            ..RaftStatus::empty(NodeId(1), Role::Leader)
        }
    }

    #[test]
    fn follower_without_progress_is_cut_off_after_the_timeout() {
        let mut stalled_followers = StalledFollowers::default();
        assert!(stalled_followers.update(&leader([(2, 9, 0), (3, 7, 0)]), at(0)).is_empty());
        assert!(stalled_followers.update(&leader([(2, 9, 0), (3, 8, 0)]), at(9)).is_empty(), "it moves");
        assert!(stalled_followers.update(&leader([(2, 9, 0), (3, 8, 0)]), at(18)).is_empty());
        assert_eq!(stalled_followers.update(&leader([(2, 9, 0), (3, 8, 0)]), at(19)), [NodeId(3)].into());
        assert!(stalled_followers.update(&leader([(2, 9, 0), (3, 9, 0)]), at(20)).is_empty());
    }

    #[test]
    fn isolated_leader_probes_no_followers() {
        let mut stalled_followers = StalledFollowers::default();
        stalled_followers.update(&leader([(2, 8, 30), (3, 8, 30)]), at(0));
        assert!(stalled_followers.update(&leader([(2, 8, 30), (3, 8, 30)]), at(30)).is_empty());
    }

    #[test]
    fn isolated_node_retires_once_and_only_if_a_leader_exists() {
        let mut isolation = Isolation::default();
        assert!(!isolation.update(false, false, false, at(0)));
        assert!(!isolation.update(false, false, false, at(60)), "nobody could take anything over");
        assert!(isolation.update(false, true, false, at(61)));
        assert!(!isolation.update(false, true, false, at(62)), "it is said once");
        assert!(!isolation.update(true, true, false, at(63)));
        assert!(!isolation.update(false, true, false, at(64)), "it may only be an election");
    }

    #[test]
    fn node_known_to_be_cut_off_retires_at_the_first_probe() {
        let mut isolation = Isolation::default();
        assert!(!isolation.update(true, true, true, at(0)), "its log is heard all the same");
        assert!(!isolation.update(false, false, true, at(1)), "nobody could take anything over");
        assert!(isolation.update(false, true, true, at(1)));
        assert!(!isolation.update(false, true, true, at(2)), "it is said once");
    }

    #[test]
    fn link_only_peers_are_probed_unless_they_are_a_majority() {
        let ttl = Duration::from_millis(1500);
        let apart = |nodes: &[u64]| {
            LinkOnlyPeers::new(
                &nodes.iter().map(|node| (NodeId(*node), Millis(1500))).collect(),
                VoterTime::from_millis(9000),
            )
        };
        assert_eq!(apart(&[3]).unanswered(&leader([(2, 9, 0), (3, 9, 1)]), ttl), [NodeId(3)].into());
        assert!(apart(&[3]).unanswered(&leader([(2, 9, 0), (3, 9, 0)]), ttl).is_empty(), "its agent answers");
        assert!(apart(&[2, 3]).unanswered(&leader([(2, 9, 1), (3, 9, 1)]), ttl).is_empty(), "it is this one");
        let voters = [1, 2, 3].map(NodeId).into();
        assert!(apart(&[2, 3]).is_own(&voters) && !apart(&[3]).is_own(&voters) && !apart(&[]).is_own(&[].into()));
        assert_eq!(apart(&[3]).since(NodeId(3)), Some(VoterTime::from_millis(7500)));
    }
}
