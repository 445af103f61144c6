//! The leader's work: tracks unresponsive sessions, runs the planner and executes its steps.
//!
//! No decision here is final: each is a command that `apply` checks, or a step that Raft checks. A new leader starts
//! over from its own observations (rule 17).
//!
//! A leader whose keeper is partitioned cannot expire leases, so it steps down, at most every 30 s. A leader that is
//! not a lease voter receives no renewals, so it treats a node as down only once the voters agree to its expiry.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::ask::{AgentRequest, AgentResponse};
use super::event_loop::{AgentEvent, EventLoop};
use super::isolation::StalledFollowers;
use super::link_debounce::LinkDebounce;
use super::platform::Platform;
use super::spawn;
use super::stalled_change::StalledChange;
use crate::engine::codec;
use crate::engine::lease::{Collector, Reach, Retirement, majority};
use crate::engine::level::ProgramVersion;
use crate::engine::planner::{self, Agreement, Observations, Step};
use crate::engine::{Command, Incarnation, NodeId, SessionId, SetId, State, VoterTime};
use crate::keeper_protocol::{Op, OperationOutcome, ToKeeper};
use crate::package::Millis;
use crate::raft::peers::{PeerCall, Peers};
use crate::raft::{PROMOTE_LAG, RaftStatus, Role};

/// Timeout for a request to another agent.
const ASK_WITHIN: std::time::Duration = std::time::Duration::from_secs(3);

/// The in-flight key of all Raft membership changes, so that only one runs at a time.
const RAFT_CHANGE: &str = "change Raft's members";

/// A keeper reports its lease about once a second. After this long without a message, it is dead or frozen.
pub(super) const KEEPER_SILENCE_MAX: std::time::Duration = std::time::Duration::from_millis(2500);

/// A keeper without a lease for this long is not reaching a majority. Longer than a keeper restart takes.
const LEASELESS_MAX: std::time::Duration = std::time::Duration::from_secs(5);

/// Minimum interval between step-downs, so that leadership does not keep rotating if every keeper is partitioned.
const STEP_DOWN_INTERVAL: std::time::Duration = std::time::Duration::from_secs(30);

/// Interval between probes of members that are cut off from Raft.
const PROBE_INTERVAL: Duration = Duration::from_secs(2);

/// State that exists only for one term of leadership.
#[derive(Default)]
pub(super) struct Leading {
    term: u64,
    /// Since when a majority has followed without interruption.
    followed_since: Option<VoterTime>,
    collectors: BTreeMap<SessionId, Collector>,
    retirement: Option<Retirement>,
    reach: Reach,
    pub(super) links: LinkDebounce,
    stalled_followers: StalledFollowers,
    /// The cut-off members that were last probed, and when.
    last_probed: Option<(Vec<NodeId>, VoterTime)>,
    /// When each member was last asked for its version, and the versions sent with that request.
    pub(super) versions_queried: BTreeMap<NodeId, (VoterTime, BTreeMap<NodeId, ProgramVersion>)>,
}

impl<P: Platform> EventLoop<P> {
    pub(super) fn session_unresponsive(&mut self, session: SessionId, since: Millis) {
        let last = self.platform.now().back(since.duration());
        self.silent.insert(session, last);
    }

    /// Clears the unresponsive sessions and expiry collections when the keeper attaches. Recoveries during the
    /// disconnection went unreported, so the keeper resends its list. It also drops earlier expiry requests.
    pub(super) fn reset_failure_detection(&mut self) {
        let (now, before) = (self.platform.now(), std::mem::take(&mut self.silent));
        self.consensus.read(|state| {
            before.into_keys().for_each(|session| self.session_tracker.mark_unconfirmed(state, session, now))
        });
        if let Some(leading) = self.leading.as_mut() {
            leading.collectors.clear();
        }
    }

    pub(super) fn session_recovered(&mut self, session: SessionId) {
        self.silent.remove(&session);
        if let Some(leading) = self.leading.as_mut()
            && leading.collectors.remove(&session).is_some()
        {
            self.send_to_keeper(ToKeeper::Abandon { session });
        }
    }

    pub(super) fn agreed(&mut self, session: SessionId, voter: NodeId, incarnation: Incarnation) {
        let now = self.platform.now();
        if let Some(collector) = self.leading.as_mut().and_then(|l| l.collectors.get_mut(&session)) {
            collector.agreed(voter, incarnation, now);
        }
    }

    pub(super) fn reached(&mut self, host: NodeId, keepers: BTreeMap<NodeId, bool>, asked: VoterTime) {
        if let Some(leading) = self.leading.as_mut() {
            leading.reach.heard(host, keepers, asked);
        }
    }

