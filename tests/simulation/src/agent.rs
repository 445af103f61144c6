//! Runs the production agent and consensus on a simulated machine's clock, disk and network.

use std::net::{IpAddr, Ipv4Addr, SocketAddr};
use std::pin::pin;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use futures::channel::oneshot;
use futures::future::{Either, select};
use openraft::AsyncRuntime;
use pkgctl::agent::platform::{Audit, Platform, SessionRecord};
use pkgctl::agent::{Agent, Parts};
use pkgctl::engine::membership::fence::call::CommandOutcome;
use pkgctl::engine::model::state::DatagramKey;
use pkgctl::engine::network::links::{Path, PathState};
use pkgctl::engine::replication::Observation;
use pkgctl::engine::reporting::scan::{EventStream, Scan};
use pkgctl::engine::{NodeId, Nonce, VoterTime, WallMillis};
use pkgctl::package::{CheckMethod, PackageName};
use pkgctl::package::{Occasion, Outcome, Prerequisite, Requirement};
use pkgctl::raft::{Consensus, DiskTime, Identity, Options, PeerCall, PeerError, Peers, StartError};
use pkgctl::resource::inspector::Inspector;
use pkgctl::resource::replica::Request;
use pkgctl::resource::{Credentials, OperationError, ProgramSpec, Ran};

use crate::disk::DiskFault;
use crate::inspector::SimInspector;
use crate::lasting;
use crate::link;
use crate::links;
use crate::machine::Machine;
use crate::pair::device;
use crate::plant::Plant;
use crate::process::Process;
use crate::replicated::controller;
use crate::rt::HostRt;
use crate::table::SimTable;
use crate::world::{World, now};
use test_support::Random;

/// The production agent on the simulated platform.
pub type SimAgent = Agent<SimPlatform>;

const GATEWAY: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 254));

/// The length of the intervals in which a machine's health checks all pass or all fail.
const HEALTH_INTERVAL_NS: u64 = 700_000_000;

/// The agent's interface to the simulated machine.
#[derive(Clone)]
pub struct SimPlatform {
    world: Arc<World>,
    machine: Arc<Machine>,
    inspector: Option<Arc<SimInspector>>,
}

impl Platform for SimPlatform {
    type Rt = HostRt;
    type Peers = SimPeers;

    fn now(&self) -> VoterTime {
        self.machine.times().voter
    }

    fn wall(&self) -> WallMillis {
        self.machine.wall()
    }

    fn nonce(&self) -> Nonce {
        Nonce(self.world.chance().next())
    }

    fn datagram_key(&self) -> DatagramKey {
        let mut key = [0; 32];
        key[..8].copy_from_slice(&self.world.chance().next().to_be_bytes());
        DatagramKey(key)
    }

    fn credentials(&self, _user: &str) -> Result<Credentials, OperationError> {
        Ok(Credentials { uid: 0, gid: 0, groups: Vec::new() })
    }

    fn log_file(&self, package: &PackageName) -> String {
        format!("/log/{package}.log")
    }

    async fn ask(&self, question: CheckMethod, within: Duration) -> Result<(), String> {
        if question == CheckMethod::Tcp(lasting::SERVICE) && self.machine.kernel().is_hung(&lasting::package_name()) {
            HostRt::sleep(within).await;
            return Err("the request timed out".to_owned());
        }
        HostRt::sleep(self.world.pause(100, 3_000)).await;
        // Seed by time interval and machine, so that several consecutive checks get the same result.
        let (moment, machine) = (now() / HEALTH_INTERVAL_NS, self.machine.index as u64);
        if Random::new(moment << 8 | machine).chance(self.world.fault_rates().unhealthy) {
            Err("no answer".to_owned())
        } else {
            Ok(())
        }
    }

    async fn check(&self, requirement: &Requirement, _occasion: Occasion) -> Vec<Outcome> {
        match requirement.prerequisite() {
            Some(Prerequisite::Executable(path)) if self.machine.kernel().lacks_programs => {
                vec![Outcome::Blocks(format!("{path} does not exist"), "install it".to_owned())]
            }
            Some(_) | None => Vec::new(),
        }
    }

