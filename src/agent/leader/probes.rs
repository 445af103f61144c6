//! The leader's probes of other keepers.

use std::collections::BTreeSet;
use std::time::Duration;

use itertools::Itertools;

use super::{Leader, LeaderEvent, Term};
use crate::agent::context::Pass;
use crate::agent::event_loop::Event;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::model::state::Desired;
use crate::engine::{NodeId, SessionId, State};
use crate::keeper_protocol::{Op, OperationOutcome};

/// Interval between probes of members that are cut off from Raft.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

impl<P: Platform> Leader<P> {
    /// Probes each new session's keeper while a package needs an owner, so that the package starts sooner.
    pub(super) fn probe_new_sessions(&self, pass: &Pass, keeper: &KeeperConnection<P>) {
        let sessions = keeper.sessions().to_probe(pass.now);
        if sessions.is_empty() || !self.cx.read(needs_owner) {
            return;
        }
        for session in sessions {
            let Some(node) = self.cx.read(|state| state.sessions.get(&session).map(|live| live.node)) else { continue };
            self.cx.run(Task::Member("probe", node), |cx| async move {
                // Unlike `Op::Reach`, this does not tell the node that the leader considers it isolated.
                let outcome = cx.keeper_host.execute(Op::AskSets { nodes: vec![node] }).await;
                if matches!(outcome, OperationOutcome::Sets(sets) if sets.contains_key(&node)) {
                    cx.send(Event::Leader(LeaderEvent::Responded(session)));
                }
                false
            });
        }
    }

    /// Probes, over UDP, the members that renew their lease but take no part in Raft. The probe shows them that a
    /// leader exists and cannot reach them.
    pub(super) fn probe_isolated_members(&self, term: &mut Term, pass: &Pass, keeper: &KeeperConnection<P>) {
        let link_only = keeper.link_only().unanswered(&pass.raft, self.cx.ttl());
        let renewing_session = |state: &State, node: NodeId| -> Option<SessionId> {
            state.session_of(node).filter(|session| !keeper.unresponsive_sessions().contains_key(session))
        };
        self.cx.read(|state| term.stalled_followers.retain(|node| renewing_session(state, node).is_some()));
        let stalled = term.stalled_followers.update(&pass.raft, pass.now);
        // An isolated leader loses its followers one at a time, so they can briefly look like a cut-off minority.
        if !self.is_followed(&pass.raft) {
            return;
        }
        let nodes: Vec<NodeId> = self.cx.read(|state| {
            let may_give_up = |node: &NodeId| renewing_session(state, *node).is_some_and(|id| !state.keeps_running(id));
            stalled.union(&link_only).copied().filter(may_give_up).collect()
        });
        let previous = term.last_probed.take_if(|(_, at)| nodes.is_empty() || pass.now.since(*at) >= PROBE_INTERVAL);
        if nodes.is_empty() || term.last_probed.is_some() {
            return;
        }
        if previous.is_none_or(|(previous, _)| previous != nodes) {
            self.warn_of_isolation(&nodes, &link_only);
        }
        term.last_probed = Some((nodes.clone(), pass.now));
        self.cx.spawn("member probe", |cx| async move { drop(cx.keeper_host.execute(Op::Reach { nodes }).await) });
    }

    fn warn_of_isolation(&self, nodes: &[NodeId], link_only: &BTreeSet<NodeId>) {
        let names = self.cx.read(|state| nodes.iter().map(|node| state.name_of(*node)).join(", "));
        let remedy = if nodes.iter().all(|node| link_only.contains(node)) {
            "only over `links` and will release all packages: the `listen` network is down"
        } else {
            "only over UDP and will release all packages: check whether a firewall is blocking TCP or the network is \
             dropping full-size packets (MTU)"
        };
        tracing::warn!("{names} can be reached {remedy}");
    }
}

fn needs_owner(state: &State) -> bool {
    state.packages.values().any(|entry| entry.desired == Desired::Running && entry.owner.is_none())
}
