//! The agent's event loop. It steps the state machines in a fixed order, and spawns a task for anything that waits,
//! such as a keeper operation, a proposal or a request to another node. Each result returns as an event.
//!
//! An agent acts only after catching up with a leader's commit index, because stale state could interrupt a healthy
//! package. The exception is a node of a pair that has lost its peer (`alone`).

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use openraft::AsyncRuntime;

use super::alone::Solitude;
use super::auto_fence::Outcome;
use super::containment::Schedule;
use super::fencing::Fencer;
use super::handovers::Handovers;
use super::in_flight::InFlight;
use super::infrastructure::Infrastructure;
use super::isolation::{Isolation, LinkOnlyPeers};
use super::keep_running::Relay;
use super::leading::Leading;
use super::ops::KeeperHost;
use super::parts::Part;
use super::peer_report::ListenWatch;
use super::platform::Platform;
use super::runner::{Runner, START_SLOT_TIMEOUT, STARTS_MAX};
use super::session_tracker::SessionTracker;
use super::sole_voter::{AbsentPeer, Found};
use super::spawn;
use super::stalled_change::StalledChange;
use super::takeover::Takeover;
use super::two_node::PeerWatch;
use super::versions::MemberVersions;
use super::view::{LocalView, Published};
use crate::api::local::Local;
use crate::engine::command::Entry;
use crate::engine::lane::Lane;
use crate::engine::lease::{Knowledge, Learn, Rules};
use crate::engine::level::ProgramVersion;
use crate::engine::planner::Note;
use crate::engine::supervisor::{Finding, Settled};
use crate::engine::{Command, Level, LogIndex, NodeId, Nonce, Profile, Reply, SessionId, Token, VoterTime};
use crate::keeper_protocol::link::KeeperEvent;
use crate::keeper_protocol::{Configuration, FromKeeper, LeaseView, OperationOutcome, ToKeeper, UPGRADES, Welcome};
use crate::keeper_protocol::{Hosts, STEERS};
use crate::package::{Millis, On, PackageName, ResourceName};
use crate::raft::peers::Peers;
use crate::raft::{Committed, Consensus, ProposeError, RaftStatus};
use crate::resource::inspector::Inspection;

/// The loop wakes at least this often, to send the keeper a heartbeat and to step the state machines.
const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A node counts as leaderless after this long without contact with the leader or, on the leader, with a majority.
pub(super) const MAJORITY_WITHIN: Duration = Duration::from_secs(2);
/// A keeper that stays disconnected for this long is treated as down.
const KEEPER_BACK_WITHIN: Duration = Duration::from_secs(2);
/// The maximum number of queued events to handle before the state machines are stepped again.
const BATCH_MAX: usize = 256;
/// How long a proposal waits for a leader before it is abandoned and the decision is made again.
pub(super) const PROPOSAL_WITHIN: Duration = Duration::from_secs(5);