    pub(super) fn sets_known(&mut self, sets: &BTreeMap<NodeId, Option<SetId>>) {
        let now = self.platform.now();
        if let Some(retirement) = self.leading.as_mut().and_then(|l| l.retirement.as_mut()) {
            for (keeper, set) in sets {
                set.iter().for_each(|set| retirement.confirm(*keeper, *set, now));
            }
        }
    }

    /// Runs one round of the leader's work, or drops the leader's state if this node no longer leads.
    pub(super) fn lead(&mut self, now: VoterTime) {
        let status = self.consensus.status();
        if status.role != Role::Leader {
            self.resign();
            return;
        }
        if self.leading.as_ref().is_none_or(|l| l.term != status.term) {
            self.resign();
            self.leading = Some(Leading { term: status.term, ..Leading::default() });
        }
        self.step_down_if_keeper_unreachable(&status, now);
        self.readmit_reverted(&status, now);
        self.drop_obsolete_collectors();
        self.probe_new_sessions(now);
        self.query_versions(now);
        self.probe_isolated_members(&status, now);
        let seen = self.observe(&status, now);
        let plan = self.consensus.read(|state| planner::plan(state, &seen));
        self.notes = plan.notes;
        if let Some(why) = self.stalled_change.take(plan.waits, now) {
            tracing::warn!("a cluster change is pending: {why}");
        }
        // Reachability results are not valid for a later lease set, because nodes may fail in between.
        if !plan.decisions.iter().any(|decision| is_about_next_set(&decision.step))
            && let Some(leading) = self.leading.as_mut()
        {
            leading.reach = Reach::default();
        }
        for decision in plan.decisions {
            self.take_step(decision.step, &decision.why, now);
        }
    }

    /// Probes, over UDP, the members that renew their lease but take no part in Raft. The probe shows them that a
    /// leader exists and cannot reach them.
    fn probe_isolated_members(&mut self, status: &RaftStatus, now: VoterTime) {
        let (apart, is_followed) = (self.apart.unanswered(status, self.ttl()), self.is_followed(status));
        let Some(leading) = self.leading.as_mut() else { return };
        let renews =
            |state: &State, node| state.session_of(node).is_some_and(|session| !self.silent.contains_key(&session));
        self.consensus.read(|state| leading.stalled_followers.retain(|node| renews(state, node)));
        let cut_off = leading.stalled_followers.update(status, now);
        // An isolated leader loses its followers one at a time, so they can briefly look like a cut-off minority.
        if !is_followed {
            return;
        }
        let cut_off: BTreeSet<NodeId> = cut_off.union(&apart).copied().collect();
        let silent = &self.silent;
        let nodes = self.consensus.read(|state| {
            let may_give_up = |session: SessionId| !silent.contains_key(&session) && !state.keeps_running(session);
            let renews = |node: &NodeId| state.session_of(*node).is_some_and(may_give_up);
            cut_off.into_iter().filter(renews).collect::<Vec<_>>()
        });
        let before = leading.last_probed.take_if(|(_, at)| nodes.is_empty() || now.since(*at) >= PROBE_INTERVAL);
        if nodes.is_empty() || leading.last_probed.is_some() {
            return;
        }
        if before.is_none_or(|(before, _)| before != nodes) {
            let names =
                self.consensus.read(|s| nodes.iter().map(|node| s.name_of(*node).to_string()).collect::<Vec<_>>());
            let remedy = match nodes.iter().all(|node| apart.contains(node)) {
                true => "only over `links` and will release all packages: the `listen` network is down",
                false => {
                    "only over UDP and will release all packages: check whether a firewall is blocking TCP or the \
                     network is dropping full-size packets (MTU)"
                }
            };
            tracing::warn!("{} can be reached {remedy}", names.join(", "));
        }
        leading.last_probed = Some((nodes.clone(), now));
        let keeper_host = self.keeper_host.clone();
        spawn::<P>(async move { drop(keeper_host.execute(Op::Reach { nodes }).await) });
    }

    /// Whether a majority follows this leader. Without one it must not probe keepers: a node reachable only over UDP
    /// would infer a working leader, and release packages that no node could take over.
    fn is_followed(&self, status: &RaftStatus) -> bool {
        status.leads_within(self.consensus.profile().election().1)
    }

