//! The node agent: an event loop that connects Raft, the keeper, the planner and the package supervisors.
//!
//! `event_loop` routes events to five components, each with private state:
//!
//! - `keeper`: the connection to the keeper, and its view of leases and sessions.
//! - `packages`: the supervisors of this node's packages.
//! - `node`: this node's reports about itself.
//! - `pair`: two-node mode.
//! - `leader`: the leader's duties.
//!
//! They share `context`, `schedule` and `tasks`, and publish a `view`. `definition_pause` combines new definitions for them. The rest
//! of the agent runs outside the loop:
//!
//! - `operations`: starts, stops and checks of resources. `fencing`: fence agents. `outages`: records downtime.
//! - `interlock`: postpones the agent's own restarts during fencing.
//! - `requests`: answers to the API and to other agents. [`ask`]: the messages between agents.
//! - [`platform`]: the interface to the operating system.

pub mod ask;
pub mod platform;

mod context;
mod definition_pause;
mod event_loop;
mod fencing;
mod interlock;
mod keeper;
mod leader;
mod node;
mod operations;
mod outages;
mod packages;
mod pair;
mod requests;
mod schedule;
mod tasks;
mod view;

use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft::{AsyncRuntime, Instant};

use self::ask::{AgentRequest, AgentResponse};
use self::context::Context;
use self::definition_pause::DefinitionPause;
use self::event_loop::{Event, EventLoop};
use self::fencing::Fencer;
use self::keeper::KeeperConnection;
use self::leader::{Leader, MemberVersions};
use self::node::NodeReports;
use self::operations::{KeeperHost, Ops};
use self::packages::LocalPackages;
use self::pair::{Pair, Takeover};
use self::platform::Platform;
use self::tasks::Tasks;
use self::view::LocalView;
use crate::engine::base::codec;
use crate::engine::lease::Rules;
use crate::engine::model::level::ProgramVersion;
use crate::engine::{LogIndex, NodeId, WallMillis};
use crate::keeper_protocol::link::{KeeperEvent, KeeperLink};
use crate::keeper_protocol::{Op, OperationOutcome, ToKeeper};
use crate::package::NodeName;
use crate::raft::{Consensus, Failure};

/// How long to wait for a retiring keeper to stop its resources. After that, the kernel timers stop them.
const RETIRED_WITHIN: Duration = Duration::from_secs(60);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// The components from which an agent is started.
pub struct Parts<P: Platform> {
    pub me: NodeId,
    pub name: NodeName,
    /// The address at which other nodes reach this one.
    pub address: SocketAddr,
    /// The plain HTTP address, if any.
    pub http: Option<SocketAddr>,
    pub platform: P,
    /// The transport to other nodes.
    pub peers: P::Peers,
    /// A running Raft instance.
    pub consensus: Consensus<P::Rt, P::Peers>,
    pub keeper: KeeperLink,
    /// The lease rules that the leader's collectors enforce. Always all of them, except that simulations drop one.
    pub rules: Rules,
}

/// A handle to a running agent. It is cheap to clone, because the router does that several times for each request.
pub struct Agent<P: Platform> {
    pub me: NodeId,
    name: NodeName,
    address: SocketAddr,
    pub consensus: Consensus<P::Rt, P::Peers>,
    pub platform: P,
    view: LocalView,
    keeper_host: Arc<KeeperHost<P>>,
    fencer: Arc<Fencer<P>>,
    takeover: Arc<Takeover<P>>,
    peers: P::Peers,
    programs: MemberVersions,
    /// Held while `pkgctl sync` replaces files on this node.
    syncing: Arc<futures::lock::Mutex<()>>,
}

impl<P: Platform> Clone for Agent<P> {
    fn clone(&self) -> Self {
        Self {
            me: self.me,
            name: self.name.clone(),
            address: self.address,
            consensus: self.consensus.clone(),
            platform: self.platform.clone(),
            view: self.view.clone(),
            syncing: self.syncing.clone(),
            keeper_host: self.keeper_host.clone(),
            fencer: self.fencer.clone(),
            takeover: self.takeover.clone(),
            peers: self.peers.clone(),
            programs: self.programs.clone(),
        }
    }
}