/// An input to the event loop.
#[derive(Debug)]
pub(super) enum AgentEvent {
    Keeper(KeeperEvent),
    /// The replicated state changed.
    Changed(Learn),
    /// The Raft role, leader or progress changed.
    Raft,
    /// A supervisor's action has finished.
    Settled {
        part: Part,
        /// The action's sequence number.
        action: u64,
        settled: Settled,
    },
    /// A resource's start is blocked, for example by a missing device.
    Waits {
        part: Part,
        resource: ResourceName,
        token: Token,
        why: String,
    },
    /// An `Action::Open` has finished.
    Opened {
        part: Part,
        resource: ResourceName,
        token: Token,
        settled: Settled,
    },
    /// A health check has finished.
    Checked {
        part: Part,
        resource: ResourceName,
        token: Token,
        finding: Finding,
    },
    /// systemd has answered a query about a resource's unit.
    Unit(super::unit_events::UnitEvent),
    /// A containment inspection has ended.
    Inspected {
        result: Result<Inspection, String>,
        as_of: Option<LogIndex>,
    },
    /// A round of pings has ended, with whether each address has answered.
    Pinged(Vec<(std::net::IpAddr, bool)>),
    /// The addresses of host names.
    Resolved(Hosts),
    /// A package's report was delivered or abandoned.
    Reported(Part),
    /// A proposal or background step has finished.
    Finished {
        /// Its key in [`InFlight`].
        key: String,
        /// If false, the next operation with this key is briefly delayed.
        succeeded: bool,
    },
    /// Whether this node's latest proposal was committed.
    Log {
        answers: bool,
    },
    /// A host reported which keepers it can reach.
    Reached {
        host: NodeId,
        /// The reachable keepers, and whether each is ready to vote.
        keepers: BTreeMap<NodeId, bool>,
        /// When the request was sent.
        asked: VoterTime,
    },
    /// Keepers reported the lease set that they know.
    Sets(BTreeMap<NodeId, Option<crate::engine::SetId>>),
    /// The keeper of a new session has responded to a probe.
    Responded(SessionId),
    /// A member reported its pkgctl version.
    Program {
        node: NodeId,
        program: ProgramVersion,
    },
    /// This leader's attempt to fence a node has finished. The outcome is in the log, unless it could not be committed.
    FenceEnded(NodeId),
    /// A probe of the peer's keeper has ended, in two-node mode.
    PeerProbed {
        answered: bool,
    },
    /// A node of a pair has probed the cluster port of its absent peer.
    AbsentPeerProbed(Found),
    /// An automatic takeover has ended.
    TakeoverEnded(Outcome),
    /// A round of pings on the `listen` network has ended.
    NeighboursPinged {
        has_neighbour: bool,
    },
}

/// The state of the agent's event loop.
pub(super) struct EventLoop<P: Platform> {
    pub(super) me: NodeId,
    /// This node's plain HTTP address.
    http: Option<std::net::SocketAddr>,
    pub(super) platform: P,
    pub(super) peers: P::Peers,
    pub(super) consensus: Consensus<P::Rt, P::Peers>,
    pub(super) keeper_host: KeeperHost<P>,
    pub(super) to_self: async_channel::Sender<AgentEvent>,
    pub(super) events: async_channel::Receiver<AgentEvent>,
    pub(super) view: LocalView,
    /// The keeper's state when it attached, updated from its later messages.
    pub(super) keeper: Option<Welcome>,
    /// The systemd units of this node's packages, as last bound in systemd.
    pub(super) units: Option<BTreeSet<String>>,
    /// The log index at which `units` was last found to be up to date.
    pub(super) units_checked_at: Option<LogIndex>,
    /// The log index at which no package had hooks.
    pub(super) without_hooks_at: Option<LogIndex>,
    /// When to check the units again even if the state has not changed.
    pub(super) units_due: Option<VoterTime>,
    /// The log index at which all every-node conditions were found in the log. Cleared when a condition may have
    /// changed.
    pub(super) conditions_checked_at: Option<LogIndex>,
    /// The log index and session for which the supervisors' duties are current. Cleared when a duty may have changed.
    pub(super) duties_computed_for: Option<(LogIndex, Option<SessionId>)>,
    /// Why the keeper does not accept connections yet.
    keeper_waits: Option<String>,
    pub(super) configured: Option<Configuration>,
    /// The transport has the addresses in `configured`.
    dials_links: bool,
    pub(super) infrastructure: Infrastructure,
    pub(super) wants_voter_up: bool,
    pub(super) keep_running: Relay,
    /// Whether this agent has caught up with a leader's commit index at least once. Until then it leaves packages
    /// alone, because stale state can contradict the current state (I5).
    pub(super) current: bool,
    /// Whether this agent has adopted the running resources: it is current, or was alone.
    pub(super) is_supervising: bool,
    pub(super) solitude: Solitude,
    pub(super) listen_watch: ListenWatch,
    pub(super) runners: BTreeMap<Part, Runner>,
    pub(super) handovers: Handovers,
    pub(super) inspections: Schedule,
    pub(super) readiness_due: Option<VoterTime>,
    pub(super) pings: super::ping::Pings,
    /// Limits the number of packages that start a resource concurrently.
    pub(super) starts: Lane<Part, VoterTime>,
    pub(super) leading: Option<Leading>,
    pub(super) rules: Rules,
    pub(super) programs: MemberVersions,
    /// Sessions that this node's keeper considers unresponsive, with the time of their last heartbeat.
    pub(super) silent: BTreeMap<SessionId, VoterTime>,
    /// When each session was first seen here, and whether this node's keeper has had a lease.
    pub(super) session_tracker: SessionTracker,
    /// The planner's latest reasons why packages that should run are not running.
    pub(super) notes: Vec<Note>,
    /// The planner's latest reason why a cluster change is pending.
    pub(super) stalled_change: StalledChange,
    pub(super) in_flight: InFlight,
    pub(super) fencer: Fencer<P>,
    pub(super) takeover: Takeover<P>,
    pub(super) peer_watch: PeerWatch,
    pub(super) absent_peer: AbsentPeer,
    pub(super) fence_probes: super::fence_probes::FenceProbes,
    /// Nodes that this agent is fencing as leader.
    pub(super) fencing: BTreeSet<NodeId>,
    /// The keeper is shutting down, so all packages are being stopped and released.
    pub(super) leaving: bool,
    /// When the shutdown was last reported in the log, by this node's clock.
    shutdown_reported_at: Option<VoterTime>,
    /// The keeper has been notified that all packages are stopped.
    pub(super) left: bool,
    /// When the keeper last sent a message. Initially the agent's start time.
    pub(super) last_keeper_message: VoterTime,
    /// When this agent last transferred leadership because its keeper was partitioned.
    pub(super) stepped_down_at: Option<VoterTime>,
    last_heartbeat: Option<VoterTime>,
    /// The keeper has been notified, on the current connection, that the Raft store has failed.
    retired: bool,
    /// This node's latest proposal was not committed.
    last_proposal_failed: bool,
    isolation: Isolation,
    /// Nodes that are reachable only over `links`.
    pub(super) apart: LinkOnlyPeers,
    /// When the connection to the keeper was lost.
    detached: Option<VoterTime>,
}

