//! The leader's duties: collects observations, runs the planner and executes its steps.
//!
//! No decision here is final: each is a command that `apply` checks, or a step that Raft checks. A new leader starts
//! over from its own observations (rule 17). A leader that is not a lease voter receives no renewals, so it treats a node as down
//! only once the voters agree to its expiry.
//!
//! - `steps`: executes the planner's steps. `step_down`: gives up leadership that this node cannot use.
//! - `probes`: probes new and isolated members. `versions`: each member's release. `reverted`: followers that have lost entries.
//! - `link_debounce`: debounces interface reports. `stalled_change`: why a cluster change is pending.

mod link_debounce;
mod probes;
mod reverted;
mod stalled_change;
mod step_down;
mod steps;
mod versions;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use self::link_debounce::LinkDebounce;
use self::stalled_change::StalledChange;
pub(crate) use self::versions::MemberVersions;
use super::context::{Context, Pass};
use super::keeper::KeeperConnection;
use super::node::isolation::StalledFollowers;
use super::platform::Platform;
use super::schedule::{Task, Timer};
use super::view::Published;
use crate::engine::lease::{Collector, Reach, Retirement, Rules};
use crate::engine::model::level::ProgramVersion;
use crate::engine::scheduling::planner::{self, Agreement, ChangeStep, Note, Observations, Step};
use crate::engine::{Command, Incarnation, LogIndex, NodeId, SessionId, SetId, State, VoterTime};
use crate::keeper_protocol::ToKeeper;
use crate::raft::{PROMOTE_LAG, RaftStatus, Role};

/// All Raft membership changes, so that only one runs at a time.
const RAFT_CHANGE: Task = Task::Node("membership change");
/// The planner weighs all packages against each other. The pause between plans grows with their number, which keeps its CPU usage
/// constant. A new observation, such as a failed node, ends the pause.
const PAUSE_PER_PACKAGE: Duration = Duration::from_micros(100);
/// The same while only time passes. The maximum is below the interval of the loop's heartbeat.
const IDLE_PAUSE_PER_PACKAGE: Duration = Duration::from_millis(3);
const PAUSE_MAX: Duration = Duration::from_millis(900);

#[derive(Debug)]
pub(crate) enum LeaderEvent {
    /// A host has reported which keepers it can reach, and whether each is ready to vote.
    Reached {
        host: NodeId,
        keepers: BTreeMap<NodeId, bool>,
        queried_at: VoterTime,
    },
    /// Keepers have reported the lease set that they know.
    Sets(BTreeMap<NodeId, Option<SetId>>),
    /// The keeper of a new session has responded to a probe.
    Responded(SessionId),
    Version {
        node: NodeId,
        program: ProgramVersion,
    },
}

pub(crate) struct Leader<P: Platform> {
    cx: Arc<Context<P>>,
    rules: Rules,
    versions: MemberVersions,
    /// None while this node does not lead.
    term: Option<Term>,
    /// The nodes that this agent is fencing.
    fencing: BTreeSet<NodeId>,
    /// When this agent last transferred leadership because its keeper was partitioned.
    stepped_down_at: Option<VoterTime>,
}

/// State that exists only for one term of leadership.
#[derive(Default)]
struct Term {
    number: u64,
    /// Since when a majority has followed without interruption.
    followed_since: Option<VoterTime>,
    collectors: BTreeMap<SessionId, Collection>,
    retirement: Option<Retirement>,
    reach: Reach,
    links: LinkDebounce,
    stalled_followers: StalledFollowers,
    /// The cut-off members that were last probed, and when.
    last_probed: Option<(Vec<NodeId>, VoterTime)>,
    /// When each member was last asked for its version, and the versions sent with that request.
    versions_queried: BTreeMap<NodeId, (VoterTime, BTreeMap<NodeId, ProgramVersion>)>,
    last_plan: Option<LastPlan>,
    /// The planner's reasons why packages that should run are not running.
    notes: Vec<Note>,
    stalled_change: StalledChange,
}

struct LastPlan {
    at: VoterTime,
    applied: LogIndex,
    seen: Observations,
    had_decisions: bool,
}

impl<P: Platform> Leader<P> {
    pub(crate) fn new(cx: Arc<Context<P>>, rules: Rules, versions: MemberVersions) -> Self {
        Self { cx, rules, versions, term: None, fencing: BTreeSet::new(), stepped_down_at: None }
    }