    /// Steps down if this node's keeper is dead, frozen or partitioned. Such a leader can neither detect failures nor
    /// collect agreements, so nothing would fail over (I4).
    fn step_down_if_keeper_unreachable(&mut self, status: &RaftStatus, now: VoterTime) {
        let deaf = now.since(self.last_keeper_message) > KEEPER_SILENCE_MAX && status.voters.len() > 1;
        let is_settled = self.has_settled(status, now);
        if deaf {
            self.hand_over("this node's keeper is unresponsive", now);
        } else if is_settled
            && self.is_cut_off(status, now)
            && self.stepped_down_at.is_none_or(|at| now.since(at) >= STEP_DOWN_INTERVAL)
        {
            self.stepped_down_at = Some(now);
            self.hand_over(
                "this node's keeper cannot reach a majority of voters over UDP, although they respond over TCP",
                now,
            );
        }
    }

    /// Whether a majority has followed for long enough that its heartbeats should have arrived. Right after quorum
    /// returns, every session looks unresponsive to any leader, and another election would only delay packages.
    fn has_settled(&mut self, status: &RaftStatus, now: VoterTime) -> bool {
        let (is_followed, needed) = (self.is_followed(status), self.ttl() / 3);
        let Some(leading) = self.leading.as_mut() else { return false };
        leading.followed_since = is_followed.then(|| leading.followed_since.unwrap_or(now));
        leading.followed_since.is_some_and(|since| now.since(since) >= needed)
    }

    /// Whether this node's keeper is cut off from a majority whose agents still respond, for example by a firewall that
    /// drops UDP in either direction. Such a leader cannot expire leases, and may see all nodes as unresponsive.
    fn is_cut_off(&self, status: &RaftStatus, now: VoterTime) -> bool {
        let lacks_lease = self.session_tracker.without_lease(now) > LEASELESS_MAX;
        self.consensus.read(|state| {
            let (answering, voters) = (answering(state, status), &state.raft_voters);
            // A voter without a session is ignored, because its keeper is not up.
            let is_silent = |id: &&NodeId| state.session_of(**id).map(|session| self.silent.contains_key(&session));
            let heard = voters.iter().filter(|id| **id == self.me || is_silent(id) == Some(false)).count();
            let missed = voters.iter().filter(|id| **id != self.me && is_silent(id) == Some(true));
            let missed = missed.filter(|id| answering.contains(id)).count();
            let misses_heartbeats =
                missed > 0 && heard < majority(voters.len()) && heard + missed >= majority(voters.len());
            let others = voters.iter().filter(|id| **id != self.me && answering.contains(id)).count();
            misses_heartbeats || lacks_lease && voters.len() > 1 && others + 1 >= majority(voters.len())
        })
    }

    fn hand_over(&mut self, why: &str, now: VoterTime) {
        let key = "hand leadership over";
        if !self.in_flight.begin(key, now) {
            return;
        }
        tracing::warn!("{why}: transferring leadership");
        let (consensus, back) = (self.consensus.clone(), self.to_self.clone());
        spawn::<P>(async move {
            let succeeded = consensus.step_down().await.is_ok();
            let _ = back.send(AgentEvent::Finished { key: key.to_owned(), succeeded }).await;
        });
    }

    fn resign(&mut self) {
        let Some(leading) = self.leading.take() else { return };
        self.notes.clear();
        self.stalled_change = StalledChange::default();
        leading.collectors.into_keys().for_each(|session| self.send_to_keeper(ToKeeper::Abandon { session }));
    }

    /// Abandons expiry collections for sessions that have ended or must not expire.
    fn drop_obsolete_collectors(&mut self) {
        let live: BTreeSet<SessionId> =
            self.consensus.read(|s| s.sessions.keys().copied().filter(|id| !s.keeps_running(*id)).collect());
        let Some(leading) = self.leading.as_mut() else { return };
        let over: Vec<_> = leading.collectors.keys().filter(|id| !live.contains(id)).copied().collect();
        for session in over {
            leading.collectors.remove(&session);
            let _ = self.keeper_host.keeper.try_send(ToKeeper::Abandon { session });
        }
    }

