//! The connection to this node's keeper, and the keeper's view of leases and sessions.
//!
//! - `relay`: the messages that keep the keeper informed, built by `configuration`, `infrastructure` and `keep_running`.
//! - `session_tracker`: which nodes are ready to start packages. `quorum_watch`: when this node had no quorum.

mod configuration;
mod infrastructure;
mod keep_running;
mod quorum_watch;
mod relay;
mod session_tracker;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::time::Duration;

use self::infrastructure::Infrastructure;
pub(crate) use self::quorum_watch::ObservedLoss;
use self::quorum_watch::{KeeperView, QuorumWatch};
use self::relay::Sent;
use self::session_tracker::SessionTracker;
use super::context::{Context, Pass};
use super::node::isolation::LinkOnlyPeers;
use super::platform::Platform;
use super::schedule::Timer;
use crate::api::local::Local;
use crate::engine::lease::{Knowledge, Learn};
use crate::engine::model::level::program_version;
use crate::engine::{SessionId, VoterTime};
use crate::keeper_protocol::{Exit, LeaseView, OLDEST_VERSION, RunningKind, ToKeeper, UPGRADES, Welcome};
use crate::package::{Millis, PackageName};
use crate::resource::Place;

/// The loop wakes at least this often, to send the keeper a heartbeat.
pub(crate) const HEARTBEAT_INTERVAL: Duration = Duration::from_secs(1);
/// A keeper that stays disconnected for this long is treated as down.
const RECONNECT_WITHIN: Duration = Duration::from_secs(2);
/// A keeper reports its lease about once a second. After this long without a message, it is dead or frozen.
const SILENCE_MAX: Duration = Duration::from_millis(2500);

/// How a new connection relates to the previous one.
#[derive(Clone, Copy)]
pub(crate) enum Attachment {
    First,
    Reconnected,
    /// Another keeper process has replaced the one that held this session.
    Restarted(Option<SessionId>),
}

pub(crate) struct KeeperConnection<P: Platform> {
    cx: Arc<Context<P>>,
    /// The keeper's state when it attached, updated from its later messages.
    welcome: Option<Welcome>,
    /// Why the keeper does not accept connections yet.
    startup_wait: Option<String>,
    detached_at: Option<VoterTime>,
    /// Initially the agent's start time.
    last_message: VoterTime,
    /// The keeper is shutting down, so all packages are being stopped and released.
    is_leaving: bool,
    sent: Sent,
    infrastructure: Infrastructure,
    /// Sessions that the keeper considers unresponsive, with the time of their last heartbeat.
    unresponsive: BTreeMap<SessionId, VoterTime>,
    sessions: SessionTracker,
    quorum: QuorumWatch,
    link_only: LinkOnlyPeers,
}

/// Events.
impl<P: Platform> KeeperConnection<P> {
    pub(crate) fn new(cx: Arc<Context<P>>) -> Self {
        Self {
            last_message: cx.now(),
            cx,
            welcome: None,
            startup_wait: None,
            detached_at: None,
            is_leaving: false,
            sent: Sent::default(),
            infrastructure: Infrastructure::default(),
            unresponsive: BTreeMap::new(),
            sessions: SessionTracker::default(),
            quorum: QuorumWatch::default(),
            link_only: LinkOnlyPeers::default(),
        }
    }

    pub(crate) fn advance(&mut self, pass: &Pass) {
        self.send_heartbeat(pass);
        let lease = self.welcome.as_ref().map(|keeper| &keeper.lease);
        self.cx.read(|state| {
            self.sessions.update(state, self.cx.me, lease, pass.now);
            if let Some(lease) = lease {
                self.quorum.update(state, KeeperView { me: self.cx.me, lease, silent: &self.unresponsive }, pass.now);
            }
            // A session newer than the applied index has not expired. This node has yet to apply its registration.
            self.unresponsive.retain(|id, _| state.sessions.contains_key(id) || id.0 > state.applied.0);
        });
        self.cx.schedule().set(Timer::Sessions, self.sessions.wake(pass.now));
        self.relay_cluster(pass);
        self.relay_keep_running();
        self.relay_two_node();
    }