impl<P: Platform> Agent<P> {
    /// Starts the event loop and returns a handle to it.
    pub fn start(parts: Parts<P>) -> Self {
        let Parts { me, name, address, http, platform, peers, consensus, keeper, rules } = parts;
        let view = LocalView::default();
        let programs = MemberVersions::default();
        let tasks = Tasks::default();
        let keeper_host =
            KeeperHost { platform: platform.clone(), ops: Ops::default(), keeper: keeper.to, tasks: tasks.clone() };
        let fencer = Fencer {
            me,
            platform: platform.clone(),
            peers: peers.clone(),
            consensus: consensus.clone(),
            successes: Default::default(),
            interlock: Default::default(),
        };
        let takeover = Takeover::new(fencer.clone(), view.clone(), tasks.clone());
        let (sender, events) = async_channel::unbounded();
        let cx = Arc::new(Context::new(fencer.clone(), keeper_host.clone(), sender));
        forward_events(&cx, keeper.from);
        let event_loop = EventLoop {
            view: view.clone(),
            keeper: KeeperConnection::new(cx.clone()),
            node: NodeReports::new(cx.clone(), http),
            packages: LocalPackages::new(cx.clone()),
            pair: Pair::new(cx.clone(), takeover.clone()),
            leader: Leader::new(cx.clone(), rules, programs.clone()),
            definition_pause: DefinitionPause::default(),
            cx,
        };
        tasks.spawn::<P::Rt>("event loop", event_loop.run(events));
        Self {
            me,
            name,
            address,
            consensus,
            platform,
            view,
            keeper_host: Arc::new(keeper_host),
            fencer: Arc::new(fencer),
            takeover: Arc::new(takeover),
            peers,
            programs,
            syncing: Arc::default(),
        }
    }

