//! A simulated machine with its clocks, disk, kernel and processes.
//!
//! - [`power`]: power control, and killing and freezing processes.
//! - [`init`]: the service manager.

pub mod init;
pub mod power;

use std::collections::BTreeSet;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use pkgctl::agent::platform::SessionRecord;
use pkgctl::engine::replication::CopyId;
use pkgctl::engine::{HolderTime, NodeId, WallMillis};
use pkgctl::keeper::core::Now;
use pkgctl::keeper_protocol::Configuration;
use pkgctl::package::NodeName;
use pkgctl::raft::store::identity::IDENTITY_FILE;

use crate::agent::AgentProcess;
use crate::clock::Clock;
use crate::disk::SimDisk;
use crate::history::History;
use crate::keeper::Keeper;
use crate::kernel::Kernel;
use crate::replicated::server::Data;
use crate::world::now;

pub struct Machine {
    /// The index in `World::machines`.
    pub index: usize,
    pub name: NodeName,
    pub address: SocketAddr,
    pub clock: Clock,
    pub disk: Arc<SimDisk>,
    /// The state directory.
    pub dir: PathBuf,
    data: Mutex<Data>,
    kernel: Mutex<Kernel>,
    history: Mutex<History>,
    running: Mutex<Running>,
    breaks: (async_channel::Sender<()>, async_channel::Receiver<()>),
}

/// A machine's mutable runtime state.
#[derive(Default)]
struct Running {
    power: bool,
    /// Counts boots, so that the init task of an earlier boot can exit.
    boot: u64,
    frozen: bool,
    /// How often daemons were killed, frozen or thawed.
    signals: u64,
    keeper: Option<Keeper>,
    agent: Option<AgentProcess>,
    /// None until the machine has joined the cluster.
    node: Option<NodeId>,
    /// The keeper's configuration, with its node id and datagram keys.
    configured: Option<Box<Configuration>>,
    /// The agent stays down until the disk is repaired.
    out_of_order: bool,
    /// An operator has stopped the units, so the service manager restarts nothing.
    units_stopped: bool,
    /// The agent cannot reconnect to its keeper.
    link_held: bool,
    disk_latency: Duration,
    wall_offset_ms: i64,
    /// The copies of the replicated resource that were wiped here.
    wiped: Vec<CopyId>,
    /// The agent's record of its session. A power loss erases it.
    session: Option<SessionRecord>,
    /// The machine has lost its `listen` network, and reaches the others over `links`.
    is_unplugged: bool,
    /// `links` in agent.toml. Only [`crate::links`] sets it.
    links: Option<Vec<SocketAddr>>,
    /// The networks of [`crate::links`] that have failed here.
    failed_networks: BTreeSet<u8>,
}

/// The wall clock at the beginning of every run, in milliseconds.
const WALL_ORIGIN_MS: i64 = 1_800_000_000_000;

impl Machine {
    /// Creates a machine that is powered off.
    pub fn new(index: usize, clock: Clock, dir: PathBuf) -> Self {
        let name = NodeName::new(format!("n{}", index + 1)).expect("a name");
        let address = SocketAddr::from(([10, 0, 0, index as u8 + 1], 7420));
        let running = Running { disk_latency: Duration::from_micros(300), ..Running::default() };
        let (kernel, running) = (Mutex::default(), Mutex::new(running));
        let breaks = async_channel::bounded(1);
        Self {
            index,
            name,
            address,
            clock,
            disk: Arc::default(),
            dir,
            data: Mutex::new(Data::EMPTY),
            kernel,
            history: Mutex::default(),
            running,
            breaks,
        }
    }

