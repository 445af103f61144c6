//! The agent's handle to Raft on this node: startup, access to the state, and graceful shutdown.

use std::marker::PhantomData;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError, RwLock};
use std::time::Duration;

use futures::FutureExt;
use openraft::async_runtime::{Instant, Select2, WatchReceiver};
use openraft::errors::Fatal;
use openraft::{AsyncRuntime, Raft};

use super::applied::AppliedState;
use super::arrival::Arrivals;
pub use super::bind::disk_time::DiskTime;
use super::bind::log::{RaftLog, durable};
use super::bind::machine::{Machine, Shared};
use super::bind::network::Network;
use super::bind::settings;
use super::bind::types::Types;
use super::commit_mark::spawn_commit_mark_writer;
use super::compact::{SNAPSHOT_PERIOD_DEFAULT, Sendings, spawn_compaction};
use super::feed::{Changes, Feed};
use super::peers::Peers;
use super::record::LogMark;
use super::reverted::Acknowledgements;
use super::status::{LeadershipWatch, RaftStatus, status_of};
use super::store::disk::{Disk, RealDisk};
use super::store::fault::Health;
use super::store::identity::{Identity, create};
use super::store::load::{OpenError, OpenStore, open};
use super::store::log::{LogSize, LogStore};
use super::store::snapshot::SnapshotFiles;
use super::store::{Chosen, Table};
use super::watched::{Watch, Watched};
use crate::engine::kv::Range;
use crate::engine::lease::Rules;
use crate::engine::model::changed::Changed;
use crate::engine::reporting::recent::RecentEvents;
use crate::engine::{LogIndex, NodeId, Profile, State};

/// Polling interval while waiting for watches to close.
const WATCH_POLL_INTERVAL: Duration = Duration::from_millis(5);

/// Options for starting Raft on a node.
#[derive(Clone)]
pub struct Options {
    /// The node's state directory, which holds `node.json` and the store.
    pub dir: PathBuf,
    /// The disk; tests inject errors here.
    pub disk: Arc<dyn Disk>,
    /// How blocking disk I/O is executed.
    pub disk_time: DiskTime,
    /// The lease rules that `apply` enforces. Only simulations disable any.
    pub rules: Rules,
    /// Entries between snapshots, unless the size rules of `compact` override it.
    pub snapshot_period: u32,
    /// The current profile, if it differs from the one that the store was created with.
    pub profile: Option<Profile>,
    /// Whether the cluster has a witness, which may be on a high-latency link.
    pub witness: bool,
}

impl Options {
    /// Default options: the real disk, with I/O on threads.
    pub fn new(dir: PathBuf) -> Self {
        let disk = Arc::new(RealDisk);
        let disk_time = DiskTime::Threads;
        Self {
            dir,
            disk,
            disk_time,
            rules: Rules::ALL,
            snapshot_period: SNAPSHOT_PERIOD_DEFAULT,
            profile: None,
            witness: false,
        }
    }
}

/// Why consensus did not start.
#[derive(Debug, thiserror::Error)]
pub enum StartError {
    /// The store could not be opened.
    #[error(transparent)]
    Store(#[from] OpenError),
    /// Raft failed to start on the opened store.
    #[error("cannot start Raft with the store in {}: {why}", .dir.display())]
    Raft {
        /// The state directory.
        dir: PathBuf,
        /// The error from openraft or the operating system.
        why: String,
    },
}

/// A fatal error that ends this node's participation in Raft.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// The cause, the resulting state and the remedy.
    pub why: String,
    /// The disk failed for a reason other than lack of space. The store must not be reopened until an operator has
    /// checked it.
    pub disk: bool,
}

/// Creates the empty store of a new node; see [`create`].
///
/// # Errors
/// When the directory already belongs to a node, or on an I/O error.
pub fn create_store(dir: &Path, identity: Identity) -> Result<(), OpenError> {
    create_store_on::<Chosen>(dir, identity, Arc::new(RealDisk))
}

/// Like [`create_store`], with an explicit storage engine and disk.
///
/// # Errors
/// As for [`create_store`].
pub fn create_store_on<T: Table>(dir: &Path, identity: Identity, disk: Arc<dyn Disk>) -> Result<(), OpenError> {
    create::<T>(dir, identity, disk)
}