    /// Waits until a task has failed without which the agent cannot work, and returns its name.
    pub(crate) async fn task_failed(&self) -> &'static str {
        self.keeper_host.tasks.failed().await
    }

    /// Waits until an entry beyond `after` is applied.
    pub(crate) async fn entry_after(&self, after: LogIndex) {
        const ANY_LONG_TIME: Duration = Duration::from_hours(1);
        while self.consensus.applied_after(after, ANY_LONG_TIME).await <= after {}
    }

    /// This node's wall clock.
    pub fn wall(&self) -> WallMillis {
        self.platform.wall()
    }

    /// Handles an encoded request from another agent.
    pub async fn answer(&self, body: &[u8]) -> Vec<u8> {
        let answer = match codec::decode(body) {
            Ok(AgentRequest::Reach { keepers }) => self.reach(keepers.into_iter().collect()).await,
            Ok(AgentRequest::Waits) => AgentResponse::Waits(self.view.get().waits),
            Ok(AgentRequest::Raft) => AgentResponse::Raft(Box::new(self.consensus.status())),
            Ok(AgentRequest::TestGateways) => AgentResponse::GatewaysTested(self.test_own_gateways().await),
            Ok(AgentRequest::OutlastsStall) => AgentResponse::OutlastsStall(self.view.get().outlasts_stall),
            Ok(AgentRequest::HandOver { to }) => self.hand_over(to).await,
            Ok(AgentRequest::Program { known }) => {
                self.programs.replace_all(known, self.consensus.read(|state| state.level));
                AgentResponse::Program(ProgramVersion::this())
            }
            Ok(AgentRequest::Examine(package)) => AgentResponse::Examined(self.examine_here(*package).await),
            Ok(AgentRequest::Diagnose { logs }) => AgentResponse::Diagnosed(Box::new(self.diagnose_here(logs).await)),
            Ok(AgentRequest::ListFiles { key }) => AgentResponse::Files(self.list_files_here(key).await),
            Ok(AgentRequest::Sync(request)) => AgentResponse::Sync(Box::new(self.answer_sync(*request).await)),
            Ok(AgentRequest::RollOutput { run }) => {
                self.own_roll_output(run).await.map_or_else(|why| AgentResponse::No { why }, AgentResponse::RollOutput)
            }
            Ok(AgentRequest::Log { package, window }) => {
                let part = self.masked_log(&package, window).await;
                part.map_or_else(|e| AgentResponse::No { why: e.to_string() }, AgentResponse::Log)
            }
            Ok(AgentRequest::Journal { package, window }) => {
                let part = self.masked_journal(&package, window).await;
                part.map_or_else(|why| AgentResponse::No { why }, AgentResponse::Journal)
            }
            Ok(AgentRequest::Lineage(package)) => AgentResponse::Lineage(self.platform.lineage(*package).await),
            Ok(AgentRequest::Save(package)) => AgentResponse::Saved(self.platform.save_copy(*package).await),
            Ok(AgentRequest::Adopt(adoption)) => {
                let result = self.platform.adopt_copy(*adoption).await;
                result.map_or_else(|why| AgentResponse::No { why }, AgentResponse::Adopted)
            }
            Ok(AgentRequest::Reload { package, resource, signal }) => {
                let result = self.reload_here(&package, &resource, signal).await;
                result.map_or_else(|why| AgentResponse::No { why }, AgentResponse::Reloaded)
            }
            Ok(AgentRequest::Measure { over }) => {
                self.measure_here(over).await.map_or_else(|why| AgentResponse::No { why }, AgentResponse::Measured)
            }
            Ok(AgentRequest::Fence(ask)) => AgentResponse::Fence(self.fencer.answer(ask).await),
            Ok(AgentRequest::EndNode { node, action, begun }) => match self.fencer.interlock.hold() {
                Some(_hold) => AgentResponse::Fence(self.fencer.fence_from_here(node, action, begun).await),
                None => AgentResponse::No { why: interlock::RESTARTING.to_owned() },
            },
            Err(error) => AgentResponse::No { why: error.to_string() },
        };
        codec::encode(&answer)
    }

    /// An error with upgrade instructions, if the member's version is too old for this cluster.
    pub(crate) fn too_old(&self, node: NodeId) -> Option<String> {
        let level = self.consensus.read(|state| state.level);
        let program = self.programs.too_old(node, level)?;
        let name = self.consensus.read(|state| state.name_of(node));
        Some(format!(
            "{name} runs pkgctl {}, which is too old for this cluster's data format: install {} or later on it and \
             restart its agent",
            program.version,
            level.release()
        ))
    }

    /// Waits for a fatal Raft failure, has the keeper stop its resources gracefully and stop renewing, and returns the
    /// failure. An absent keeper is not waited for. The wait for a hung one is bounded, since the kernel enforces its
    /// lease.
    pub async fn retired(&self) -> Failure {
        let failure = self.consensus.failed().await;
        self.outlast_failed_disk().await;
        let _ = self.keeper_host.keeper.send(ToKeeper::Retire { why: failure.why.clone() }).await;
        let deadline = <P::Rt as AsyncRuntime>::Instant::now() + RETIRED_WITHIN;
        while self.has_lease() && <P::Rt as AsyncRuntime>::Instant::now() < deadline {
            P::Rt::sleep(POLL_INTERVAL).await;
        }
        failure
    }

    fn has_lease(&self) -> bool {
        let local = self.view.get().local;
        local.keeper_version.is_some() && local.lease.is_live()
    }

    async fn reach(&self, nodes: Vec<NodeId>) -> AgentResponse {
        match self.keeper_host.execute(Op::Reach { nodes }).await {
            OperationOutcome::Reached(reached) => AgentResponse::Reached(reached),
            OperationOutcome::Failed { why } | OperationOutcome::Refused { why } => AgentResponse::No { why },
            OperationOutcome::Ok
            | OperationOutcome::Started { .. }
            | OperationOutcome::Ran { .. }
            | OperationOutcome::Sets(_) => AgentResponse::No { why: "unexpected response from the keeper".to_owned() },
        }
    }
}

/// Forwards the events of the keeper and of Raft to the loop.
fn forward_events<P: Platform>(cx: &Arc<Context<P>>, from_keeper: async_channel::Receiver<KeeperEvent>) {
    const KEEPER_LINK: &str = "keeper connection";
    cx.spawn(KEEPER_LINK, |cx| async move {
        while let Ok(event) = from_keeper.recv().await {
            cx.send(Event::Keeper(event));
        }
        cx.keeper_host.tasks.report_failure(KEEPER_LINK);
    });
    let mut changes = cx.consensus.changes();
    cx.spawn("log subscription", |cx| async move {
        while let Some(step) = changes.next().await {
            cx.send(Event::Applied(step));
        }
    });
    let mut leadership = cx.consensus.leadership();
    cx.spawn("leadership watch", |cx| async move {
        while leadership.changed().await {
            cx.send(Event::Raft);
        }
    });
}
