//! Routes events to the agent's components, and then advances the components in a fixed order. Anything that waits, such as a keeper
//! operation or a proposal, runs in a task whose result returns as an event.
//!
//! An agent acts only after catching up with a leader's commit index, because stale state could interrupt a healthy
//! package. The exception is a node of a pair that has lost its peer.

use std::sync::Arc;
use std::time::Duration;

use openraft::AsyncRuntime;

use super::context::{Context, Pass};
use super::definition_pause::DefinitionPause;
use super::keeper::{HEARTBEAT_INTERVAL, KeeperConnection};
use super::leader::{Leader, LeaderEvent};
use super::node::{NodeEvent, NodeReports};
use super::packages::{LocalPackages, PackageEvent};
use super::pair::{Pair, PairEvent};
use super::platform::{Audit, Platform};
use super::schedule::{Task, Timer};
use super::view::{LocalView, Published};
use crate::api::local::LiveState;
use crate::engine::lease::Learn;
use crate::engine::model::changed::Changed;
use crate::keeper_protocol::link::KeeperEvent;
use crate::keeper_protocol::{FromKeeper, Hosts, ToKeeper, Welcome};
use crate::raft::RaftStatus;

/// The maximum number of queued events to handle before the next pass.
const BATCH_MAX: usize = 256;
const WAIT_MIN: Duration = Duration::from_millis(1);

/// An input to the event loop.
#[derive(Debug)]
pub(crate) enum Event {
    Keeper(KeeperEvent),
    /// The replicated state has changed.
    Applied(Learn),
    /// The Raft role, leader or progress has changed.
    Raft,
    /// The addresses of host names.
    Resolved(Hosts),
    /// The outcome of this node's latest proposal.
    Proposed {
        is_committed: bool,
    },
    Finished {
        task: Task,
        succeeded: bool,
    },
    Node(NodeEvent),
    Package(PackageEvent),
    Pair(PairEvent),
    Leader(LeaderEvent),
}

pub(super) struct EventLoop<P: Platform> {
    pub cx: Arc<Context<P>>,
    pub view: LocalView,
    pub keeper: KeeperConnection<P>,
    pub node: NodeReports<P>,
    pub packages: LocalPackages<P>,
    pub pair: Pair<P>,
    pub leader: Leader<P>,
    pub definition_pause: DefinitionPause,
}

impl<P: Platform> EventLoop<P> {
    /// Runs until the agent is dropped.
    pub(super) async fn run(mut self, events: async_channel::Receiver<Event>) {
        let mut is_current = false;
        self.cx.schedule().mark_all();
        loop {
            match P::Rt::timeout(self.wait(), events.recv()).await {
                Ok(Ok(event)) => self.route(event),
                Ok(Err(_closed)) => return,
                Err(_elapsed) => {}
            }
            for event in std::iter::from_fn(|| events.try_recv().ok()).take(BATCH_MAX) {
                self.route(event);
            }
            let pass = self.next_pass(is_current);
            is_current = pass.is_current;
            self.advance(&pass);
            self.publish();
            if self.cx.platform.audit() != Audit::Off {
                self.audit(pass);
            }
        }
    }

    fn wait(&self) -> Duration {
        let schedule = self.cx.schedule();
        if schedule.has_changes() {
            return WAIT_MIN;
        }
        let next = schedule.next_deadline().map_or(HEARTBEAT_INTERVAL, |deadline| deadline.since(self.cx.now()));
        next.clamp(WAIT_MIN, HEARTBEAT_INTERVAL)
    }

    fn route(&mut self, event: Event) {
        match event {
            Event::Keeper(KeeperEvent::Attached(welcome)) => self.keeper_attached(*welcome),
            Event::Keeper(KeeperEvent::Detached) => self.keeper.detach(),
            Event::Keeper(KeeperEvent::Waits(why)) => self.keeper.set_startup_wait(why),
            Event::Keeper(KeeperEvent::Said(frame)) => self.route_frame(*frame),
            Event::Applied(step) => self.cx.send_to_keeper(ToKeeper::Learn(step)),
            Event::Raft => {}
            Event::Resolved(hosts) => self.keeper.record_addresses(hosts),
            Event::Proposed { is_committed } => self.node.record_proposal(is_committed),
            Event::Finished { task, succeeded } => {
                self.packages.task_finished(&task, succeeded);
                self.leader.task_finished(&task);
                self.cx.schedule().finish(task, succeeded, self.cx.now());
            }
            Event::Node(event) => self.node.handle(event),
            Event::Package(event) => self.packages.handle(event, &self.keeper),
            Event::Pair(event) => self.pair.handle(event),
            Event::Leader(event) => self.leader.handle(event, &mut self.keeper),
        }
    }

