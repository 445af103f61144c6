//! How many node failures the cluster tolerates, and which nodes it cannot do without.
//!
//! A failover needs a majority of the Raft voters and of every unretired lease set (rule 12). These differ during a membership
//! change. Raft's joint configuration needs no quorum of its own here: `raft_voters` is its larger half, and the lease set stands
//! for the smaller one, because a node enters the lease set last and leaves it first (rule 14).

use std::collections::BTreeSet;

use crate::engine::lease::majority;
use crate::engine::{NodeId, State};

/// The quorums of a cluster, evaluated against the nodes that are up.
pub(crate) struct Tolerance<'a> {
    state: &'a State,
    up: BTreeSet<NodeId>,
}

impl<'a> Tolerance<'a> {
    /// `up` holds the nodes that can vote at present.
    pub(crate) fn of(state: &'a State, up: BTreeSet<NodeId>) -> Self {
        Self { state, up }
    }

    /// Whether every quorum in force has a majority.
    pub(crate) fn has_quorum(&self) -> bool {
        self.in_force().all(|voters| self.spare_in(voters).is_some())
    }

    /// Whether Raft has a majority but a lease set has none. The cluster then accepts commands but cannot fail over.
    pub(crate) fn lacks_only_lease_quorum(&self) -> bool {
        self.spare_in(&self.state.raft_voters).is_some() && !self.has_quorum()
    }

    /// How many nodes can fail at once, whichever they are.
    pub(crate) fn failures(&self) -> usize {
        self.spare().unwrap_or(0)
    }

    /// The voters that must not be shut down. Nodes that have announced a shutdown count as down, so that two nodes are
    /// never both told to rely on the other.
    pub(crate) fn needed_voters(&self) -> BTreeSet<NodeId> {
        let ending = self.state.ending.keys().filter_map(|session| self.state.sessions.get(session));
        let ending: BTreeSet<NodeId> = ending.map(|session| session.node).collect();
        let is_needed = |node: &NodeId| {
            let mut others = &self.up - &ending;
            others.remove(node);
            // In two-node mode, a node gives up its vote when it shuts down.
            let can_hand_over = self.state.peer_of(*node).is_some_and(|peer| others.contains(&peer));
            (!can_hand_over || ending.contains(node)) && Self::of(self.state, others).spare().is_none()
        };
        self.up.intersection(&self.state.raft_voters).copied().filter(is_needed).collect()
    }

    /// Like [`Self::needed_voters`], but the other drained nodes also count as down, because they may be about to reboot.
    pub(crate) fn is_needed_despite_drains(&self, node: NodeId) -> bool {
        let up = self.up.iter().copied().filter(|other| *other == node || !self.state.drained.contains_key(other));
        Self::of(self.state, up.collect()).needed_voters().contains(&node)
    }

    fn in_force(&self) -> impl Iterator<Item = &BTreeSet<NodeId>> {
        self.state.lease_sets.values().chain([&self.state.raft_voters])
    }

    /// The smallest margin of any quorum. A requested removal counts, because it can proceed before a failure is detected.
    fn spare(&self) -> Option<usize> {
        let remaining = &self.state.raft_voters - &self.state.leaving;
        self.in_force().map(|voters| self.spare_in(voters)).fold(self.spare_in(&remaining), Ord::min)
    }

    /// The votes beyond a majority; `None` without a majority.
    fn spare_in(&self, voters: &BTreeSet<NodeId>) -> Option<usize> {
        voters.intersection(&self.up).count().checked_sub(majority(voters.len()))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::model::state::{Ending, Session};
    use crate::engine::{Nonce, SessionId, SetId, WallMillis};
    use crate::package::Millis;

    /// One node per digit.
    fn nodes(digits: &str) -> BTreeSet<NodeId> {
        digits.bytes().map(|digit| NodeId(u64::from(digit - b'0'))).collect()
    }

    fn cluster(voters: &str, sets: &str, leaving: &str) -> State {
        let lease_sets = (1..).map(SetId).zip(sets.split(' ').map(nodes)).collect();
        State { raft_voters: nodes(voters), lease_sets, leaving: nodes(leaving), ..State::default() }
    }

    #[test]
    fn the_weakest_quorum_decides() {
        for (voters, sets, leaving, up, failures, needed) in [
            ("1", "1", "", "1", 0, "1"),
            ("123", "123", "", "123", 1, ""),
            ("123", "123", "", "124", 0, "12"),
            ("123", "12", "", "123", 0, "12"),
            ("123", "12 123", "", "123", 0, "12"),
            ("123", "123", "3", "123", 0, "12"),
            ("1234", "123 1234", "", "1234", 1, ""),
            ("12345", "1234 12345", "", "12345", 1, ""),
            ("12345", "12345", "", "12345", 2, ""),
        ] {
            let state = cluster(voters, sets, leaving);
            let tolerance = Tolerance::of(&state, nodes(up));
            assert!(tolerance.has_quorum());
            assert_eq!(tolerance.failures(), failures, "{voters}, {sets}, {leaving}, {up}");
            assert_eq!(tolerance.needed_voters(), nodes(needed), "{voters}, {sets}, {leaving}, {up}");
        }
    }

    #[test]
    fn an_old_lease_set_can_lose_its_majority_while_raft_has_one() {
        let state = cluster("123", "12 123", "");
        for (up, expected) in [("23", true), ("12", false), ("3", false)] {
            assert_eq!(Tolerance::of(&state, nodes(up)).lacks_only_lease_quorum(), expected, "{up}");
        }
    }

    #[test]
    fn an_announced_shutdown_uses_up_the_spare_vote() {
        let mut state = cluster("123", "123", "");
        state.sessions.insert(SessionId(9), Session { node: NodeId(3), nonce: Nonce(0), ttl: Millis(1500) });
        state.ending.insert(SessionId(9), Ending { since: WallMillis(0), stops: false });
        assert_eq!(Tolerance::of(&state, nodes("123")).needed_voters(), nodes("12"));
    }
}