    fn running(&self) -> MutexGuard<'_, Running> {
        self.running.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn history(&self) -> MutexGuard<'_, History> {
        self.history.lock().unwrap_or_else(PoisonError::into_inner)
    }

    pub fn record_session(&self, record: Option<SessionRecord>) {
        self.running().session = record;
    }

    pub fn recorded_session(&self) -> Option<SessionRecord> {
        self.running().session
    }

    pub fn set_units_stopped(&self, are_stopped: bool) {
        self.running().units_stopped = are_stopped;
    }

    pub fn set_unplugged(&self, is_unplugged: bool) {
        self.running().is_unplugged = is_unplugged;
    }

    pub fn is_unplugged(&self) -> bool {
        self.running().is_unplugged
    }

    pub fn links(&self) -> Option<Vec<SocketAddr>> {
        self.running().links.clone()
    }

    pub fn set_links(&self, links: Vec<SocketAddr>) {
        self.running().links = Some(links);
    }

    pub fn is_on_network(&self, network: u8) -> bool {
        !self.running().failed_networks.contains(&network)
    }

    pub fn set_on_network(&self, network: u8, works: bool) {
        let mut running = self.running();
        if works {
            running.failed_networks.remove(&network);
        } else {
            running.failed_networks.insert(network);
        }
    }

    /// A member's addresses in the keeper's configuration.
    pub fn configured_addresses(&self, node: NodeId) -> Vec<SocketAddr> {
        let running = self.running();
        running.configured.as_ref().and_then(|it| it.peers.get(&node).cloned()).unwrap_or_default()
    }

    /// A description of the present faults, which changes whenever they do.
    pub fn faults(&self) -> String {
        let trouble = self.disk.trouble();
        let Running { power, signals, units_stopped, link_held, is_unplugged, failed_networks, .. } = &*self.running();
        format!("{power} {signals} {units_stopped} {link_held} {is_unplugged} {failed_networks:?} {trouble:?}")
    }

    pub fn kernel(&self) -> MutexGuard<'_, Kernel> {
        self.kernel.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// The data directory of the replicated resource.
    pub fn data(&self) -> MutexGuard<'_, Data> {
        self.data.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Empties that directory. No server may be running.
    pub fn wipe_data(&self) {
        let old = std::mem::replace(&mut *self.data(), Data::EMPTY);
        self.running().wiped.extend(old.content.id());
    }

    /// Whether that copy was wiped here.
    pub fn has_wiped(&self, id: CopyId) -> bool {
        self.running().wiped.contains(&id)
    }

    /// The current readings of the holder and voter clocks.
    pub fn times(&self) -> Now {
        Now { holder: self.clock.holder(now()), voter: self.clock.voter(now()) }
    }

    pub fn wall(&self) -> WallMillis {
        let ms = WALL_ORIGIN_MS + (now() / 1_000_000) as i64 + self.running().wall_offset_ms;
        WallMillis(ms.max(0) as u64)
    }

    /// Steps the wall clock forwards or backwards.
    pub fn step_wall(&self, by_ms: i64) {
        self.running().wall_offset_ms += by_ms;
    }

    /// The rate error of the machine's timers, in parts per million.
    pub fn ppm(&self) -> i64 {
        let span = 1_000_000_000_000;
        self.clock.voter(span).0.wrapping_sub(self.clock.voter(0).0) as i64 / 1_000_000 - 1_000_000
    }

    /// The fraction by which the slower clock lags behind the faster one.
    pub fn slowness(&self) -> f64 {
        let span = 1_000_000_000_000;
        let fast = self.clock.holder(span).since(self.clock.holder(0)).as_secs_f64();
        let slow = self.clock.voter(span).since(self.clock.voter(0)).as_secs_f64();
        1.0 - slow / fast
    }

    /// Converts a reading of the holder's clock to true time.
    pub fn instant(&self, reading: HolderTime) -> u64 {
        self.clock.holder_instant(reading)
    }

    /// Closes the connection between the agent and the keeper. The agent then reconnects.
    pub fn break_link(&self) {
        let _ = self.breaks.0.try_send(());
    }

    /// Disconnects the agent from the keeper until this is called again with `false`.
    pub fn hold_link(&self, held: bool) {
        self.running().link_held = held;
        if held {
            self.break_link();
        }
    }

    pub fn is_link_held(&self) -> bool {
        self.running().link_held
    }

    /// Waits for a call of `break_link`.
    pub async fn link_broken(&self) {
        let _ = self.breaks.1.recv().await;
    }

    pub fn keeper(&self) -> Option<Keeper> {
        self.running().keeper.clone()
    }

    pub fn agent(&self) -> Option<AgentProcess> {
        self.running().agent.clone()
    }

    pub fn has_power(&self) -> bool {
        self.running().power
    }

    pub fn node(&self) -> Option<NodeId> {
        self.running().node
    }

    pub fn set_node(&self, node: Option<NodeId>) {
        self.running().node = node;
    }

    /// Stores the configuration that the keeper has received.
    pub fn configured(&self, configuration: Box<Configuration>) {
        self.running().configured = Some(configuration);
    }

    /// The node id in the keeper's configuration.
    pub fn configured_as(&self) -> Option<NodeId> {
        self.running().configured.as_ref().map(|configuration| configuration.node)
    }

    /// The id of the key with which the keeper authenticates its datagrams.
    pub fn sealing_key(&self) -> Option<u32> {
        self.running().configured.as_ref().and_then(|configuration| configuration.sealing_key)
    }

    /// The id of the keeper's newest datagram key.
    pub fn newest_key(&self) -> Option<u32> {
        self.running().configured.as_ref()?.keys.last_key_value().map(|(id, _)| *id)
    }

    /// Whether the keeper accepts datagrams that use this key.
    pub fn accepts_key(&self, key: u32) -> bool {
        self.running().configured.as_ref().is_some_and(|configuration| configuration.keys.contains_key(&key))
    }

    /// Whether the machine has a log store, which an agent needs in order to start.
    pub fn has_store(&self) -> bool {
        self.dir.join(IDENTITY_FILE).exists()
    }

    /// Sets the disk latency, which takes effect when the agent next starts.
    pub fn set_disk_latency(&self, takes: Duration) {
        self.running().disk_latency = takes;
    }
}