    fn route_frame(&mut self, frame: FromKeeper) {
        self.keeper.record_message();
        match frame {
            FromKeeper::Welcome(welcome) => self.keeper_attached(welcome),
            FromKeeper::Lease(lease) => {
                if lease.over
                    && let Some(session) = lease.session
                {
                    self.packages.session_over(session);
                }
                self.keeper.set_lease(lease);
            }
            // The keeper enforces the deadline itself, and kills whatever still runs then.
            FromKeeper::Leaving { within: _ } => self.keeper.set_leaving(true),
            FromKeeper::Silent { session, since } => self.keeper.session_unresponsive(session, since),
            FromKeeper::Heard { session } => {
                self.keeper.session_recovered(session);
                self.leader.abandon_expiry(session);
            }
            // `after` is only for the keeper's log. The leader's collector measures with the leader's clock.
            FromKeeper::Agreed { session, voter, incarnation, after: _ } => {
                self.leader.record_agreement(session, voter, incarnation);
            }
            FromKeeper::WantsVoterUp => self.node.request_voter_up(),
            FromKeeper::KeepRunning(report) => self.keeper.record_coverage(report),
            FromKeeper::Exited { place, exit, left_others } => {
                self.keeper.resource_ended(&place, Some(exit));
                self.packages.exited(&place, exit, left_others);
            }
            FromKeeper::Lapsed { place, why } => {
                self.keeper.resource_ended(&place, None);
                self.packages.lapsed(&place, &why);
            }
            FromKeeper::Done { id, outcome } => self.cx.keeper_host.ops.done(id, outcome),
            FromKeeper::Note { package, text } => self.keeper.log_note(package.as_ref(), &text),
        }
    }

    fn keeper_attached(&mut self, welcome: Welcome) {
        let attachment = self.keeper.attach(welcome);
        self.leader.keeper_attached();
        self.pair.keeper_attached();
        self.packages.keeper_attached(attachment, &self.keeper);
    }

    fn next_pass(&mut self, was_current: bool) -> Pass {
        let now = self.cx.now();
        let raft = self.cx.consensus.status();
        let is_current = was_current || has_caught_up(&raft);
        let mut changed = self.cx.consensus.take_changed();
        self.cx.read(|state| self.definition_pause.filter(&mut changed, state, now));
        self.cx.schedule().set(Timer::Definitions, self.definition_pause.wake());
        if is_current != was_current {
            changed = Changed::ALL;
        } else if self.cx.platform.audit() != Audit::WithoutRelatedPackages {
            changed = self.cx.read(|state| changed.with_related(state));
        }
        changed.merge(self.cx.schedule().take(now));
        Pass { now, raft, changed, is_current }
    }

    fn advance(&mut self, pass: &Pass) {
        let Self { keeper, node, packages, pair, leader, .. } = self;
        keeper.advance(pass);
        pair.advance(pass, keeper);
        if !packages.is_supervising() && (pass.is_current || pair.may_supervise_alone(pass, keeper)) {
            packages.begin_supervising(keeper);
        }
        packages.advance(pass, keeper, pair.is_alone());
        keeper.give_up_if_failing(pass, |keeper| packages.is_any_down(keeper));
        node.advance(pass, keeper);
        node.register(pass, keeper, || !packages.has_unstopped_services() && !pair.peer_may_be_standalone(pass));
        if packages.is_supervising() {
            node.report_peers(pass, keeper, |reported| pair.pending_power_off(reported, pass.now));
        }
        pair.fence_if_due(pass, keeper, || node.has_unanswered_pings());
        if keeper.awaits_packages() && packages.have_stopped() && !pair.awaits_demotion(pass.now, keeper) {
            keeper.confirm_packages_stopped();
        }
        leader.advance(pass, keeper);
    }

    fn publish(&self) {
        let local = self.keeper.local();
        let is_keeper_lost = self.keeper.is_lost(&local.lease);
        let quorum_loss = self.keeper.quorum_loss().cloned();
        let mut published = Published { local, is_keeper_lost, quorum_loss, ..Published::default() };
        self.leader.publish(&mut published);
        self.pair.publish(&mut published);
        if self.pair.is_leaderless() {
            published.live = self.packages.live(&self.keeper);
            // A node without packages is no loss, and fencing it lets its peer accept changes again.
            let is_serving =
                !published.live.is_empty() && published.live.iter().all(|live| live.state == LiveState::Running);
            published.outlasts_stall = is_serving && self.keeper.outlasts_stall();
        }
        self.view.set(published);
    }

    /// Panics if a pass over all packages does something that the previous pass has missed.
    fn audit(&mut self, previous: Pass) {
        if self.cx.schedule().has_changes() || self.definition_pause.wake().is_some() {
            return;
        }
        let full = Pass { changed: Changed::ALL, ..previous };
        self.cx.schedule().is_audit = true;
        self.keeper.relay_cluster(&full);
        self.packages.advance(&full, &self.keeper, self.pair.is_alone());
        self.cx.schedule().is_audit = false;
    }
}

/// Whether everything that a known leader committed is applied here. Without a leader nothing is known to be current.
fn has_caught_up(status: &RaftStatus) -> bool {
    status.leader.is_some() && status.committed.is_some() && status.applied >= status.committed
}
