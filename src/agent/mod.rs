//! The node agent: an event loop that connects Raft, the keeper, the planner and the package supervisors.
//!
//! - [`platform`]: the agent's interface to the operating system.
//! - `event_loop`: the main loop. `self_report` reports the keeper's state, `runner` drives supervisors, and `leading` does the
//!   leader's work.
//! - `parts`: which supervisors this node needs and their desired state. `everywhere`: status of resources that run on every node.
//! - `isolation`: detects nodes that are cut off from Raft while their keeper is still reachable.
//! - `reverted`: readmits followers that have lost acknowledged log entries.
//! - `handovers`: tracks packages that other nodes release gracefully.
//! - `keeper_configuration`: the cluster configuration sent to the keeper. `ops`: keeper requests and their responses.
//! - `in_flight`: limits operations in progress to one per key.
//! - `leadership`: step-downs and elections requested by an operator. `stalled_change`: why a cluster change is pending.
//! - `versions`: each member's pkgctl version. `session_tracker`: which nodes are ready to start packages.
//! - `link_debounce`: debounces network interface status.
//! - `check`: health checks. `examine`: checks a package's prerequisites on its nodes. `tuning`: latency measurements.
//! - `containment`: inspections of running resources. `lifecycle`: starts and stops, with cleanup outside the leash.
//! - `replica`: starts and stops replicated resources. `replication`: keeps their in-sync sets current.
//! - `hooks`: commands for changes of this node's role in a package. `hook_runs`: their execution and results.
//! - `interrupt`: ends probes and host checks before a stop.
//! - `readiness`: periodic checks that this node could start its packages.
//! - `devices`: waits for devices that appear late at boot. `units`: binds systemd services to their leases in advance.
//! - `secrets`: values from files in the environment of commands. `log`: package logs with secrets masked.
//! - `rollout`: reports the stages of updates and restarts. `processes`: `reload` and `exec`.
//! - `diagnostics`: each node's report for `pkgctl doctor`.
//! - `fencing`: runs fence agents on this node or on other members. `power_status`: tests their answers.
//! - `two_node`: watches the peer in two-node mode. `auto_fence`: fences it. `takeover`: continues without it. `alone`: supervises
//!   packages until then.
//! - `peer_report`: decides which node has lost the `listen` network.
//! - [`ask`]: requests between agents. `view`: state published by the loop. `backend`: the API backend.

pub mod ask;
mod compat;
pub mod platform;

mod alone;
mod auto_fence;
mod backend;
mod check;
mod containment;
mod devices;
mod diagnostics;
mod event_loop;
mod everywhere;
mod examine;
mod fence_probes;
mod fencing;
mod handovers;
mod hook_runs;
mod hooks;
mod in_flight;
mod infrastructure;
mod interrupt;
mod isolation;
mod keep_running;
mod keeper_configuration;
mod leadership;
mod leading;
mod lifecycle;
mod link_debounce;
mod log;
mod ops;
mod owed_stops;
mod parts;
mod peer_report;
mod ping;
mod power_status;
mod probes;
mod processes;
mod readiness;
mod replica;
mod replication;
mod reverted;
mod rollout;
mod runner;
mod secrets;
mod self_report;
mod session_tracker;
mod sole_voter;
mod stalled_change;
mod steering;
mod takeover;
mod tuning;
mod two_node;
mod unit_events;
mod units;
mod versions;
mod view;

use std::net::SocketAddr;
use std::time::Duration;

use openraft::{AsyncRuntime, Instant};

use self::ask::{AgentRequest, AgentResponse};
use self::event_loop::{AgentEvent, EventLoop};
use self::fencing::Fencer;
use self::ops::{KeeperHost, Ops};
use self::platform::Platform;
use self::takeover::Takeover;
use self::versions::MemberVersions;
use self::view::LocalView;
use crate::engine::lease::Rules;
use crate::engine::level::ProgramVersion;
use crate::engine::{NodeId, WallMillis, codec};
use crate::keeper_protocol::link::KeeperLink;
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