impl<P: Platform> EventLoop<P> {
    pub(super) fn new(
        parts: super::Parts<P>,
        keeper_host: KeeperHost<P>,
        takeover: Takeover<P>,
        programs: MemberVersions,
    ) -> Self {
        let (to_self, events) = async_channel::unbounded();
        let last_keeper_message = parts.platform.now();
        let own = (parts.consensus.identity().cluster, parts.me);
        let recorded = parts.platform.recorded_session().filter(|(cluster, node, _)| (*cluster, *node) == own);
        Self {
            last_keeper_message,
            me: parts.me,
            http: parts.http,
            platform: parts.platform,
            peers: parts.peers,
            consensus: parts.consensus,
            keeper_host,
            to_self,
            events,
            view: takeover.view.clone(),
            keeper: None,
            units: None,
            units_checked_at: None,
            without_hooks_at: None,
            units_due: None,
            conditions_checked_at: None,
            duties_computed_for: None,
            keeper_waits: None,
            configured: None,
            dials_links: false,
            infrastructure: Infrastructure::default(),
            wants_voter_up: false,
            keep_running: Relay::default(),
            current: false,
            is_supervising: false,
            solitude: Solitude::new(recorded.map(|(_, _, session)| session)),
            listen_watch: ListenWatch::default(),
            runners: BTreeMap::new(),
            handovers: Handovers::default(),
            inspections: Schedule::default(),
            readiness_due: None,
            pings: super::ping::Pings::default(),
            starts: Lane::new(STARTS_MAX, START_SLOT_TIMEOUT),
            leading: None,
            rules: parts.rules,
            programs,
            silent: BTreeMap::new(),
            session_tracker: SessionTracker::default(),
            notes: Vec::new(),
            stalled_change: StalledChange::default(),
            in_flight: InFlight::default(),
            fencer: takeover.fencer.clone(),
            takeover,
            peer_watch: PeerWatch::default(),
            absent_peer: AbsentPeer::default(),
            fence_probes: Default::default(),
            fencing: BTreeSet::new(),
            leaving: false,
            shutdown_reported_at: None,
            left: false,
            stepped_down_at: None,
            last_heartbeat: None,
            retired: false,
            last_proposal_failed: false,
            isolation: Isolation::default(),
            apart: LinkOnlyPeers::default(),
            detached: None,
        }
    }

