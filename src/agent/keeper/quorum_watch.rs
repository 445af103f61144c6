//! Remembers when this node had no quorum. Nothing can be recorded then, so it is reported afterwards. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::engine::membership::tolerance::Tolerance;
use crate::engine::reporting::event::QuorumLoss;
use crate::engine::{NodeId, SessionId, State, VoterTime};
use crate::keeper_protocol::LeaseView;
use crate::package::NodeName;

/// If the log replaces the session this soon, Raft has quorum, and the events of the failure have the right times.
const REPLACED_WITHIN: Duration = Duration::from_secs(2);

/// What this node's keeper knows.
#[derive(Clone, Copy)]
pub(super) struct KeeperView<'a> {
    pub me: NodeId,
    pub lease: &'a LeaseView,
    /// The last heartbeat of each unresponsive session.
    pub silent: &'a BTreeMap<SessionId, VoterTime>,
}

#[derive(Debug, Default)]
pub(super) struct QuorumWatch {
    /// Whether the node had a lease at the last update; `None` until this agent has seen one.
    was_leased: Option<bool>,
    loss: Option<ObservedLoss>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObservedLoss {
    session: SessionId,
    last_heard: VoterTime,
    lease_ended: Option<VoterTime>,
    unreachable: Vec<NodeName>,
    pub(crate) is_over: bool,
}

impl QuorumWatch {
    pub(super) fn update(&mut self, state: &State, keeper: KeeperView<'_>, now: VoterTime) {
        let is_leased = keeper.lease.is_live() && keeper.lease.left.0 > 0;
        let was_leased = self.was_leased;
        if is_leased || was_leased.is_some() {
            self.was_leased = Some(is_leased);
        }
        let Some(loss) = self.loss.as_mut().filter(|loss| !loss.is_over) else {
            // A restarted agent learns of a loss from its keeper.
            let has_lapsed = !is_leased && was_leased.unwrap_or(keeper.lease.over);
            if (has_lapsed || (is_leased && state.two_node.on))
                && let Some(loss) = observe(state, keeper, has_lapsed, now)
            {
                self.loss = Some(loss);
            }
            return;
        };
        let is_replaced = !state.sessions.contains_key(&loss.session);
        if is_replaced && loss.lease_ended.is_some_and(|at| now.since(at) < REPLACED_WITHIN) {
            self.loss = None;
        } else {
            loss.is_over =
                is_leased && (loss.lease_ended.is_some() || Tolerance::of(state, up(state, keeper)).has_quorum());
        }
    }

    pub(super) fn latest(&self) -> Option<&ObservedLoss> {
        self.loss.as_ref()
    }
}

fn up(state: &State, keeper: KeeperView<'_>) -> BTreeSet<NodeId> {
    let mut up = state.present(&keeper.silent.keys().copied().collect());
    up.insert(keeper.me);
    up
}

/// `None` if enough voters respond, or have been silent only briefly.
fn observe(state: &State, keeper: KeeperView<'_>, has_lapsed: bool, now: VoterTime) -> Option<ObservedLoss> {
    let session = keeper.lease.session?;
    let last_heard = keeper.silent.iter().filter(|(other, _)| **other != session).map(|(_, heard)| *heard).max()?;
    let lease_ends = last_heard + state.sessions.get(&session)?.ttl.duration();
    // A node without a vote receives no heartbeats.
    if !has_lapsed && (now < lease_ends || !state.grants_leases(keeper.me)) {
        return None;
    }
    let up = up(state, keeper);
    let unreachable = state.raft_voters.difference(&up).filter_map(|node| Some(state.nodes.get(node)?.name.clone()));
    let unreachable = unreachable.collect();
    if Tolerance::of(state, up).has_quorum() {
        return None;
    }
    let lease_ended = has_lapsed.then_some(lease_ends.min(now));
    Some(ObservedLoss { session, last_heard, lease_ended, unreachable, is_over: false })
}

impl ObservedLoss {
    pub(crate) fn report(&self, now: VoterTime) -> QuorumLoss {
        QuorumLoss {
            unheard_for: now.since(self.last_heard).into(),
            unleased_for: self.lease_ended.map(|at| now.since(at).into()),
            unreachable: self.unreachable.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::apply::tests::Log;
    use crate::package::Millis;

    /// n1 sees these nodes silent since 1 s, and at these times has a lease or not. At 40 s, all is well again.
    fn report(log: &Log, silent: &[usize], leases: &[(u64, bool)]) -> Option<QuorumLoss> {
        let at = VoterTime::from_millis;
        let silent = silent.iter().map(|node| (log.sessions[*node], at(1000))).collect();
        let mut watch = QuorumWatch::default();
        let mut update = |silent: &BTreeMap<SessionId, VoterTime>, (now, is_leased): (u64, bool)| {
            let left = Millis(is_leased.into());
            let lease = LeaseView { session: Some(log.sessions[0]), left, over: !is_leased, ..LeaseView::default() };
            watch.update(&log.state, KeeperView { me: log.nodes[0], lease: &lease, silent }, at(now));
        };
        for lease in leases {
            update(&silent, *lease);
        }
        update(&BTreeMap::new(), (40_000, true));
        watch.latest().filter(|loss| loss.is_over).map(|loss| loss.report(at(41_000)))
    }

    #[test]
    fn a_lease_that_ends_for_lack_of_voters_is_a_loss_of_quorum_also_for_a_restarted_agent() {
        let log = Log::three();
        let lapses = [(1050, true), (1100, false), (9000, false)];
        let unreachable = ["n2", "n3"].map(|name| name.parse().unwrap()).to_vec();
        let loss = QuorumLoss { unheard_for: Millis(40_000), unleased_for: Some(Millis(39_900)), unreachable };
        assert_eq!(report(&log, &[1, 2], &lapses), Some(loss));
        assert_eq!(report(&log, &[1], &lapses), None);
        assert_eq!(report(&log, &[1, 2], &[(20_000, false)]).map(|loss| loss.unheard_for), Some(Millis(40_000)));
    }

    #[test]
    fn a_node_of_a_pair_has_no_quorum_although_it_keeps_its_lease() {
        let mut log = Log::three();
        let keeps_lease = [(1050, true), (20_000, true)];
        assert_eq!(report(&log, &[1, 2], &keeps_lease), None);
        log.state.two_node.on = true;
        assert_eq!(report(&log, &[1, 2], &keeps_lease[..1]), None);
        assert_eq!(report(&log, &[1, 2], &keeps_lease).map(|loss| loss.unleased_for), Some(None));
    }
}