/// Which node the directory belongs to; none before it has joined a cluster.
///
/// # Errors
/// When `node.json` is damaged or was written by an incompatible build.
pub fn identity(dir: &Path) -> Result<Option<Identity>, OpenError> {
    Identity::read::<Chosen>(dir)
}

/// Consensus on one node. Clones share it.
pub struct Consensus<Rt: AsyncRuntime, P: Peers> {
    pub(super) inner: Arc<Inner<Rt, P>>,
}

impl<Rt: AsyncRuntime, P: Peers> Clone for Consensus<Rt, P> {
    fn clone(&self) -> Self {
        Self { inner: self.inner.clone() }
    }
}

pub(super) struct Inner<Rt: AsyncRuntime, P: Peers> {
    pub(super) identity: Identity,
    pub(super) raft: Raft<Types<Rt>, Machine<Rt>>,
    pub(super) peers: P,
    /// Set during the period after a restart in which a voter neither votes nor campaigns.
    pub(super) quiet: Arc<AtomicBool>,
    /// Whether Raft was told to stop.
    is_stopping: AtomicBool,
    /// The time of the last append request from a leader; initially the startup time.
    pub(super) last_leader_contact: Mutex<Rt::Instant>,
    pub(super) stall: super::fit::StallWatch<Rt>,
    pub(super) log: LogStore,
    pub(super) snapshots: SnapshotFiles,
    pub(super) disk_time: DiskTime,
    pub(super) arrivals: Arrivals,
    pub(super) acknowledgements: Acknowledgements,
    /// Wakes the compaction task. Closing it stops the task.
    wakeup: async_channel::Sender<()>,
    pub(super) health: Health,
    pub(super) shared: Arc<Shared>,
}

impl<Rt: AsyncRuntime, P: Peers> Consensus<Rt, P> {
    /// Opens the store and starts Raft.
    ///
    /// # Errors
    /// When the store cannot be opened, or openraft fails to start.
    pub async fn start(options: Options, peers: P) -> Result<Self, StartError> {
        Self::start_on::<Chosen>(options, peers).await
    }