    async fn ask_replica(&self, _package: &PackageName, pid: i32, request: Request) -> Result<Observation, String> {
        controller::exchange(&self.machine, pid, request).await
    }

    async fn run_fence_agent(&self, _agent: String, input: String, within: Duration, _whole: bool) -> CommandOutcome {
        device::run_agent(&self.world, &input, within).await
    }

    async fn host_answers(&self, address: SocketAddr) -> bool {
        let Some(host) = self.world.machines().iter().find(|machine| machine.address == address) else { return false };
        device::probe(&self.world, &self.machine, host).await
    }

    fn history(&self, scan: Scan) -> EventStream {
        self.machine.history().scan(&scan)
    }

    fn configured_links(&self) -> Option<Vec<SocketAddr>> {
        self.machine.links()
    }

    fn prepare_link(&self, link: SocketAddr) -> Result<(), String> {
        if links::has_address(&self.machine, link) { Ok(()) } else { Err("no interface has it".to_owned()) }
    }

    async fn probe_path(&self, path: Path, _tests_tcp: bool) -> PathState {
        links::probe(&self.world, &self.machine, path).await
    }

    async fn neighbours(&self, _own: IpAddr) -> Vec<IpAddr> {
        vec![GATEWAY]
    }

    async fn default_gateways(&self) -> Vec<IpAddr> {
        vec![GATEWAY]
    }

    async fn ping(&self, address: IpAddr) -> bool {
        address == GATEWAY && !self.machine.is_unplugged()
    }

    fn record_session(&self, record: Option<SessionRecord>) {
        self.machine.record_session(record);
    }

    fn recorded_session(&self) -> Option<SessionRecord> {
        self.machine.recorded_session()
    }

    async fn has_room(&self) -> bool {
        self.machine.disk.trouble() != DiskFault::Full
    }

    fn inspector(&self) -> Option<&dyn Inspector> {
        Some(&**self.inspector.as_ref()?)
    }

    /// Runs a hook, whose arguments are its package and its role.
    async fn run_uncontained(&self, command: &ProgramSpec, _within: Duration) -> Result<Ran, OperationError> {
        let [_, package, role] = &command.command[..] else {
            return Err(OperationError::Failed("not a hook".to_owned()));
        };
        let previous = self.machine.kernel().last_hooks.get(package).cloned();
        if !self.world.has(Plant::SkipsDemotion) || previous.as_deref() != Some("owner") {
            self.machine.kernel().last_hooks.insert(package.clone(), role.clone());
        }
        HostRt::sleep(self.world.pause(1_000, 200_000)).await;
        Ok(Ran { code: Some(0), how: "exit code 0".to_owned(), said: String::new() })
    }

    fn audit(&self) -> Audit {
        if self.world.has(Plant::MissesDependents) { Audit::WithoutRelatedPackages } else { Audit::On }
    }

    fn turned(&self, _status: &str) {}

    fn log_line(&self, package: &PackageName, line: &str) {
        self.world.log(format_args!("n{} {package}: {line}", self.machine.index + 1));
    }
}

/// The reason why an agent exited.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ExitReason {
    /// The agent rejected its store.
    Refused(String),
    /// Opening the store failed with an I/O error. The start is retried.
    NoDisk(String),
    /// A takeover has stopped Raft, or a pair's disk has room again, so the agent must restart.
    Takeover,
    /// The agent stopped itself after a fatal error.
    Retired {
        why: String,
        /// The cause was a disk failure other than a full disk.
        disk: bool,
    },
}

#[derive(Default)]
struct AgentState {
    agent: Option<SimAgent>,
    ended: Option<ExitReason>,
}

/// A handle to an agent process.
#[derive(Clone)]
pub struct AgentProcess {
    pub process: Arc<Process>,
    life: Arc<Mutex<AgentState>>,
}

impl AgentProcess {
    fn lock(&self) -> MutexGuard<'_, AgentState> {
        self.life.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The agent, once it is serving requests.
    pub fn agent(&self) -> Option<SimAgent> {
        self.lock().agent.clone()
    }