/// A handle to a running agent.
pub struct Agent<P: Platform> {
    pub me: NodeId,
    name: NodeName,
    address: SocketAddr,
    pub consensus: Consensus<P::Rt, P::Peers>,
    pub platform: P,
    view: LocalView,
    keeper_host: KeeperHost<P>,
    fencer: Fencer<P>,
    takeover: Takeover<P>,
    peers: P::Peers,
    programs: MemberVersions,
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
        let view = LocalView::default();
        let keeper_host =
            KeeperHost { platform: parts.platform.clone(), ops: Ops::default(), keeper: parts.keeper.to.clone() };
        let fencer = Fencer {
            me: parts.me,
            platform: parts.platform.clone(),
            peers: parts.peers.clone(),
            consensus: parts.consensus.clone(),
        };
        let agent = Self {
            me: parts.me,
            name: parts.name.clone(),
            address: parts.address,
            consensus: parts.consensus.clone(),
            platform: parts.platform.clone(),
            view: view.clone(),
            keeper_host: keeper_host.clone(),
            takeover: Takeover::new(fencer.clone(), view),
            fencer,
            peers: parts.peers.clone(),
            programs: MemberVersions::default(),
        };
        let from_keeper = parts.keeper.from.clone();
        let mut changes = parts.consensus.changes();
        let mut progress = parts.consensus.leadership();
        let event_loop = EventLoop::new(parts, keeper_host, agent.takeover.clone(), agent.programs.clone());
        let to_loop = event_loop.to_self.clone();
        pump::<P, _>(from_keeper, to_loop.clone(), AgentEvent::Keeper);
        let to_follow = to_loop.clone();
        spawn::<P>(async move {
            while let Some(step) = changes.next().await {
                if to_follow.send(AgentEvent::Changed(step)).await.is_err() {
                    return;
                }
            }
        });
        spawn::<P>(async move {
            while progress.changed().await {
                if to_loop.send(AgentEvent::Raft).await.is_err() {
                    return;
                }
            }
        });
        spawn::<P>(event_loop.run());
        agent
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
            Ok(AgentRequest::HandOver { to }) => self.hand_over(to).await,
            Ok(AgentRequest::Program { known }) => {
                self.programs.replace_all(known, self.consensus.read(|state| state.level));
                AgentResponse::Program(ProgramVersion::this())
            }
            Ok(AgentRequest::Examine(package)) => AgentResponse::Examined(self.examine_here(*package).await),
            Ok(AgentRequest::Diagnose { logs }) => AgentResponse::Diagnosed(Box::new(self.diagnose_here(logs).await)),
            Ok(AgentRequest::Log { package, window }) => {
                let part = self.masked_log(&package, window).await;
                part.map_or_else(|e| AgentResponse::No { why: e.to_string() }, AgentResponse::Log)
            }
            Ok(AgentRequest::Reload { package, resource, signal }) => {
                let result = self.reload_here(&package, &resource, signal).await;
                result.map_or_else(|why| AgentResponse::No { why }, AgentResponse::Reloaded)
            }
            Ok(AgentRequest::Measure { over }) => {
                self.measure_here(over).await.map_or_else(|why| AgentResponse::No { why }, AgentResponse::Measured)
            }
            Ok(AgentRequest::Fence(ask)) => AgentResponse::Fence(self.fencer.answer(ask).await),
            Ok(AgentRequest::EndNode { node, action, begun }) => {
                AgentResponse::Fence(self.fencer.fence_from_here(node, action, begun).await)
            }
            Err(error) => AgentResponse::No { why: error.to_string() },
        };
        codec::encode(&answer)
    }

    /// An error with upgrade instructions, if the member's version is too old for this cluster.
    pub fn too_old(&self, node: NodeId) -> Option<String> {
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
        self.outlast_full_disk().await;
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

/// Spawns a detached task, which reports its result as an event or ends with the agent.
fn spawn<P: Platform>(task: impl Future<Output = ()> + Send + 'static) {
    drop(P::Rt::spawn(task));
}

/// Forwards a channel's items to the event loop.
fn pump<P: Platform, T: Send + 'static>(
    from: async_channel::Receiver<T>,
    to: async_channel::Sender<AgentEvent>,
    wrap: fn(T) -> AgentEvent,
) {
    spawn::<P>(async move {
        while let Ok(item) = from.recv().await {
            if to.send(wrap(item)).await.is_err() {
                return;
            }
        }
    });
}
