//! The availability checks before a lease set is added (rule 14), based on the hosts' reports of which keepers they
//! reach. `apply` cannot repeat these checks, and safety does not depend on them.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::time::Duration;

use super::majority;
use crate::engine::{NodeId, State, VoterTime};

/// How long a host's report is valid, measured from the request. It exceeds the slowest reply, so that all hosts'
/// reports overlap, yet is short enough that a dead keeper soon stops counting as ready.
pub(crate) const WORD_LASTS: Duration = Duration::from_secs(3);

/// Which keepers each host reached, and which of those reported that they are ready.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Reach {
    reports: BTreeMap<NodeId, HostReport>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
struct HostReport {
    queried_at: VoterTime,
    keepers: BTreeMap<NodeId, bool>,
}

impl Reach {
    /// Stores a host's reply to the request sent at `queried_at`. `keepers` maps each reached keeper to its readiness.
    pub fn heard(&mut self, host: NodeId, keepers: BTreeMap<NodeId, bool>, queried_at: VoterTime) {
        let newer = self.reports.get(&host).is_none_or(|report| report.queried_at <= queried_at);
        if newer {
            self.reports.insert(host, HostReport { queried_at, keepers });
        }
    }

    /// Drops reports older than [`WORD_LASTS`].
    pub(crate) fn forget_old(&mut self, now: VoterTime) {
        self.reports.retain(|_, report| now.since(report.queried_at) < WORD_LASTS);
    }

    /// Keepers that some host found ready.
    pub fn ready(&self) -> BTreeSet<NodeId> {
        let each = self.reports.values().flat_map(|report| &report.keepers);
        each.filter(|(_, ready)| **ready).map(|(id, _)| *id).collect()
    }

    /// The keepers that each host reached.
    pub fn reached(&self) -> BTreeMap<NodeId, BTreeSet<NodeId>> {
        self.reports.iter().map(|(host, report)| (*host, report.keepers.keys().copied().collect())).collect()
    }
}

/// Why a lease set cannot be added yet. The message includes the remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Missing {
    /// A member that is not in the current lease set is not ready.
    Newcomer { name: String },
    /// Too few members are ready.
    Majority {
        ready: usize,
        needed: usize,
        /// The members that are not ready.
        others: Vec<String>,
    },
    /// A host with a live session reaches too few ready members.
    Host {
        name: String,
        reached: usize,
        needed: usize,
        /// Ready members that it does not reach.
        others: Vec<String>,
    },
    /// A host with a live session has not reported which keepers it reaches.
    Word { name: String },
}

impl fmt::Display for Missing {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Missing::Newcomer { name } => write!(
                f,
                "the keeper of the new voter {name} is not ready to grant leases; check that pkgctl is running on \
                 {name}, or remove the node with `pkgctl cluster remove {name}`"
            ),
            Missing::Majority { ready, needed, others } => {
                let (short, others) = (needed - ready, others.join(", "));
                write!(
                    f,
                    "only {ready} of the required {needed} voters can grant leases; bring at least {short} of \
                     {others} back"
                )
            }
            Missing::Host { name, reached, needed, others } => write!(
                f,
                "{name} reaches only {reached} of the required {needed} ready voters; check that UDP is open between \
                 {name} and {}",
                others.join(", ")
            ),
            Missing::Word { name } => {
                write!(
                    f,
                    "{name} has not reported which keepers it can reach; check that pkgctl-agent is running on {name}"
                )
            }
        }
    }
}