    /// Runs until the agent is dropped.
    pub(super) async fn run(mut self) {
        loop {
            let wait = self.wait();
            match P::Rt::timeout(wait, self.events.recv()).await {
                Ok(Ok(event)) => self.take(event),
                Ok(Err(_)) => return,
                Err(_elapsed) => {}
            }
            for _ in 0..BATCH_MAX {
                let Ok(event) = self.events.try_recv() else { break };
                self.take(event);
            }
            self.advance();
        }
    }

    fn wait(&self) -> Duration {
        let now = self.platform.now();
        let wakes =
            self.runners.values().filter_map(Runner::wake).chain(self.in_flight.wake(now)).chain(self.starts.wake());
        let links = self.leading.as_ref().and_then(|leading| leading.links.wake()).filter(|at| *at > now);
        let wakes = wakes.chain(self.session_tracker.wake(now)).chain(links).chain(self.inspections.wake());
        let wakes = wakes.chain(self.listen_watch.wake(now));
        let next = wakes.map(|at| at.since(now)).min().unwrap_or(HEARTBEAT_INTERVAL);
        next.clamp(Duration::from_millis(1), HEARTBEAT_INTERVAL)
    }

    fn take(&mut self, event: AgentEvent) {
        if !is_routine(&event) {
            self.duties_computed_for = None;
        }
        match event {
            AgentEvent::Keeper(KeeperEvent::Attached(welcome)) => self.attached(*welcome),
            AgentEvent::Keeper(KeeperEvent::Detached) => {
                self.detached = self.detached.or(Some(self.platform.now()));
                self.keeper_host.ops.fail_pending();
            }
            AgentEvent::Keeper(KeeperEvent::Waits(what)) => self.keeper_waits = what,
            AgentEvent::Keeper(KeeperEvent::Said(frame)) => self.handle_keeper_message(*frame),
            AgentEvent::Changed(step) => self.send_to_keeper(ToKeeper::Learn(step)),
            AgentEvent::Raft => {}
            AgentEvent::Settled { part, action, settled } => self.settled(&part, action, settled),
            AgentEvent::Waits { part, resource, token, why } => self.waits(&part, resource, token, why),
            AgentEvent::Opened { part, resource, token, settled } => self.opened(&part, resource, token, settled),
            AgentEvent::Unit(event) => self.unit_event(event),
            AgentEvent::Checked { part, resource, token, finding } => self.checked(&part, resource, token, finding),
            AgentEvent::Inspected { result, as_of } => self.inspected(result, as_of),
            AgentEvent::Log { answers } => self.last_proposal_failed = !answers,
            AgentEvent::Reported(part) => {
                self.last_proposal_failed = false;
                self.reported(&part);
            }
            AgentEvent::Resolved(hosts) => self.infrastructure.record(hosts),
            AgentEvent::Pinged(results) => self.pings.record(&results),
            AgentEvent::Finished { key, succeeded } => {
                self.unit_task_finished(&key, succeeded);
                self.in_flight.finish(&key, succeeded, self.platform.now());
            }
            AgentEvent::Reached { host, keepers, asked } => self.reached(host, keepers, asked),
            AgentEvent::Sets(sets) => self.sets_known(&sets),
            AgentEvent::Responded(session) => self.session_tracker.responded(session),
            AgentEvent::Program { node, program } => {
                self.programs.record(node, program, self.consensus.read(|state| state.level));
            }
            AgentEvent::FenceEnded(node) => drop(self.fencing.remove(&node)),
            AgentEvent::PeerProbed { answered } => self.peer_watch.ignores_probes = !answered,
            AgentEvent::AbsentPeerProbed(found) => self.absent_peer_probed(found),
            AgentEvent::NeighboursPinged { has_neighbour } => self.listen_watch.pinged(has_neighbour),
            AgentEvent::TakeoverEnded(outcome) => self.peer_watch.attempt_ended(outcome, self.platform.now()),
        }
    }