    fn observe(&mut self, status: &RaftStatus, now: VoterTime) -> Observations {
        let wall = self.platform.wall();
        let silent = self.silent.keys().copied().collect();
        let me = self.me;
        let is_change_in_flight = self.in_flight.is_in_progress(RAFT_CHANGE);
        let Some(leading) = self.leading.as_mut() else { return Observations::default() };
        leading.reach.forget_old(now);
        let last = status.last_log.unwrap_or_default().0;
        let matched = |id: &NodeId| status.peers.get(id).and_then(|peer| peer.matched);
        let near = |id: &&NodeId| matched(id).is_some_and(|at| at.0 + PROMOTE_LAG >= last);
        let (arriving, unleased) = (self.session_tracker.arriving(now), self.session_tracker.unleased(now));
        self.consensus.read(|state| Observations {
            wall,
            silent,
            arriving,
            newest: self.session_tracker.newest(),
            unleased,
            links_settle: leading.links.settle(&state.interfaces, now),
            deaf: !state.lease_sets.values().any(|set| set.contains(&me)),
            agreed: leading.collectors.iter().filter_map(|(id, c)| Some((*id, agreement(c, state)?))).collect(),
            learners: status.learners.clone(),
            caught_up: status.learners.iter().filter(near).copied().collect(),
            raft_changing: status.changing,
            raft_half_changed: status.changing && !is_change_in_flight,
            ready: leading.reach.ready(),
            reach: leading.reach.reached(),
            answering: answering(state, status),
            programs: self.programs.known(),
            me: Some(me),
            fencing: self.fencing.clone(),
            retirable: leading.retirement.as_mut().and_then(|r| r.due(state, now).then(|| r.old())),
        })
    }

    fn take_step(&mut self, step: Step, why: &str, now: VoterTime) {
        let key = step.to_string();
        match step {
            Step::Propose(command) => {
                tracing::debug!(why, "{key}");
                self.propose(key, command);
            }
            Step::Collect(session) => self.collect(session, now),
            Step::AddLearner { node, address } => self.change_raft(key, why, RaftChange::Learner(node, address)),
            Step::Promote(node) => self.change_raft(key, why, RaftChange::Voter(node)),
            Step::Demote(node) => self.change_raft(key, why, RaftChange::Demote(node)),
            Step::Remove(node) => self.change_raft(key, why, RaftChange::Remove(node)),
            Step::FinishChange => self.change_raft(key, why, RaftChange::Finish),
            Step::AddKey { id } => self.propose(key, Command::AddKey { id, key: self.platform.datagram_key() }),
            Step::StepDown => self.hand_over(why, now),
            Step::AskReach { members, hosts } => self.ask_reach(&members, hosts),
            Step::Fence { node, action, after, executors } => self.fence(node, action, after, executors, why),
            Step::Confirm { old, newer, keepers } => self.confirm(old, newer, keepers, now),
        }
    }

    fn collect(&mut self, session: SessionId, now: VoterTime) {
        let Some(leading) = self.leading.as_mut() else { return };
        if leading.collectors.contains_key(&session) {
            return;
        }
        let asked = self.consensus.read(|state| {
            let known = state.sessions.get(&session)?;
            let voters: BTreeSet<NodeId> = state.lease_sets.values().flatten().copied().collect();
            Some((known.node, known.ttl, voters.into_iter().collect()))
        });
        let Some((node, ttl, voters)) = asked else { return };
        let last_heard = self.silent.get(&session).copied().unwrap_or(now);
        // The outage began when `listen` failed, even if the lease was still renewed over `links`.
        let last_heard = self.apart.since(node).map_or(last_heard, |cut| cut.min(last_heard));
        leading.collectors.insert(session, Collector::new(session, last_heard, now).under(self.rules));
        self.send_to_keeper(ToKeeper::Collect { session, ttl, voters });
    }

    fn change_raft(&mut self, what: String, why: &str, change: RaftChange) {
        if !self.in_flight.begin(RAFT_CHANGE, self.platform.now()) {
            return;
        }
        tracing::info!(why, "{what}");
        let (consensus, back) = (self.consensus.clone(), self.to_self.clone());
        spawn::<P>(async move {
            let result = match change {
                RaftChange::Learner(node, address) => consensus.add_learner(node, address).await,
                RaftChange::Voter(node) => consensus.promote(node).await,
                RaftChange::Demote(node) => consensus.demote(node).await,
                RaftChange::Remove(node) => consensus.remove(node).await,
                RaftChange::Finish => consensus.finish_change().await,
            };
            if let Err(error) = &result {
                tracing::warn!(what, %error, "membership change did not complete; retrying");
            }
            let _ = back.send(AgentEvent::Finished { key: RAFT_CHANGE.to_owned(), succeeded: result.is_ok() }).await;
        });
    }

    fn ask_reach(&mut self, members: &BTreeSet<NodeId>, hosts: BTreeSet<NodeId>) {
        if !self.is_followed(&self.consensus.status()) {
            return;
        }
        for host in hosts {
            let key = format!("ask {host} whom it reaches");
            if self.in_flight.begin(&key, self.platform.now()) {
                self.ask_one(key, host, members.clone());
            }
        }
    }

