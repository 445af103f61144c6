//! Executes the planner's steps.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::{Collection, Leader, LeaderEvent, RAFT_CHANGE, Term};
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::context::{Context, Pass};
use crate::agent::event_loop::Event;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::lease::{Collector, Retirement};
use crate::engine::membership::fence::FenceAction;
use crate::engine::scheduling::planner::{Decision, Step};
use crate::engine::{Command, LogIndex, NodeId, SessionId, SetId};
use crate::keeper_protocol::{Op, OperationOutcome, ToKeeper};

/// Timeout for a request to another agent.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(3);

enum RaftChange {
    Learner(NodeId, SocketAddr),
    Voter(NodeId),
    Demote(NodeId),
    Remove(NodeId),
    Finish,
}

impl<P: Platform> Leader<P> {
    pub(super) fn take_step(&mut self, term: &mut Term, decision: Decision, pass: &Pass, keeper: &KeeperConnection<P>) {
        let Decision { step, why } = decision;
        let name = step.to_string();
        match step {
            Step::Propose(command) => {
                tracing::debug!(why, "{name}");
                self.cx.propose(Task::Step(name), command);
            }
            Step::Collect(session) => self.collect(term, session, pass, keeper),
            Step::AddLearner { node, address } => self.change_raft(name, &why, RaftChange::Learner(node, address)),
            Step::Promote(node) => self.change_raft(name, &why, RaftChange::Voter(node)),
            Step::Demote(node) => self.change_raft(name, &why, RaftChange::Demote(node)),
            Step::Remove(node) => self.change_raft(name, &why, RaftChange::Remove(node)),
            Step::FinishChange => self.change_raft(name, &why, RaftChange::Finish),
            Step::AddKey { id } => {
                self.cx.propose(Task::Step(name), Command::AddKey { id, key: self.cx.platform.datagram_key() });
            }
            Step::StepDown => self.step_down(&why),
            Step::AskReach { members, hosts } => self.query_reachability(&members, hosts, pass),
            Step::Fence { node, action, after, executors } => self.fence(node, action, after, executors, &why),
            Step::Confirm { old, newer, keepers } => self.confirm(term, old, newer, keepers),
        }
    }

    fn collect(&self, term: &mut Term, session: SessionId, pass: &Pass, keeper: &KeeperConnection<P>) {
        let Some(known) = self.cx.read(|state| state.sessions.get(&session).copied()) else { return };
        let voters: BTreeSet<NodeId> = self.cx.read(|state| state.lease_sets.values().flatten().copied().collect());
        // A voter that has joined during the collection may be needed for a majority.
        if term.collectors.get(&session).is_some_and(|collection| collection.voters == voters) {
            return;
        }
        let last_heard = keeper.unresponsive_sessions().get(&session).copied().unwrap_or(pass.now);
        // The outage began when `listen` failed, even if the lease was still renewed over `links`.
        let last_heard = keeper.link_only().since(known.node).map_or(last_heard, |cut| cut.min(last_heard));
        let collector = match term.collectors.remove(&session) {
            Some(collection) => collection.collector,
            None => Collector::new(session, last_heard, pass.now).under(self.rules),
        };
        term.collectors.insert(session, Collection { collector, voters: voters.clone() });
        self.cx.send_to_keeper(ToKeeper::Collect { session, ttl: known.ttl, voters: voters.into_iter().collect() });
    }

    fn change_raft(&self, what: String, why: &str, change: RaftChange) {
        self.cx.run(RAFT_CHANGE, |cx| {
            tracing::info!(why, "{what}");
            async move {
                let result = match change {
                    RaftChange::Learner(node, address) => cx.consensus.add_learner(node, address).await,
                    RaftChange::Voter(node) => cx.consensus.promote(node).await,
                    RaftChange::Demote(node) => cx.consensus.demote(node).await,
                    RaftChange::Remove(node) => cx.consensus.remove(node).await,
                    RaftChange::Finish => cx.consensus.finish_change().await,
                };
                if let Err(error) = &result {
                    tracing::warn!(what, %error, "membership change did not complete; retrying");
                }
                result.is_ok()
            }
        });
    }

    fn query_reachability(&self, members: &BTreeSet<NodeId>, hosts: BTreeSet<NodeId>, pass: &Pass) {
        if !self.is_followed(&pass.raft) {
            return;
        }
        let queried_at = pass.now;
        for host in hosts {
            let members = members.clone();
            self.cx.run(Task::Member("reach", host), |cx| async move {
                if let Some(keepers) = reached_from(&cx, host, members).await {
                    cx.send(Event::Leader(LeaderEvent::Reached { host, keepers, queried_at }));
                }
                // The retry delay lets the planner act on the response before the next request.
                false
            });
        }
    }

    fn fence(&mut self, node: NodeId, action: FenceAction, after: LogIndex, executors: Vec<NodeId>, why: &str) {
        // A leader that is restarting leaves the attempt to its successor.
        let Some(hold) = self.cx.fencer.interlock.hold() else { return };
        let begin = self.cx.entry(Command::BeginFence { node, after, why: why.to_owned() });
        let has_begun = self.cx.run(Task::Fence(node), |cx| async move {
            cx.fencer.fence(begin, node, action, executors).await;
            drop(hold);
            false
        });
        if has_begun {
            tracing::warn!(why, "fencing node {}", self.cx.read(|state| state.name_of(node)));
            self.fencing.insert(node);
        }
    }

    fn confirm(&self, term: &mut Term, old: SetId, newer: SetId, keepers: BTreeSet<NodeId>) {
        if term.retirement.as_ref().is_none_or(|known| known.old() != old || known.newer() != newer) {
            term.retirement = Some(Retirement::new(old, newer).under(self.rules));
        }
        self.cx.run(Task::Step(format!("confirm {newer}")), |cx| async move {
            let request = Op::AskSets { nodes: keepers.into_iter().collect() };
            if let OperationOutcome::Sets(sets) = cx.keeper_host.execute(request).await {
                cx.send(Event::Leader(LeaderEvent::Sets(sets)));
            }
            false
        });
    }
}

/// The keepers that a host's keeper reaches, and whether each is ready to vote.
async fn reached_from<P: Platform>(
    cx: &Context<P>,
    host: NodeId,
    keepers: BTreeSet<NodeId>,
) -> Option<BTreeMap<NodeId, bool>> {
    if host == cx.me {
        let outcome = cx.keeper_host.execute(Op::Reach { nodes: keepers.into_iter().collect() }).await;
        let OperationOutcome::Reached(reached) = outcome else { return None };
        return Some(reached);
    }
    let response = cx.fencer.call_agent(host, &AgentRequest::Reach { keepers }, REQUEST_TIMEOUT).await;
    let Ok(AgentResponse::Reached(reached)) = response else {
        tracing::debug!(%host, ?response, "node did not report which peers it can reach");
        return None;
    };
    Some(reached)
}