    /// The reason for the exit, if the agent has exited.
    pub fn ended(&self) -> Option<ExitReason> {
        self.lock().ended.clone()
    }

    /// Kills the process immediately.
    pub fn kill(&self) {
        self.process.kill();
        let agent = self.lock().agent.take();
        drop(agent);
    }

    /// Runs a future in the agent's process. None if the process is killed or the time runs out.
    pub async fn ask<T: Send + 'static>(
        &self,
        within: Duration,
        what: impl Future<Output = T> + Send + 'static,
    ) -> Option<T> {
        self.process.ask(within, what).await
    }
}

/// Starts an agent on a machine that has a store.
pub fn start(world: &Arc<World>, machine: &Arc<Machine>, disk_latency: Duration) -> AgentProcess {
    let process = Process::new(machine.ppm(), world.fork_random());
    let life = AgentProcess { process, life: Arc::default() };
    let (world, machine, mine) = (world.clone(), machine.clone(), life.clone());
    drop(life.process.spawn(async move {
        let ended = run_agent(&world, &machine, &mine, disk_latency).await;
        world.log(format_args!("n{} agent ends: {ended:?}", machine.index + 1));
        let mut life = mine.lock();
        life.agent = None;
        life.ended = Some(ended);
    }));
    life
}

async fn run_agent(
    world: &Arc<World>,
    machine: &Arc<Machine>,
    life: &AgentProcess,
    disk_latency: Duration,
) -> ExitReason {
    let identity = match Identity::read::<SimTable>(&machine.dir) {
        Ok(Some(identity)) => identity,
        other => return ExitReason::Refused(format!("no identity: {other:?}")),
    };
    let peers = SimPeers { world: world.clone(), me: machine.index, node: identity.node };
    let options = Options {
        dir: machine.dir.clone(),
        disk: machine.disk.clone(),
        disk_time: DiskTime::Simulated(disk_latency),
        rules: world.rules(),
        snapshot_period: pkgctl::raft::compact::SNAPSHOT_PERIOD_DEFAULT,
        profile: None,
        witness: false,
    };
    let consensus = match Consensus::<HostRt, SimPeers>::start_on::<SimTable>(options, peers.clone()).await {
        Ok(consensus) => consensus,
        Err(StartError::Store(pkgctl::raft::OpenError::Io { why, .. })) => return ExitReason::NoDisk(why),
        Err(error) => return ExitReason::Refused(error.to_string()),
    };
    let agent = Agent::start(Parts {
        http: None,
        me: identity.node,
        name: machine.name.clone(),
        address: machine.address,
        platform: SimPlatform {
            world: world.clone(),
            machine: machine.clone(),
            inspector: world.has_inspectors.then(|| Arc::new(SimInspector::new(machine.clone()))),
        },
        peers,
        consensus: consensus.clone(),
        keeper: link::open(machine.clone()),
        rules: world.rules(),
    });
    world.log(format_args!("n{} agent serves as node {}", machine.index + 1, identity.node));
    life.lock().agent = Some(agent.clone());
    drop(life.process.spawn(agent.clone().record_outages()));
    drop(life.process.spawn(crate::history::archive(agent.clone(), machine.clone())));
    let reason = match select(pin!(agent.retired()), pin!(agent.restart_required())).await {
        Either::Left((failure, _)) => ExitReason::Retired { why: failure.why, disk: failure.disk },
        Either::Right(_) => ExitReason::Takeover,
    };
    consensus.shutdown().await;
    reason
}

/// The simulated transport between agents.
#[derive(Clone)]
pub struct SimPeers {
    world: Arc<World>,
    me: usize,
    node: NodeId,
}

/// The initial retransmission delay of a stream. It doubles with each attempt.
const RETRANSMIT: Duration = Duration::from_millis(200);
const RETRANSMIT_MAX: Duration = Duration::from_secs(2);
/// How long the TCP keepalive of `net::sockets` takes at most to close a connection to a machine without power.
const KEEPALIVE_TIMEOUT: Duration = Duration::from_secs(8);

