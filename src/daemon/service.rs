//! Records flapping packages and unresponsive owners while this node leads.

use std::collections::BTreeSet;
use std::time::Duration;

use tokio::time::sleep;

use super::platform::HostPlatform;
use crate::agent::Agent;
use crate::api::backend::Backend;
use crate::engine::reporting::marker::Author;
use crate::engine::reporting::outage::ServiceDetector;
use crate::engine::{Command, SessionId};

const DETECT_EVERY: Duration = Duration::from_secs(1);

pub(super) async fn watch(agent: Agent<HostPlatform>) {
    let mut detector = ServiceDetector::default();
    loop {
        sleep(DETECT_EVERY).await;
        let mut silent: BTreeSet<SessionId> = agent.local().silent.into_iter().collect();
        if !silent.is_empty() {
            // If the owner's agent responds, the fault may be that of this node's keeper.
            let raft = agent.raft();
            let is_unheard = |node| {
                raft.peers.get(&node).is_some_and(|peer| peer.heard.is_none_or(|ago| ago.duration() > DETECT_EVERY))
            };
            agent.read(|state| {
                silent.retain(|id| state.sessions.get(id).is_some_and(|session| is_unheard(session.node)))
            });
        }
        let news = agent.consensus.with_events(|state, recent| {
            let problems = detector.advance(state, recent, &silent, DETECT_EVERY);
            (problems != state.service_problems).then_some(problems)
        });
        let Some(problems) = news else { continue };
        if !agent.raft().is_leader() {
            continue;
        }
        // A leader without quorum would commit outdated findings when it returns.
        if agent.linearize().await.is_ok() {
            // After a failure, the next round finds the same problems.
            let _ = agent.submit(Command::ReportService { problems }, Author::Agent.on(agent.node_name())).await;
        }
    }
}
