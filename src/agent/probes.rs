//! The leader probes the keepers of new sessions, so that packages without an owner start sooner.

use super::event_loop::{AgentEvent, EventLoop};
use super::platform::Platform;
use super::spawn;
use crate::engine::state::Desired;
use crate::engine::{State, VoterTime};
use crate::keeper_protocol::{Op, OperationOutcome};

impl<P: Platform> EventLoop<P> {
    /// Probes each new session's keeper while a package needs an owner.
    pub(super) fn probe_new_sessions(&mut self, now: VoterTime) {
        let sessions = self.session_tracker.to_probe(now);
        if sessions.is_empty() || !self.consensus.read(needs_owner) {
            return;
        }
        for session in sessions {
            let Some(node) = self.consensus.read(|state| state.sessions.get(&session).map(|live| live.node)) else {
                continue;
            };
            let key = format!("probe {node}");
            if !self.in_flight.begin(&key, now) {
                continue;
            }
            let (keeper_host, back) = (self.keeper_host.clone(), self.to_self.clone());
            spawn::<P>(async move {
                // Unlike `Op::Reach`, this does not tell the node that the leader considers it isolated.
                let outcome = keeper_host.execute(Op::AskSets { nodes: vec![node] }).await;
                if matches!(outcome, OperationOutcome::Sets(sets) if sets.contains_key(&node)) {
                    let _ = back.send(AgentEvent::Responded(session)).await;
                }
                let _ = back.send(AgentEvent::Finished { key, succeeded: false }).await;
            });
        }
    }
}

fn needs_owner(state: &State) -> bool {
    state.packages.values().any(|entry| entry.desired == Desired::Running && entry.owner.is_none())
}
