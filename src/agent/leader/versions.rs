//! Tracks the release and level of each member. Agents report them outside the log, because an older member could not
//! decode such an entry. The leader queries all members and shares the results, so that its successor knows the last
//! report of a member that is down.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use super::{Leader, LeaderEvent, Term};
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::event_loop::Event;
use crate::agent::platform::Platform;
use crate::engine::base::codec;
use crate::engine::model::level::ProgramVersion;
use crate::engine::{Level, NodeId, VoterTime};
use crate::raft::peers::{PeerCall, Peers};

/// Polling interval for a member that is up to date. It could still be downgraded.
const POLL_INTERVAL: Duration = Duration::from_secs(15);
/// Polling interval for a member whose version is unknown or older, or that lacks the leader's latest results.
const FAST_POLL_INTERVAL: Duration = Duration::from_secs(1);
/// How long a member may take to answer.
const ANSWER_WITHIN: Duration = Duration::from_secs(3);

/// The members' versions, shared between the event loop and the `Agent` handles.
#[derive(Clone, Default)]
pub(crate) struct MemberVersions(Arc<Mutex<Versions>>);

#[derive(Default)]
struct Versions {
    known: BTreeMap<NodeId, ProgramVersion>,
    /// The cluster's level when they were learned.
    level: Level,
}

impl MemberVersions {
    pub(crate) fn known(&self) -> BTreeMap<NodeId, ProgramVersion> {
        self.0.lock().unwrap_or_else(PoisonError::into_inner).known.clone()
    }

    /// A level rises only once every member supports it, which outdates earlier reports of a lower one. Otherwise this node would
    /// refuse the last upgraded member, and could never learn better if that member leads.
    fn at(&self, level: Level) -> MutexGuard<'_, Versions> {
        let mut versions = self.0.lock().unwrap_or_else(PoisonError::into_inner);
        if level > versions.level {
            versions.known.retain(|_, program| program.level >= level);
            versions.level = level;
        }
        versions
    }

    /// Records the version that a member of a cluster at `level` has reported.
    pub(crate) fn record(&self, node: NodeId, program: ProgramVersion, level: Level) {
        self.at(level).known.insert(node, program);
    }

    /// Replaces all versions with the leader's, which is authoritative because it queries every member.
    pub(crate) fn replace_all(&self, known: BTreeMap<NodeId, ProgramVersion>, level: Level) {
        self.at(level).known = known;
    }

    /// The member's version, if it cannot decode the entries of a cluster at that level.
    pub(crate) fn too_old(&self, node: NodeId, level: Level) -> Option<ProgramVersion> {
        self.at(level).known.get(&node).filter(|program| program.level < level).cloned()
    }
}

impl<P: Platform> Leader<P> {
    /// Queries each member whose version is due for a refresh.
    pub(super) fn query_versions(&self, term: &mut Term, now: VoterTime) {
        let me = self.cx.me;
        self.versions.record(me, ProgramVersion::this(), self.cx.read(|state| state.level));
        let known = self.versions.known();
        let members: Vec<_> = self.cx.read(|state| state.nodes.iter().map(|(id, node)| (*id, node.address)).collect());
        for (node, address) in members.into_iter().filter(|(node, _)| *node != me) {
            let is_current = known.get(&node).is_some_and(|program| program.level >= Level::PROGRAM);
            let is_too_early = |(at, sent): &(VoterTime, BTreeMap<NodeId, ProgramVersion>)| {
                now.since(*at) < if is_current && *sent == known { POLL_INTERVAL } else { FAST_POLL_INTERVAL }
            };
            if term.versions_queried.get(&node).is_some_and(is_too_early) {
                continue;
            }
            term.versions_queried.insert(node, (now, known.clone()));
            let body = codec::encode(&AgentRequest::Program { known: known.clone() });
            self.cx.spawn("version query", |cx| async move {
                let Ok(response) = cx.peers.call(node, address, PeerCall::Ask, body, ANSWER_WITHIN).await else {
                    return;
                };
                let program = match codec::decode(&response) {
                    Ok(AgentResponse::Program(program)) => program,
                    // The member responds, but predates this request.
                    Ok(_) | Err(_) => ProgramVersion::before_levels(),
                };
                cx.send(Event::Leader(LeaderEvent::Version { node, program }));
            });
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn leader_versions_replace_local_ones_and_identify_outdated_members() {
        let programs = MemberVersions::default();
        programs.record(NodeId(2), ProgramVersion::this(), Level::SECOND);
        programs.replace_all([(NodeId(3), ProgramVersion::before_levels())].into(), Level::SECOND);
        assert_eq!(programs.known().len(), 1);
        assert_eq!(programs.too_old(NodeId(3), Level::SECOND), Some(ProgramVersion::before_levels()));
        assert_eq!(programs.too_old(NodeId(3), Level::FIRST), None);
        assert_eq!(programs.too_old(NodeId(2), Level::SECOND), None, "nothing is known of it");
    }

    #[test]
    fn a_report_from_before_the_level_rose_is_outdated() {
        let programs = MemberVersions::default();
        programs.replace_all([(NodeId(3), ProgramVersion::before_levels())].into(), Level::FIRST);
        assert_eq!(programs.too_old(NodeId(3), Level::SECOND), None);
        programs.record(NodeId(3), ProgramVersion::before_levels(), Level::SECOND);
        assert!(programs.too_old(NodeId(3), Level::SECOND).is_some(), "it was downgraded");
    }
}