    fn advance(&mut self) {
        let now = self.platform.now();
        self.current = self.current || caught_up(&self.consensus.status());
        self.watch_solitude(now);
        if !self.is_supervising && (self.current || self.may_supervise_alone()) {
            self.is_supervising = true;
            self.adopt_running();
        }
        self.send_heartbeats(now);
        self.update_sessions(now);
        self.configure();
        self.relay_infrastructure(now);
        self.ping();
        self.watch_absent_peer(now);
        self.report_node_state();
        self.report_peers(now);
        self.relay_keep_running();
        self.relay_two_node();
        self.sync_pair_state(now);
        self.watch_peer(now);
        if self.current {
            self.bind_units();
            self.announce_roles();
            self.run_packages(now);
            self.monitor_replicas();
            self.check_readiness(now);
        } else if self.is_supervising {
            self.bind_units();
            self.run_packages(now);
        }
        self.inspect(now);
        self.lead(now);
        self.publish();
    }

    /// Updates the known sessions and their readiness to start packages.
    fn update_sessions(&mut self, now: VoterTime) {
        let (me, session_tracker, silent) = (self.me, &mut self.session_tracker, &mut self.silent);
        let lease = self.keeper.as_ref().map(|keeper| &keeper.lease);
        self.consensus.read(|state| {
            session_tracker.update(state, me, lease, now);
            // A session newer than the applied index has not expired. This node has yet to apply its registration.
            silent.retain(|id, _| state.sessions.contains_key(id) || id.0 > state.applied.0);
        });
    }

    /// Sends heartbeats to systemd and the keeper. The keeper renews its lease only while the agent is healthy.
    fn send_heartbeats(&mut self, now: VoterTime) {
        let due = self.last_heartbeat.is_none_or(|last| now.since(last) >= HEARTBEAT_INTERVAL);
        if due {
            self.notify_systemd();
        }
        // The peer cannot take over from a node that runs, so giving up would only cause an outage.
        let outlasts_disk = || self.consensus.is_disk_full() && self.votes_in_pair();
        let fatal = self.consensus.status().fatal.filter(|_| !self.retired && !outlasts_disk());
        if due && (self.consensus.fit().is_ok() || outlasts_disk()) {
            self.last_heartbeat = Some(now);
            self.send_to_keeper(ToKeeper::Alive);
        }
        if let Some(why) = fatal {
            self.retired = true;
            self.send_to_keeper(ToKeeper::Retire { why });
        }
        self.retire_if_isolated(now);
    }

    fn retire_if_isolated(&mut self, now: VoterTime) {
        let status = self.consensus.status();
        let is_cut_off = self.apart.is_own(&status.voters);
        // The timeout follows the lease TTL if the keeper already knows that `listen` is cut off from a majority.
        let within = if is_cut_off { self.ttl() / 2 } else { MAJORITY_WITHIN };
        let is_heard = status.has_leader_contact(within) && !self.last_proposal_failed;
        let is_sought = self.keeper.as_ref().is_some_and(|keeper| keeper.lease.is_sought);
        // Giving up would only cause an outage while no other node can take over.
        let is_sought = is_sought && !self.keeps_running() && !self.votes_in_pair();
        if self.isolation.update(is_heard, is_sought, is_cut_off, now) {
            let why = match is_cut_off {
                true => {
                    "this node's `listen` network is down and it reaches the other nodes only over `links`. They \
                     have a leader and will take over its packages"
                }
                false => {
                    "this node reaches the leader only over UDP, so it cannot report failures. Check whether a \
                     firewall is blocking the TCP port or the network is dropping full-size packets (MTU)"
                }
            };
            self.send_to_keeper(ToKeeper::Retire { why: why.to_owned() });
        }
    }

    /// The cluster's lease duration.
    pub(super) fn ttl(&self) -> Duration {
        self.consensus.read(|state| state.cluster.as_ref().map_or(MAJORITY_WITHIN, |c| c.profile.ttl().duration()))
    }

    /// Sends systemd a status line and a watchdog keep-alive. Called per heartbeat, since the loop runs far more often.
    fn notify_systemd(&self) {
        let (leader, lease) =
            (self.consensus.status().leader.map(|(id, _)| id), self.present_keeper().map(|k| &k.lease));
        let sentence = self.consensus.read(|state| super::self_report::sentence(state, self.me, leader, lease));
        self.platform.turned(&sentence);
    }

    pub(super) fn send_to_keeper(&self, frame: ToKeeper) {
        // The channel is unbounded. Frames are dropped while the keeper is detached, but attaching resends all state.
        let _ = self.keeper_host.keeper.try_send(frame);
    }