    pub(crate) fn handle(&mut self, event: LeaderEvent, keeper: &mut KeeperConnection<P>) {
        match event {
            LeaderEvent::Reached { host, keepers, queried_at } => {
                if let Some(term) = &mut self.term {
                    term.reach.heard(host, keepers, queried_at);
                }
            }
            LeaderEvent::Sets(sets) => {
                let Some(retirement) = self.term.as_mut().and_then(|term| term.retirement.as_mut()) else { return };
                for (node, set) in sets.into_iter().filter_map(|(node, set)| Some((node, set?))) {
                    retirement.confirm(node, set, self.cx.now());
                }
            }
            LeaderEvent::Responded(session) => keeper.session_responded(session),
            LeaderEvent::Version { node, program } => {
                self.versions.record(node, program, self.cx.read(|state| state.level));
            }
        }
    }

    pub(crate) fn task_finished(&mut self, task: &Task) {
        if let Task::Fence(node) = task {
            self.fencing.remove(node);
        }
    }

    /// A keeper drops its expiry requests with the connection.
    pub(crate) fn keeper_attached(&mut self) {
        if let Some(term) = &mut self.term {
            term.collectors.clear();
            term.last_plan = None;
        }
    }

    pub(crate) fn abandon_expiry(&mut self, session: SessionId) {
        if let Some(term) = &mut self.term
            && term.collectors.remove(&session).is_some()
        {
            term.last_plan = None;
            self.cx.send_to_keeper(ToKeeper::Abandon { session });
        }
    }

    pub(crate) fn record_agreement(&mut self, session: SessionId, voter: NodeId, incarnation: Incarnation) {
        if let Some(collection) = self.term.as_mut().and_then(|term| term.collectors.get_mut(&session)) {
            collection.collector.agreed(voter, incarnation, self.cx.now());
        }
    }

    pub(crate) fn publish(&self, view: &mut Published) {
        if let Some(term) = &self.term {
            view.notes.clone_from(&term.notes);
            view.waits = term.stalled_change.shown();
        }
    }

    /// Runs one round of the leader's duties, or drops the term's state if this node no longer leads.
    pub(crate) fn advance(&mut self, pass: &Pass, keeper: &KeeperConnection<P>) {
        let is_leader = pass.raft.role == Role::Leader;
        if let Some(ended) = self.term.take_if(|term| !is_leader || term.number != pass.raft.term) {
            for session in ended.collectors.into_keys() {
                self.cx.send_to_keeper(ToKeeper::Abandon { session });
            }
        }
        if !is_leader {
            return;
        }
        let mut term = self.term.take().unwrap_or_else(|| Term { number: pass.raft.term, ..Term::default() });
        self.step_down_if_keeper_unreachable(&mut term, pass, keeper);
        self.readmit_reverted(&pass.raft);
        self.drop_obsolete_collectors(&mut term);
        self.probe_new_sessions(pass, keeper);
        self.query_versions(&mut term, pass.now);
        self.probe_isolated_members(&mut term, pass, keeper);
        let seen = self.observe(&mut term, pass, keeper);
        if self.is_plan_due(&term, &seen, pass.now) {
            self.plan(&mut term, seen, pass, keeper);
        }
        self.term = Some(term);
    }

    /// Sets a timer if the pause delays a plan that may have something to do.
    fn is_plan_due(&self, term: &Term, seen: &Observations, now: VoterTime) -> bool {
        let is_unchanged = |last: &&LastPlan| *seen == Observations { wall: seen.wall, ..last.seen.clone() };
        let Some(last) = term.last_plan.as_ref().filter(is_unchanged) else { return true };
        let is_idle = !last.had_decisions && last.applied == self.cx.read(|state| state.applied);
        let packages = u32::try_from(self.cx.read(|state| state.packages.len())).unwrap_or(u32::MAX);
        let pause = if is_idle { IDLE_PAUSE_PER_PACKAGE } else { PAUSE_PER_PACKAGE };
        let due = last.at + pause.saturating_mul(packages).min(PAUSE_MAX);
        self.cx.schedule().set(Timer::Plan, (!is_idle && now < due).then_some(due));
        now >= due
    }