    /// Like [`Self::start`], with an explicit storage engine.
    ///
    /// # Errors
    /// As for [`Self::start`].
    pub async fn start_on<T: Table>(options: Options, peers: P) -> Result<Self, StartError> {
        let Options { dir, disk, disk_time, rules, snapshot_period, profile, witness } = options;
        let OpenStore { identity, log, writer, snapshots, newest, health } = open::<T>(&dir, disk)?;
        let profile = profile.unwrap_or(identity.profile);
        let identity = Identity { profile, ..identity };
        let raft_error = |why: String| StartError::Raft { dir: dir.clone(), why };
        if let Some(cluster) = newest.as_ref().and_then(|snapshot| snapshot.state.cluster.as_ref())
            && cluster.id != identity.cluster
        {
            let what = format!(
                "its snapshot belongs to cluster {}, but node.json names cluster {}",
                cluster.id, identity.cluster
            );
            return Err(OpenError::Damaged { dir, what }.into());
        }
        match disk_time {
            DiskTime::Threads => writer.spawn_thread().map_err(|e| raft_error(e.to_string()))?,
            DiskTime::Simulated(latency) => writer.spawn_task::<Rt>(latency),
        }
        let applied = newest.map_or_else(AppliedState::default, AppliedState::from);
        let watched = Watched::new(applied.state.applied);
        let events = Mutex::new(RecentEvents::starting_at(&applied.state));
        let applied = Arc::new(RwLock::new(applied));
        let shared = Arc::new(Shared { applied, feed: Feed::default(), watched, rules, events });
        // A node with an unused store has never voted, so no leader can be relying on it.
        let quiet = !log.is_unused();
        let mut config = settings::settings(profile, witness, identity.cluster.to_string(), quiet)
            .map_err(|e| raft_error(e.to_string()))?;
        // Nobody restores a simulated disk: a reverted log there is a bug in the store, which openraft's assertion reports.
        let tolerates_reversion = matches!(disk_time, DiskTime::Threads);
        Arc::make_mut(&mut config).allow_log_reversion = Some(tolerates_reversion);
        let acknowledgements = Acknowledgements::default();
        let transfers = Sendings::default();
        let network = Network {
            me: identity.node,
            peers: peers.clone(),
            append_within: settings::append_within(profile),
            disk_time,
            transfers: transfers.clone(),
            acknowledgements: tolerates_reversion.then(|| acknowledgements.clone()),
            runtime: PhantomData,
        };
        let arrivals = Arrivals::new(snapshots.clone(), disk_time);
        let (wakeup, woken) = async_channel::bounded(1);
        let machine = Machine::new(shared.clone(), snapshots.clone(), disk_time, wakeup.clone());
        let raft = Raft::new(identity.node.0, config, network, RaftLog::new(log.clone()), machine).await;
        let raft = raft.map_err(|e| raft_error(e.to_string()))?;
        // Wait until openraft runs, after which its metrics reflect this store.
        raft.with_raft_state(|_| ()).await.map_err(|e| raft_error(e.to_string()))?;
        let quiet = Arc::new(AtomicBool::new(quiet));
        end_quiet::<Rt>(&raft, &quiet, settings::quiet_after_restart(profile));
        let stall = super::fit::StallWatch::new(log.clone());
        let last_leader_contact = Mutex::new(Rt::Instant::now());
        let inner = Inner {
            identity,
            raft,
            peers,
            quiet,
            is_stopping: AtomicBool::new(false),
            last_leader_contact,
            stall,
            log,
            snapshots,
            disk_time,
            arrivals,
            acknowledgements,
            wakeup,
            health,
            shared,
        };
        let consensus = Self { inner: Arc::new(inner) };
        spawn_compaction(consensus.clone(), snapshot_period, transfers, woken);
        spawn_commit_mark_writer::<Rt>(consensus.inner.log.clone());
        Ok(consensus)
    }

    pub fn node(&self) -> NodeId {
        self.inner.identity.node
    }

    /// This node and its cluster.
    pub fn identity(&self) -> Identity {
        self.inner.identity
    }

    /// The cluster's profile.
    pub fn profile(&self) -> Profile {
        self.inner.identity.profile
    }

    /// Reads the locally applied state. Call `linearize` first if the read must be linearizable.
    ///
    /// `look` runs under a lock that blocks the state machine, so it should be quick and must not block.
    pub fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T {
        look(&self.inner.shared.applied.read().unwrap_or_else(PoisonError::into_inner).state)
    }

    /// Like [`Self::read`], with the recent events up to the same entry.
    pub fn with_events<T>(&self, look: impl FnOnce(&State, &mut RecentEvents) -> T) -> T {
        self.read(|state| look(state, &mut self.inner.shared.events()))
    }

    /// An immutable copy of the locally applied state.
    pub fn state(&self) -> Arc<State> {
        self.inner.shared.applied.read().unwrap_or_else(PoisonError::into_inner).state.clone()
    }

    /// The index and term of the last applied entry.
    pub(super) fn last_applied(&self) -> Option<LogMark> {
        self.inner.shared.applied.read().unwrap_or_else(PoisonError::into_inner).head.last
    }

    /// Subscribes to the log: first the full `Knowledge`, then each applied entry in order. The full `Knowledge` is
    /// sent again after a snapshot is installed or the subscriber falls behind.
    pub fn changes(&self) -> Changes {
        self.inner.shared.feed.subscribe(self.inner.shared.applied.clone())
    }

    /// The packages that have changed since the previous call. Only the agent's event loop may call it.
    pub(crate) fn take_changed(&self) -> Changed {
        std::mem::take(&mut *self.inner.shared.feed.changed())
    }

    /// Watches a key range, yielding every change after the entry `after` in log order.
    pub fn watch(&self, range: Range, after: LogIndex) -> Watch {
        self.inner.shared.watched.watch(range, after)
    }