/// Rule 14: checks that a new lease set could grant leases.
///
/// - Every new member is ready, because a dead one would only raise the required majority.
/// - A majority of the members is ready.
/// - Every host with a live session reaches a majority that is ready.
///
/// A dead member of the previous set is tolerated: it already counted there, and waiting for it would prevent the
/// removal of another dead node.
///
/// # Errors
/// The first condition that fails.
pub(crate) fn may_add(
    state: &State,
    members: &BTreeSet<NodeId>,
    ready: &BTreeSet<NodeId>,
    reach: &BTreeMap<NodeId, BTreeSet<NodeId>>,
) -> Result<(), Missing> {
    let name = |id: &NodeId| state.name_of(*id);
    let is_ready = |id: &&NodeId| state.voter_lives.contains_key(id) && ready.contains(id);
    let old = |id: &&NodeId| state.lease_sets.values().next_back().is_some_and(|set| set.contains(id));
    if let Some(newcomer) = members.iter().find(|id| !old(id) && !is_ready(id)) {
        return Err(Missing::Newcomer { name: name(newcomer) });
    }
    let needed = majority(members.len());
    let ready_members: BTreeSet<NodeId> = members.iter().filter(is_ready).copied().collect();
    if ready_members.len() < needed {
        let others = members.difference(&ready_members).map(name).collect();
        return Err(Missing::Majority { ready: ready_members.len(), needed, others });
    }
    for host in state.sessions.values().map(|session| session.node).collect::<BTreeSet<_>>() {
        let Some(of) = reach.get(&host) else { return Err(Missing::Word { name: name(&host) }) };
        let reached = of.intersection(&ready_members).count();
        if reached < needed {
            let others = ready_members.difference(of).map(name).collect();
            return Err(Missing::Host { name: name(&host), reached, needed, others });
        }
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::engine::model::state::{Session, VoterLife};
    use crate::engine::{Incarnation, Nonce, SessionId, SetId};
    use crate::package::Millis;

    fn nodes(of: &[u64]) -> BTreeSet<NodeId> {
        of.iter().map(|id| NodeId(*id)).collect()
    }

    /// A cluster whose newest lease set has these members, with a live session on each of these hosts.
    fn state(set: &[u64], hosts: &[u64]) -> State {
        let session = |id: &u64| {
            let session = Session { node: NodeId(*id), nonce: Nonce(0), ttl: Millis(1500) };
            (SessionId(10 + id), session)
        };
        let life = VoterLife { nonce: Nonce(0), incarnation: Incarnation(1) };
        State {
            sessions: hosts.iter().map(session).collect(),
            lease_sets: BTreeMap::from([(SetId(5), nodes(set))]),
            voter_lives: (1..9).map(|id| (NodeId(id), life)).collect(),
            ..State::default()
        }
    }

    /// Calls `may_add` with every host reaching exactly the ready keepers.
    fn ask(state: &State, members: &[u64], ready: &[u64]) -> Result<(), Missing> {
        let ready = nodes(ready);
        let reach = state.sessions.values().map(|session| (session.node, ready.clone())).collect();
        may_add(state, &nodes(members), &ready, &reach)
    }

    #[test]
    fn one_of_two_dead_nodes_can_be_removed() {
        let state = state(&[1, 2, 3, 4, 5], &[1, 2, 3]);
        assert_eq!(ask(&state, &[1, 2, 3, 4], &[1, 2, 3]), Ok(()));
        let missing = ask(&state, &[1, 2, 3, 4], &[1, 2]).unwrap_err();
        assert_eq!(
            missing.to_string(),
            "only 2 of the required 3 voters can grant leases; bring at least 1 of node 3, node 4 back"
        );
    }

    #[test]
    fn a_newcomer_must_be_ready_however_many_others_are() {
        let state = state(&[1, 2, 3], &[1, 2, 3]);
        assert_eq!(ask(&state, &[1, 2, 3, 4], &[1, 2, 3, 4]), Ok(()));
        assert_eq!(ask(&state, &[1, 2, 3, 4], &[1, 2, 4]), Ok(()), "3 was a member before");
        let missing = ask(&state, &[1, 2, 3, 4], &[1, 2, 3]);
        assert_eq!(missing, Err(Missing::Newcomer { name: "node 4".to_owned() }));
        let mut unborn = state.clone();
        unborn.voter_lives.remove(&NodeId(4));
        assert_eq!(ask(&unborn, &[1, 2, 3, 4], &[1, 2, 3, 4]), Err(Missing::Newcomer { name: "node 4".to_owned() }));
    }

    #[test]
    fn the_first_lease_set_has_newcomers_only() {
        let first = State { lease_sets: BTreeMap::new(), ..state(&[], &[]) };
        assert_eq!(ask(&first, &[1], &[1]), Ok(()));
        assert!(ask(&first, &[1], &[]).is_err());
    }

    #[test]
    fn every_host_with_a_session_must_reach_a_majority_that_is_ready() {
        let state = state(&[1, 2, 3, 4, 5], &[1, 2]);
        let (members, ready) = (nodes(&[1, 2, 3, 4]), nodes(&[1, 2, 3]));
        let reach = |second: &[u64]| BTreeMap::from([(NodeId(1), nodes(&[1, 2, 3])), (NodeId(2), nodes(second))]);
        assert_eq!(may_add(&state, &members, &ready, &reach(&[1, 2, 3])), Ok(()));
        let missing = may_add(&state, &members, &ready, &reach(&[1, 2, 4])).unwrap_err();
        assert_eq!(
            missing.to_string(),
            "node 2 reaches only 2 of the required 3 ready voters; check that UDP is open between node 2 and node 3"
        );
        let one = BTreeMap::from([(NodeId(1), nodes(&[1, 2, 3]))]);
        assert_eq!(may_add(&state, &members, &ready, &one), Err(Missing::Word { name: "node 2".to_owned() }));
    }

    #[test]
    fn reports_expire_and_an_older_one_does_not_replace_a_newer_one() {
        let at = VoterTime::from_millis;
        let mut reach = Reach::default();
        let says = |keepers: &[(u64, bool)]| keepers.iter().map(|(id, ready)| (NodeId(*id), *ready)).collect();
        reach.heard(NodeId(1), says(&[(1, true), (2, false), (3, true)]), at(1000));
        reach.heard(NodeId(2), says(&[(2, true)]), at(2000));
        reach.heard(NodeId(1), says(&[]), at(900));
        assert_eq!((reach.ready(), reach.reached()[&NodeId(1)].len()), (nodes(&[1, 2, 3]), 3));
        let last = at(1000) + WORD_LASTS;
        reach.forget_old(at(3999));
        assert_eq!(reach.ready(), nodes(&[1, 2, 3]));
        reach.forget_old(last);
        assert_eq!(reach.ready(), nodes(&[2]), "1 has not said again that 3 is ready: it may have died since");
        reach.heard(NodeId(1), says(&[(1, true)]), last);
        assert_eq!((reach.ready(), reach.reached()[&NodeId(1)].clone()), (nodes(&[1, 2]), nodes(&[1])));
    }
}