    /// The keeper, unless it has been disconnected for longer than an upgrade or a reconnection takes.
    pub(super) fn present_keeper(&self) -> Option<&Welcome> {
        let now = self.platform.now();
        let is_away = self.detached.is_some_and(|since| now.since(since) >= KEEPER_BACK_WITHIN);
        self.keeper.as_ref().filter(|_| !is_away)
    }

    fn attached(&mut self, welcome: Welcome) {
        self.detached = None;
        self.last_keeper_message = self.platform.now();
        self.keeper_waits = None;
        // Requests from before this connection either never reached a keeper or lost their response.
        self.keeper_host.ops.fail_pending();
        self.reset_failure_detection();
        let keeper_restarted = self.keeper.as_ref().is_some_and(|old| old.nonce != welcome.nonce);
        if keeper_restarted {
            let lost = self.keeper.take().and_then(|old| old.lease.session);
            lost.into_iter().chain([SessionId::NONE]).for_each(|session| self.session_over(session));
        }
        self.apart = LinkOnlyPeers::new(&welcome.lease.apart, self.platform.now());
        let first = self.keeper.is_none();
        self.keeper_host.ops.adopt_pids(&welcome.running);
        if welcome.version >= UPGRADES && welcome.program != crate::engine::level::program_version() {
            self.send_to_keeper(ToKeeper::Upgrade);
        }
        self.keeper = Some(welcome);
        self.configured = None;
        self.infrastructure.sent = None;
        self.keep_running = Relay::default();
        (self.peer_watch.relayed, self.peer_watch.demotion_awaited) = (LogIndex(0), None);
        self.configure();
        let whole = self.consensus.read(Knowledge::of);
        self.send_to_keeper(ToKeeper::Learn(Learn::Whole(whole)));
        self.last_heartbeat = None;
        self.retired = false;
        self.set_leaving(false);
        self.left = false;
        if first && self.is_supervising {
            self.adopt_running();
        } else if !keeper_restarted {
            self.report_missed_exits();
        }
    }

    fn set_leaving(&mut self, is_leaving: bool) {
        self.leaving = is_leaving;
        self.keeper_host.ops.is_keeper_leaving.store(is_leaving, std::sync::atomic::Ordering::Relaxed);
    }

    fn handle_keeper_message(&mut self, frame: FromKeeper) {
        self.last_keeper_message = self.platform.now();
        match frame {
            FromKeeper::Welcome(welcome) => self.attached(welcome),
            FromKeeper::Lease(lease) => self.lease(lease),
            // The keeper enforces the deadline itself, and kills whatever still runs then.
            FromKeeper::Leaving { within: _ } => self.set_leaving(true),
            FromKeeper::Silent { session, since } => self.session_unresponsive(session, since),
            FromKeeper::Heard { session } => self.session_recovered(session),
            // `after` is only for the keeper's log. The leader's collector measures with the leader's clock.
            FromKeeper::Agreed { session, voter, incarnation, after: _ } => self.agreed(session, voter, incarnation),
            FromKeeper::WantsVoterUp => self.wants_voter_up = true,
            FromKeeper::KeepRunning(report) => self.keep_running.report = Some(report),
            FromKeeper::Exited { place, exit, left_others } => {
                self.ended(&place, Some(exit));
                self.exited(&place, exit, left_others);
            }
            FromKeeper::Lapsed { place, why } => {
                self.ended(&place, None);
                self.lapsed(&place, &why);
            }
            FromKeeper::Done { id, outcome } => self.keeper_host.ops.done(id, outcome),
            FromKeeper::Note { package, text } => self.note(package.as_ref(), &text),
        }
    }

    fn lease(&mut self, lease: LeaseView) {
        let over = lease.session.filter(|_| lease.over);
        self.apart = LinkOnlyPeers::new(&lease.apart, self.platform.now());
        if let Some(keeper) = self.keeper.as_mut() {
            keeper.lease = lease;
        }
        over.into_iter().for_each(|session| self.session_over(session));
    }