    /// Ends all watches, and waits up to `within` for the watchers to disconnect.
    pub(crate) async fn end_watches(&self, within: Duration) {
        let deadline = Rt::Instant::now() + within;
        self.inner.shared.watched.close();
        while self.inner.shared.watched.is_watched() && Rt::Instant::now() < deadline {
            Rt::sleep(WATCH_POLL_INTERVAL).await;
        }
    }

    /// This node's current Raft status.
    pub fn status(&self) -> RaftStatus {
        let metrics = self.inner.raft.metrics();
        let fatal = self.inner.health.fault().map(|fault| fault.to_string());
        let last_leader_contact = *self.inner.last_leader_contact.lock().unwrap_or_else(PoisonError::into_inner);
        let mut status = status_of(&metrics.borrow_watched(), last_leader_contact, fatal);
        self.inner.acknowledgements.correct(&mut status);
        status
    }

    /// The size of the in-memory log, and of the newest snapshot in bytes.
    pub fn log_size(&self) -> (LogSize, u64) {
        (self.inner.log.size_after(None), self.inner.snapshots.newest().map_or(0, |newest| newest.bytes))
    }

    /// Wakes whenever role, leader, term or membership change.
    pub fn leadership(&self) -> LeadershipWatch<Rt> {
        LeadershipWatch::new(self.inner.raft.server_metrics(), self.inner.raft.metrics())
    }

    /// Waits for a fatal error, upon which the agent tells its keeper to retire.
    /// Never returns after a graceful [`shutdown`](Self::shutdown) of a healthy store.
    pub async fn failed(&self) -> Failure {
        let stopped = async {
            // This channel rarely changes, and closes when Raft stops. The metrics change with every heartbeat.
            let _closed = self.inner.raft.watch_vote_progress().wait_until(|_| false).await;
            let ended = self.inner.raft.wait(None).metrics(|m| m.running_state.is_err(), "failure").await;
            match ended.map(|metrics| metrics.running_state) {
                // After a panic in the state machine, openraft reports an ordinary stop.
                Ok(Err(why)) if !self.inner.is_stopping.load(Ordering::SeqCst) || !matches!(why, Fatal::Stopped) => {
                    Failure { why: format!("Raft stopped: {why}. Restart pkgctl-agent on this node"), disk: false }
                }
                Ok(_) | Err(_) => futures::future::pending().await,
            }
        };
        match Rt::select2(self.inner.health.failed(), stopped).await {
            Select2::First(fault) => Failure { why: fault.to_string(), disk: !fault.full },
            Select2::Second(failure) => failure,
        }
    }

    /// Whether the store has failed for lack of space.
    pub(crate) fn is_disk_full(&self) -> bool {
        self.inner.health.fault().is_some_and(|fault| fault.full)
    }

    pub(super) async fn stop_raft(&self) -> std::io::Result<()> {
        self.inner.is_stopping.store(true, Ordering::SeqCst);
        self.inner.raft.shutdown().await.map_err(|e| std::io::Error::other(e.to_string()))
    }

    /// Shuts down gracefully: stops Raft, completes queued writes, and releases the store's files and lock.
    pub async fn shutdown(&self) {
        if let Err(e) = self.stop_raft().await {
            tracing::warn!("Raft had already stopped: {e}");
        }
        let closed = durable(|done| {
            self.inner.log.close(done);
            Ok(())
        });
        if let Err(e) = closed.await {
            tracing::warn!("cannot close the store: {e}");
        }
        self.inner.wakeup.close();
        self.inner.shared.feed.close();
        self.inner.shared.watched.close();
    }

    /// Simulates a power failure: shuts down and discards queued writes.
    pub async fn cut_power(&self) {
        self.inner.health.fail("running", &std::io::Error::other("the power was cut"));
        self.shutdown().await;
    }
}

fn end_quiet<Rt: AsyncRuntime>(raft: &Raft<Types<Rt>, Machine<Rt>>, quiet: &Arc<AtomicBool>, after: Duration) {
    if !quiet.load(Ordering::Relaxed) {
        return;
    }
    let raft = raft.clone();
    let quiet = quiet.clone();
    let timer = async move {
        Rt::sleep(after).await;
        quiet.store(false, Ordering::Release);
        raft.runtime_config().elect(true);
    };
    drop(Rt::spawn(timer.boxed()));
}