    pub(crate) fn attach(&mut self, welcome: Welcome) -> Attachment {
        let now = self.cx.now();
        self.detached_at = None;
        self.last_message = now;
        self.startup_wait = None;
        // Requests from before this connection either never reached a keeper or lost their response.
        self.cx.keeper_host.ops.fail_pending();
        // Recoveries during the disconnection went unreported, so the keeper resends its list.
        for session in std::mem::take(&mut self.unresponsive).into_keys() {
            self.cx.read(|state| self.sessions.mark_unconfirmed(state, session, now));
        }
        self.link_only = LinkOnlyPeers::new(&welcome.lease.apart, now);
        self.cx.keeper_host.ops.adopt_pids(&welcome.running);
        if welcome.version >= UPGRADES && welcome.program != program_version() {
            self.cx.send_to_keeper(ToKeeper::Upgrade);
        }
        let attachment = match &self.welcome {
            None => Attachment::First,
            Some(previous) if previous.nonce == welcome.nonce => Attachment::Reconnected,
            Some(previous) => Attachment::Restarted(previous.lease.session),
        };
        self.welcome = Some(welcome);
        self.sent = Sent::default();
        self.configure();
        self.cx.send_to_keeper(ToKeeper::Learn(Learn::Whole(self.cx.read(Knowledge::of))));
        self.set_leaving(false);
        attachment
    }

    pub(crate) fn detach(&mut self) {
        self.detached_at.get_or_insert(self.cx.now());
        self.cx.keeper_host.ops.fail_pending();
    }

    pub(crate) fn set_startup_wait(&mut self, why: Option<String>) {
        self.startup_wait = why;
    }

    pub(crate) fn record_message(&mut self) {
        self.last_message = self.cx.now();
    }

    pub(crate) fn set_lease(&mut self, lease: LeaseView) {
        self.link_only = LinkOnlyPeers::new(&lease.apart, self.cx.now());
        let Some(keeper) = self.welcome.as_mut() else { return };
        // The parts of a lease on which duties and the keeper's configuration depend.
        let summary = |lease: &LeaseView| (lease.session, lease.over, lease.keys_at.is_some());
        if summary(&keeper.lease) != summary(&lease) {
            self.cx.schedule().mark_all();
        }
        keeper.lease = lease;
    }

    pub(crate) fn set_leaving(&mut self, is_leaving: bool) {
        self.is_leaving = is_leaving;
        self.cx.keeper_host.ops.is_keeper_leaving.store(is_leaving, Ordering::Relaxed);
        self.cx.schedule().mark_all();
    }

    pub(crate) fn session_unresponsive(&mut self, session: SessionId, since: Millis) {
        self.unresponsive.insert(session, self.cx.now().back(since.duration()));
    }

    pub(crate) fn session_recovered(&mut self, session: SessionId) {
        self.unresponsive.remove(&session);
    }

    /// The keeper of a new session has responded to the leader's probe.
    pub(crate) fn session_responded(&mut self, session: SessionId) {
        self.sessions.responded(session);
    }

    /// Updates the keeper's inventory, from which an agent that is still catching up adopts resources later.
    pub(crate) fn resource_ended(&mut self, place: &Place, exit: Option<Exit>) {
        self.cx.keeper_host.ops.set_pid(place, None);
        let Some(keeper) = self.welcome.as_mut() else { return };
        if exit.is_none() {
            keeper.running.retain(|running| running.place != *place);
        }
        for running in keeper.running.iter_mut().filter(|running| running.place == *place) {
            if let RunningKind::Program { exited, .. } = &mut running.what {
                *exited = exit;
            }
        }
    }

    pub(crate) fn log_note(&self, package: Option<&PackageName>, text: &str) {
        tracing::info!(package = package.map(PackageName::as_str), "keeper: {text}");
        if let Some(package) = package {
            self.cx.keeper_host.ops.note(package, text);
            self.cx.platform.log_line(package, text);
        }
    }
}