    /// Notifies the supervisors that a session's resources are down. `SessionId::NONE` selects the every-node
    /// resources, which stop when the keeper exits.
    fn session_over(&mut self, session: SessionId) {
        self.duties_computed_for = None;
        let now = self.platform.now();
        self.inspections.soon(now);
        let under = |part: &Part| (part.on == On::EveryNode) == (session == SessionId::NONE);
        let runners = self.runners.iter_mut().filter(|(part, _)| under(part));
        runners.for_each(|(_, runner)| runner.session_over(session, now));
    }

    fn note(&self, package: Option<&PackageName>, text: &str) {
        tracing::info!(package = package.map(PackageName::as_str), "keeper: {text}");
        if let Some(package) = package {
            self.keeper_host.ops.note(package, text);
            self.platform.log_line(package, text);
        }
    }

    /// Sends the keeper its cluster configuration, if that has changed.
    fn configure(&mut self) {
        let Some(keeper) = &self.keeper else { return };
        let told =
            self.consensus.read(|state| super::keeper_configuration::configuration(state, self.me, &keeper.lease));
        let Some(mut wanted) = told else { return };
        // An older keeper cannot decode it, and keeps the next longer lease until it is upgraded.
        if wanted.profile == Profile::Fastest && keeper.version < STEERS {
            wanted.profile = Profile::Fast;
        }
        // Below level 5, a node that has lost its `listen` network must also lose Raft, or it would keep its packages.
        if !self.dials_links && self.consensus.read(|state| state.level >= Level::FIFTH) {
            self.dials_links = true;
            self.peers.set_addresses(wanted.peers.clone());
        }
        if self.configured.as_ref() != Some(&wanted) {
            self.dials_links = false;
            self.configured = Some(wanted.clone());
            self.send_to_keeper(ToKeeper::Configure(wanted));
        }
    }

    /// Reports the keeper's state in the log, including its `VoterUp` and its session (rules 4, 5, 9 and 11).
    fn report_node_state(&mut self) {
        let http = self.consensus.read(|state| super::self_report::http(state, self.me, self.http));
        http.into_iter().for_each(|command| self.propose("http".to_owned(), command));
        // A session registered for an absent keeper would never get a lease.
        let Some(keeper) = self.present_keeper() else { return };
        let (nonce, clean) = (keeper.nonce, keeper.clean);
        let lease = keeper.lease.clone();
        let voter_up =
            self.consensus.read(|state| super::self_report::voter_up(state, self.me, nonce, self.wants_voter_up));
        if let Some(command) = voter_up {
            self.wants_voter_up = false;
            self.propose("voter-up".to_owned(), command);
        }
        let retime = self.consensus.read(|state| super::self_report::retime(state, self.me, &lease));
        retime.into_iter().for_each(|command| self.propose("lease time".to_owned(), command));
        let watchdog = self.consensus.read(|state| super::self_report::watchdog(state, self.me, &lease));
        watchdog.into_iter().for_each(|command| self.propose("watchdog".to_owned(), command));
        let interfaces =
            self.consensus.read(|state| super::self_report::interfaces(state, self.me, &lease, &self.pings));
        interfaces.into_iter().for_each(|command| self.propose("interfaces".to_owned(), command));
        if self.leaving {
            let (session, now) = (self.session(), self.platform.now());
            let is_renewal_due = self
                .shutdown_reported_at
                .is_none_or(|at| now.since(at) >= super::self_report::SHUTDOWN_REPORT_INTERVAL);
            if let Some(command) =
                self.consensus.read(|state| super::self_report::ending(state, session, is_renewal_due))
            {
                self.shutdown_reported_at = Some(now);
                self.propose("ending".to_owned(), command);
            }
        }
        let keys = self.consensus.read(|state| super::self_report::have_keys(state, self.me, nonce, &lease));
        keys.into_iter().for_each(|command| self.propose("have-keys".to_owned(), command));
        self.report_owed_stops();
        // A new session would make the peer promote a node that has just given up its vote.
        let has_departed = self.leaving && self.consensus.read(|state| state.two_node.on);
        if clean && !has_departed && self.session_tracker.may_register(self.platform.now()) {
            let register = self.consensus.read(|state| super::self_report::register(state, self.me, nonce, &lease));
            let register = register.filter(|_| !self.has_unstopped_services() && !self.peer_may_be_standalone());
            register.into_iter().for_each(|command| self.propose("register".to_owned(), command));
        }
    }