    fn plan(&mut self, term: &mut Term, seen: Observations, pass: &Pass, keeper: &KeeperConnection<P>) {
        let (plan, applied) = self.cx.read(|state| (planner::plan(state, &seen), state.applied));
        term.last_plan = Some(LastPlan { at: pass.now, applied, seen, had_decisions: !plan.decisions.is_empty() });
        term.notes = plan.notes;
        // Every change of voters waits for the earlier leases to expire, which needs no attention.
        let is_confirmed = || self.cx.read(|state| term.retirement.as_ref().is_some_and(|it| it.is_confirmed(state)));
        let waits = plan.waits.filter(|waits| waits.step != ChangeStep::Retire || !is_confirmed());
        match term.stalled_change.take(waits, pass.now).map(str::to_owned) {
            Some(why) if term.stalled_change.is_overdue(pass.now) => {
                tracing::warn!("a cluster change is pending: {why}")
            }
            Some(why) => tracing::info!("a cluster change is pending: {why}"),
            None => {}
        }
        // Reachability results are not valid for a later lease set, because nodes may fail in between.
        if !plan.decisions.iter().any(|decision| is_about_next_set(&decision.step)) {
            term.reach = Reach::default();
        }
        for decision in plan.decisions {
            self.take_step(term, decision, pass, keeper);
        }
    }

    /// Whether a majority follows this leader. Without one it must not probe keepers: a node reachable only over UDP
    /// would infer a working leader, and release packages that no node could take over.
    fn is_followed(&self, status: &RaftStatus) -> bool {
        status.leads_within(self.cx.consensus.profile().election().1)
    }

    /// Abandons expiry collections for sessions that have ended or must not expire.
    fn drop_obsolete_collectors(&self, term: &mut Term) {
        let is_obsolete =
            |id: &SessionId| self.cx.read(|state| !state.sessions.contains_key(id) || state.keeps_running(*id));
        for (session, _) in term.collectors.extract_if(.., |id, _| is_obsolete(id)) {
            self.cx.send_to_keeper(ToKeeper::Abandon { session });
        }
    }

    fn observe(&self, term: &mut Term, pass: &Pass, keeper: &KeeperConnection<P>) -> Observations {
        let Pass { now, raft, .. } = pass;
        let me = self.cx.me;
        let is_change_in_flight = self.cx.schedule().is_running(&RAFT_CHANGE);
        term.reach.forget_old(*now);
        let last = raft.last_log.unwrap_or_default().0;
        let matched = |id: &NodeId| raft.peers.get(id).and_then(|peer| peer.matched);
        let is_near = |id: &&NodeId| matched(id).is_some_and(|at| at.0 + PROMOTE_LAG >= last);
        let seen = self.cx.read(|state| Observations {
            wall: self.cx.platform.wall(),
            silent: keeper.unresponsive_sessions().keys().copied().collect(),
            arriving: keeper.sessions().arriving(*now),
            newest: keeper.sessions().newest(),
            unleased: keeper.sessions().unleased(*now),
            links_settle: term.links.settle(&state.interfaces, *now),
            deaf: !state.lease_sets.values().any(|set| set.contains(&me)),
            agreed: term
                .collectors
                .iter()
                .filter_map(|(id, one)| Some((*id, agreement(&one.collector, state)?)))
                .collect(),
            learners: raft.learners.clone(),
            caught_up: raft.learners.iter().filter(is_near).copied().collect(),
            raft_changing: raft.changing,
            raft_half_changed: raft.changing && !is_change_in_flight,
            ready: term.reach.ready(),
            reach: term.reach.reached(),
            answering: answering(state, raft),
            programs: self.versions.known(),
            me: Some(me),
            fencing: self.fencing.clone(),
            retirable: term.retirement.as_mut().and_then(|one| one.due(state, *now).then(|| one.old())),
        });
        self.cx.schedule().set(Timer::Links, term.links.wake().filter(|at| at > now));
        seen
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

/// The agreements to a session's expiry, and the voters that the keeper asks for them.
struct Collection {
    collector: Collector,
    voters: BTreeSet<NodeId>,
}

fn agreement(collector: &Collector, state: &State) -> Option<Agreement> {
    let agreed = collector.ready(state)?;
    Some(Agreement { agreed, timeline: collector.timeline() })
}