/// Queries.
impl<P: Platform> KeeperConnection<P> {
    /// The last known state of the keeper, even if it is disconnected.
    pub(crate) fn last_known(&self) -> Option<&Welcome> {
        self.welcome.as_ref()
    }

    /// The keeper, unless it has been disconnected for longer than an upgrade or a reconnection takes.
    pub(crate) fn present(&self) -> Option<&Welcome> {
        let is_away = self.detached_at.is_some_and(|since| self.cx.now().since(since) >= RECONNECT_WITHIN);
        if is_away {
            return None;
        }
        self.welcome.as_ref()
    }

    pub(crate) fn lease(&self) -> Option<&LeaseView> {
        self.welcome.as_ref().map(|keeper| &keeper.lease)
    }

    /// Whether a keeper is connected that understands every message. An older one is only asked to upgrade itself.
    fn is_supported(&self) -> bool {
        self.welcome.as_ref().is_some_and(|keeper| keeper.version >= OLDEST_VERSION)
    }

    /// The keeper's session, if it is in the log and its lease has not ended.
    pub(crate) fn session(&self) -> Option<SessionId> {
        let keeper = self.welcome.as_ref().filter(|keeper| !keeper.lease.over)?;
        let session = keeper.lease.session?;
        let nonce = self.cx.read(|state| state.sessions.get(&session).map(|known| known.nonce));
        (nonce == Some(keeper.nonce)).then_some(session)
    }

    pub(crate) fn is_leaving(&self) -> bool {
        self.is_leaving
    }

    /// Whether the keeper is dead or frozen.
    pub(crate) fn is_unresponsive(&self, now: VoterTime) -> bool {
        now.since(self.last_message) > SILENCE_MAX
    }

    /// Whether the keeper is dead or frozen, and `lease` has run out.
    pub(crate) fn is_lost(&self, lease: &LeaseView) -> bool {
        lease.left == Millis(0) && self.is_unresponsive(self.cx.now())
    }

    pub(crate) fn unresponsive_sessions(&self) -> &BTreeMap<SessionId, VoterTime> {
        &self.unresponsive
    }

    /// The unresponsive sessions to report. A node that has given up its vote receives no renewals, but has a lease only while
    /// the peer's keeper responds.
    pub(crate) fn reported_unresponsive(&self) -> BTreeSet<SessionId> {
        let me = self.cx.me;
        let has_lease = self.lease().is_some_and(|lease| lease.is_live() && lease.left.0 > 0);
        let is_demoted = self.cx.read(|state| state.peer_of(me).is_some() && !state.grants_leases(me));
        if is_demoted && has_lease {
            return BTreeSet::new();
        }
        self.unresponsive.keys().copied().collect()
    }

    pub(crate) fn sessions(&self) -> &SessionTracker {
        &self.sessions
    }

    pub(crate) fn quorum_loss(&self) -> Option<&ObservedLoss> {
        self.quorum.latest()
    }

    /// The nodes that are reachable only over `links`.
    pub(crate) fn link_only(&self) -> &LinkOnlyPeers {
        &self.link_only
    }

    /// This node's part of `status`.
    pub(crate) fn local(&self) -> Local {
        let now = self.cx.now();
        let keeper = self.present();
        let mut lease = keeper.map_or_default(|keeper| keeper.lease.clone());
        // A frozen keeper cannot report that its lease has expired.
        if now.since(self.last_message) > lease.left.duration() + SILENCE_MAX {
            lease.left = Millis(0);
        }
        Local {
            node: self.cx.me,
            agent_version: program_version().to_owned(),
            keeper_version: keeper.map(|keeper| keeper.program.clone()),
            keeper_waits: self.startup_wait.clone(),
            scheduling: keeper.map(|keeper| keeper.scheduling.clone()),
            lease,
            silent: self.reported_unresponsive(),
            arriving: self.sessions.arriving(now),
            unleased: self.sessions.unleased(now),
            newest: self.sessions.newest(),
        }
    }
}