    fn ask_one(&self, key: String, host: NodeId, keepers: BTreeSet<NodeId>) {
        let address = self.consensus.read(|s| s.nodes.get(&host).map(|n| n.address));
        let asked = self.platform.now();
        let (keeper_host, peers, back, mine) =
            (self.keeper_host.clone(), self.peers.clone(), self.to_self.clone(), host == self.me);
        spawn::<P>(async move {
            let reached = match address {
                _ if mine => match keeper_host.execute(Op::Reach { nodes: keepers.into_iter().collect() }).await {
                    OperationOutcome::Reached(reached) => Some(reached),
                    OperationOutcome::Ok
                    | OperationOutcome::Started { .. }
                    | OperationOutcome::Ran { .. }
                    | OperationOutcome::Sets(_)
                    | OperationOutcome::Failed { .. }
                    | OperationOutcome::Refused { .. } => None,
                },
                None => None,
                Some(address) => ask_other::<P>(&peers, host, address, keepers).await,
            };
            if let Some(keepers) = reached {
                let _ = back.send(AgentEvent::Reached { host, keepers, asked }).await;
            }
            // Apply the retry delay even after a success, so that the response is acted on before the next request.
            let _ = back.send(AgentEvent::Finished { key, succeeded: false }).await;
        });
    }

    fn confirm(&mut self, old: SetId, newer: SetId, keepers: BTreeSet<NodeId>, now: VoterTime) {
        let Some(leading) = self.leading.as_mut() else { return };
        if leading.retirement.as_ref().is_none_or(|r| r.old() != old || r.newer() != newer) {
            leading.retirement = Some(Retirement::new(old, newer).under(self.rules));
        }
        let key = format!("confirm {newer}");
        if !self.in_flight.begin(&key, now) {
            return;
        }
        let (keeper_host, back) = (self.keeper_host.clone(), self.to_self.clone());
        spawn::<P>(async move {
            let asked = Op::AskSets { nodes: keepers.into_iter().collect() };
            if let OperationOutcome::Sets(sets) = keeper_host.execute(asked).await {
                let _ = back.send(AgentEvent::Sets(sets)).await;
            }
            let _ = back.send(AgentEvent::Finished { key, succeeded: false }).await;
        });
    }
}

/// Nodes whose agents have responded to this leader recently. The window is shorter than the time it takes to declare a
/// keeper unresponsive, so a node that has failed entirely is excluded by then.
fn answering(state: &State, status: &RaftStatus) -> BTreeSet<NodeId> {
    let Some(cluster) = &state.cluster else { return BTreeSet::new() };
    let lately = cluster.profile.ttl().duration() / 4;
    let heard = status.peers.iter().filter(|(_, peer)| peer.heard.is_some_and(|ago| ago.duration() < lately));
    heard.map(|(id, _)| *id).collect()
}

/// Whether the step adds a lease set or checks reachability for one.
fn is_about_next_set(step: &Step) -> bool {
    matches!(step, Step::AskReach { .. } | Step::Propose(Command::AddLeaseSet { .. }))
}

enum RaftChange {
    Learner(NodeId, SocketAddr),
    Voter(NodeId),
    Demote(NodeId),
    Remove(NodeId),
    Finish,
}

fn agreement(collector: &Collector, state: &State) -> Option<Agreement> {
    let agreed = collector.ready(state)?;
    Some(Agreement { agreed, timeline: collector.timeline() })
}

async fn ask_other<P: Platform>(
    peers: &P::Peers,
    host: NodeId,
    address: SocketAddr,
    keepers: BTreeSet<NodeId>,
) -> Option<BTreeMap<NodeId, bool>> {
    let body = codec::encode(&AgentRequest::Reach { keepers });
    let bytes = peers.call(host, address, PeerCall::Ask, body, ASK_WITHIN).await.ok()?;
    match codec::decode(&bytes).ok()? {
        AgentResponse::Reached(reached) => Some(reached),
        AgentResponse::Reloaded(_) => None,
        AgentResponse::Diagnosed(_) => None,
        AgentResponse::Fence(_) | AgentResponse::Waits(_) | AgentResponse::Raft(_) | AgentResponse::Program(_) => None,
        AgentResponse::HandedOver | AgentResponse::Examined(_) | AgentResponse::Log(_) | AgentResponse::Measured(_) => {
            None
        }
        AgentResponse::No { why } => {
            tracing::debug!(%host, why, "node did not report which peers it can reach");
            None
        }
    }
}