/// The permille of requests that are delivered even if the caller times out or dies, as data already written to a
/// socket would be.
const OUTLIVES_CALLER_PERMILLE: u64 = 100;

/// Why a request has no answer.
enum Lost {
    /// The connection was refused.
    Refused,
    /// The connection was closed before the response.
    Broken,
}

impl SimPeers {
    async fn request(&self, there: &Arc<Machine>, call: PeerCall, body: Vec<u8>) -> Result<Vec<u8>, Lost> {
        let outlives = self.world.chance().chance(OUTLIVES_CALLER_PERMILLE);
        if !outlives {
            return self.deliver(there, call, body).await;
        }
        let (reply, answer) = oneshot::channel();
        let (peers, there) = (self.clone(), there.clone());
        crate::world::spawn(async move {
            let _ = reply.send(peers.deliver(&there, call, body).await);
        });
        answer.await.unwrap_or(Err(Lost::Broken))
    }

    async fn deliver(&self, there: &Arc<Machine>, call: PeerCall, body: Vec<u8>) -> Result<Vec<u8>, Lost> {
        while self.world.net.is_stalled(self.me) {
            crate::world::sleep(RETRANSMIT).await;
        }
        self.travel(self.me, there.index).await;
        self.world.mix(&[now(), self.me as u64, there.index as u64, call as u64]);
        let Some(life) = there.agent() else {
            if there.has_power() {
                return Err(Lost::Refused);
            }
            crate::world::sleep(KEEPALIVE_TIMEOUT).await;
            return Err(Lost::Broken);
        };
        let Some(agent) = life.agent() else { return Err(Lost::Refused) };
        let (from, (reply, answer)) = (self.node, oneshot::channel());
        drop(life.process.spawn(async move {
            let _ = reply.send(serve(&agent, from, call, body).await);
        }));
        drop(life);
        let answer = answer.await.ok().flatten().ok_or(Lost::Broken)?;
        self.travel(there.index, self.me).await;
        Ok(answer)
    }

    /// Retransmits until the link is up. As with TCP, a cut link causes a delay and no error.
    async fn travel(&self, from: usize, to: usize) {
        let mut again = RETRANSMIT;
        loop {
            let machines = self.world.machines();
            let is_connected = links::are_connected(&machines[from], &machines[to]);
            let delay = if is_connected { self.world.net.stream(from, to) } else { None };
            match delay {
                Some(delay) => return crate::world::sleep(delay).await,
                None => crate::world::sleep(again).await,
            }
            again = (again * 2).min(RETRANSMIT_MAX);
        }
    }
}

/// Mirrors the production listener: admits only members, and routes each call to the agent or to consensus.
async fn serve(agent: &SimAgent, from: NodeId, call: PeerCall, body: Vec<u8>) -> Option<Vec<u8>> {
    if !agent.consensus.read(|state| state.admits(from)) {
        return None;
    }
    Some(match call {
        PeerCall::Ask => agent.answer(&body).await,
        other => agent.consensus.serve(from, other, body, agent.wall()).await,
    })
}

impl Peers for SimPeers {
    async fn call(
        &self,
        to: NodeId,
        address: SocketAddr,
        call: PeerCall,
        body: Vec<u8>,
        within: Duration,
    ) -> Result<Vec<u8>, PeerError> {
        let unreachable = |why: &str| PeerError::Unreachable { node: to, address, why: why.to_owned() };
        let there = self.world.machines().iter().find(|machine| machine.address == address);
        let there = there.ok_or_else(|| unreachable("no such machine"))?;
        match HostRt::timeout(within, self.request(there, call, body)).await {
            Ok(Ok(answer)) => Ok(answer),
            Ok(Err(Lost::Refused)) => Err(unreachable("connection refused")),
            Ok(Err(Lost::Broken)) => Err(PeerError::Broken { node: to, why: "it was closed".to_owned() }),
            Err(_) => Err(PeerError::Timeout { node: to, within }),
        }
    }
}