    pub(super) fn publish(&self) {
        let keeper = self.present_keeper();
        let mut lease = keeper.map(|k| k.lease.clone()).unwrap_or_default();
        // A frozen keeper cannot report that its lease has expired.
        if self.platform.now().since(self.last_keeper_message)
            > lease.left.duration() + super::leading::KEEPER_SILENCE_MAX
        {
            lease.left = Millis(0);
        }
        let local = Local {
            node: self.me,
            agent_version: crate::engine::level::program_version().to_owned(),
            keeper_version: keeper.map(|k| k.program.clone()),
            keeper_waits: self.keeper_waits.clone(),
            scheduling: keeper.map(|k| k.scheduling.clone()),
            lease,
            silent: self.reported_silent(),
            arriving: self.session_tracker.arriving(self.platform.now()),
            unleased: self.session_tracker.unleased(self.platform.now()),
            newest: self.session_tracker.newest(),
        };
        self.view.set(Published {
            local,
            notes: self.notes.clone(),
            waits: self.stalled_change.shown(),
            peer_overdue: self.peer_watch.overdue,
            peer_warning: self.absent_peer.warning().or_else(|| self.peer_watch.warning()),
            is_split: matches!(self.absent_peer, AbsentPeer::Split { .. }),
            registered: self.solitude.registered,
            live: self.live_packages(),
        });
    }

    /// The keeper's session, if it is in the log and its lease has not ended.
    pub(super) fn session(&self) -> Option<SessionId> {
        let keeper = self.keeper.as_ref()?;
        let nonce: Nonce = keeper.nonce;
        if keeper.lease.over {
            return None;
        }
        let in_log = |id: &SessionId| self.consensus.read(|s| s.sessions.get(id).is_some_and(|x| x.nonce == nonce));
        keeper.lease.session.filter(in_log)
    }

    /// Proposes a command in the background, unless one with the same key is still in progress.
    pub(super) fn propose(&mut self, key: String, command: Command) {
        if !self.in_flight.begin(&key, self.platform.now()) {
            return;
        }
        let entry = self.entry(command);
        let (consensus, back) = (self.consensus.clone(), self.to_self.clone());
        spawn::<P>(async move {
            let result = consensus.submit(entry, PROPOSAL_WITHIN).await;
            let succeeded = was_accepted(&key, &result);
            let _ = back.send(AgentEvent::Log { answers: result.is_ok() }).await;
            // Until this node has applied the entry, the command still appears due, and a lagging node would flood the log.
            if let Ok(committed) = result {
                let _ = consensus.applied(committed.index, PROPOSAL_WITHIN).await;
            }
            let _ = back.send(AgentEvent::Finished { key, succeeded }).await;
        });
    }

    /// Wraps a command in a log entry with this agent as its author.
    pub(super) fn entry(&self, command: Command) -> Entry {
        let name = self.consensus.read(|s| s.nodes.get(&self.me).map(|n| n.name.to_string()));
        Entry { wall: self.platform.wall(), by: format!("agent@{}", name.unwrap_or_default()), command }
    }
}

/// Whether the event is a lease update or a probe. These are frequent, and affect duties only through the log or the
/// session.
fn is_routine(event: &AgentEvent) -> bool {
    match event {
        AgentEvent::Keeper(KeeperEvent::Said(frame)) => {
            matches!(**frame, FromKeeper::Lease(_) | FromKeeper::Done { outcome: OperationOutcome::Reached(_), .. })
        }
        AgentEvent::PeerProbed { .. } | AgentEvent::AbsentPeerProbed(_) => true,
        _ => false,
    }
}

/// Whether everything that a known leader committed is applied here. Without a leader nothing is known to be current.
fn caught_up(status: &RaftStatus) -> bool {
    status.leader.is_some() && status.committed.is_some() && status.applied >= status.committed
}

fn was_accepted(key: &str, result: &Result<Committed, ProposeError>) -> bool {
    match result {
        Ok(committed) => {
            tracing::debug!(key, ?committed, "proposal committed");
            !matches!(committed.reply, Reply::Rejected(_))
        }
        Err(error) => {
            tracing::debug!(key, %error, "proposal failed");
            false
        }
    }
}
