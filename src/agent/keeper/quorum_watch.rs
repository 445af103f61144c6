//! Remembers when this node lost its lease for lack of voters. Nothing can be recorded then, so it is reported afterwards. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use crate::engine::event::QuorumLoss;
use crate::engine::tolerance::Tolerance;
use crate::engine::{NodeId, SessionId, State, VoterTime};
use crate::package::NodeName;

/// If the log replaces the session this soon, Raft has quorum, and the events of the failure have the right times.
const REPLACED_WITHIN: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub(super) struct QuorumWatch {
    /// The session that had a lease at the last update.
    leased: Option<SessionId>,
    loss: Option<ObservedLoss>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct ObservedLoss {
    session: SessionId,
    last_heard: VoterTime,
    lease_ended: VoterTime,
    unreachable: Vec<NodeName>,
    /// When the node had a lease again.
    ended: Option<VoterTime>,
}

impl QuorumWatch {
    /// `leased` is this node's session while it has a lease, and `silent` has the last heartbeat of each unresponsive one.
    pub(super) fn update(
        &mut self,
        state: &State,
        (me, leased): (NodeId, Option<SessionId>),
        silent: &BTreeMap<SessionId, VoterTime>,
        now: VoterTime,
    ) {
        let before = std::mem::replace(&mut self.leased, leased);
        if let (Some(session), None) = (before, leased)
            && let Some(loss) = observe(state, me, session, silent, now)
        {
            self.loss = Some(loss);
        }
        let Some(loss) = self.loss.as_mut().filter(|loss| loss.ended.is_none()) else { return };
        if !state.sessions.contains_key(&loss.session) && now.since(loss.lease_ended) < REPLACED_WITHIN {
            self.loss = None;
        } else if leased.is_some() {
            loss.ended = Some(now);
        }
    }

    /// The latest loss, once it is over.
    pub(super) fn past_loss(&self) -> Option<&ObservedLoss> {
        self.loss.as_ref().filter(|loss| loss.ended.is_some())
    }
}

/// `None` if the lease has ended although enough voters respond.
fn observe(
    state: &State,
    me: NodeId,
    session: SessionId,
    silent: &BTreeMap<SessionId, VoterTime>,
    now: VoterTime,
) -> Option<ObservedLoss> {
    let mut up: BTreeSet<NodeId> = state.present(&silent.keys().copied().collect());
    up.insert(me);
    let unreachable = state.raft_voters.difference(&up).filter_map(|node| Some(state.nodes.get(node)?.name.clone()));
    let unreachable = unreachable.collect();
    if Tolerance::of(state, up).has_quorum() {
        return None;
    }
    let last_heard = silent.iter().filter(|(other, _)| **other != session).map(|(_, heard)| *heard).max()?;
    Some(ObservedLoss { session, last_heard, lease_ended: now, unreachable, ended: None })
}

impl ObservedLoss {
    pub(crate) fn report(&self, now: VoterTime) -> QuorumLoss {
        QuorumLoss {
            unheard_for: now.since(self.last_heard).into(),
            unleased_for: now.since(self.lease_ended).into(),
            unreachable: self.unreachable.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::apply::tests::Log;
    use crate::package::Millis;

    /// n1 loses its lease at 2 s, while the other nodes are silent since 1 s, and has one again at 40 s.
    fn report(silent: &[usize], is_replaced_at_once: bool) -> Option<QuorumLoss> {
        let mut log = Log::three();
        let at = VoterTime::from_millis;
        let silent = silent.iter().map(|node| (log.sessions[*node], at(1000))).collect();
        let (me, session) = (log.nodes[0], log.sessions[0]);
        let mut watch = QuorumWatch::default();
        watch.update(&log.state, (me, Some(session)), &silent, at(1500));
        watch.update(&log.state, (me, None), &silent, at(2000));
        if is_replaced_at_once {
            log.state.sessions.remove(&session);
        }
        watch.update(&log.state, (me, None), &silent, at(2500));
        assert_eq!(watch.past_loss(), None);
        watch.update(&log.state, (me, Some(SessionId(99))), &BTreeMap::new(), at(40_000));
        Some(watch.past_loss()?.report(at(41_000)))
    }

    #[test]
    fn only_a_lease_that_ends_for_lack_of_voters_is_a_loss_of_quorum() {
        let unreachable = ["n2", "n3"].map(|name| name.parse().unwrap()).to_vec();
        let loss = QuorumLoss { unheard_for: Millis(40_000), unleased_for: Millis(39_000), unreachable };
        assert_eq!(report(&[1, 2], false), Some(loss));
        assert_eq!(report(&[1], false), None);
        assert_eq!(report(&[1, 2], true), None);
    }
}
