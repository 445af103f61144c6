//! Two-node mode: notices that the peer is missing, and decides when to continue without it (docs/internals/two-nodes.md).
//!
//! - `peer_watch`: decides when to fence the peer. `auto_fence`: one attempt. `takeover`: continues without the peer.
//! - `gateways`: whether this node has lost its network. `sole_voter`: finds a peer that runs on its own too.

mod auto_fence;
mod gateways;
mod peer_watch;
mod sole_voter;
mod takeover;

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use openraft::AsyncRuntime;

use self::auto_fence::Outcome;
use self::gateways::Gateways;
use self::peer_watch::PeerWatch;
use self::sole_voter::{AbsentPeer, Found};
pub(crate) use self::takeover::Takeover;
use super::Agent;
use super::context::{Context, Pass};
use super::keeper::KeeperConnection;
use super::platform::Platform;
use super::view::Published;
use crate::engine::{LogIndex, NodeId, SessionId, VoterTime};

/// A leader that was last heard this long ago counts as absent, and a node is alone once that has lasted as long again.
const LEADER_MISSED_AFTER: Duration = Duration::from_secs(1);
/// How long a keeper that is shutting down stays up so that the node can give up its vote.
const DEMOTION_WITHIN: Duration = Duration::from_secs(30);
/// The shortest time between two syncs of the commit mark, unless the mode changes.
const SYNC_INTERVAL: Duration = Duration::from_millis(500);
const DISK_SPACE_POLL_INTERVAL: Duration = Duration::from_secs(1);

#[derive(Debug)]
pub(crate) enum PairEvent {
    /// A probe of the peer's keeper has ended.
    KeeperProbed { answered: bool },
    /// The peer's agent has said whether it outlasts a stall of its disk. Silence counts as no.
    AgentProbed { outlasts_stall: bool },
    /// A probe of the absent peer's cluster port has ended.
    AbsentPeerProbed(Found),
    /// A round of pings has ended, with whether each gateway has answered.
    GatewaysPinged(Vec<(IpAddr, bool)>),
    /// The peer's fence device has answered a status query in this time, or has not.
    DeviceMeasured(Option<Duration>),
    /// An automatic takeover has ended.
    TakeoverEnded(Outcome),
}

pub(crate) struct Pair<P: Platform> {
    cx: Arc<Context<P>>,
    takeover: Takeover<P>,
    leaderless_since: Option<VoterTime>,
    /// This node needs its peer for quorum, and has no contact with it.
    is_alone: bool,
    /// The latest session of this boot, in two-node mode (P4).
    registered: Option<SessionId>,
    /// The last applied entry when the commit mark was synced, and the time of that sync.
    synced: LogIndex,
    synced_at: Option<VoterTime>,
    /// When a shutdown began to wait for the demotion.
    demotion_awaited: Option<VoterTime>,
    peer_watch: PeerWatch,
    gateways: Gateways,
    absent_peer: AbsentPeer,
}

impl<P: Platform> Pair<P> {
    pub(crate) fn new(cx: Arc<Context<P>>, takeover: Takeover<P>) -> Self {
        let own = (cx.consensus.identity().cluster, cx.me);
        let recorded = cx.platform.recorded_session().filter(|(cluster, node, _)| (*cluster, *node) == own);
        Self {
            cx,
            takeover,
            leaderless_since: None,
            is_alone: false,
            registered: recorded.map(|(_, _, session)| session),
            synced: LogIndex(0),
            synced_at: None,
            demotion_awaited: None,
            peer_watch: PeerWatch::default(),
            gateways: Gateways::default(),
            absent_peer: AbsentPeer::default(),
        }
    }

    pub(crate) fn handle(&mut self, event: PairEvent) {
        match event {
            PairEvent::KeeperProbed { answered } => self.peer_watch.keeper_probed(answered),
            PairEvent::AgentProbed { outlasts_stall } => self.peer_watch.spares_peer = outlasts_stall,
            PairEvent::AbsentPeerProbed(found) => self.absent_peer_probed(found),
            PairEvent::GatewaysPinged(results) => self.gateways.record(&results, self.cx.now()),
            PairEvent::DeviceMeasured(took) => self.peer_watch.device_measured(took),
            PairEvent::TakeoverEnded(outcome) => self.peer_watch.attempt_ended(outcome, self.cx.now()),
        }
    }

    pub(crate) fn keeper_attached(&mut self) {
        self.demotion_awaited = None;
    }

    pub(crate) fn advance(&mut self, pass: &Pass, keeper: &KeeperConnection<P>) {
        let is_pair = self.cx.read(|state| state.peer_of(self.cx.me).is_some());
        self.watch_leader(pass, is_pair);
        self.record_session(pass, keeper, is_pair);
        self.watch_absent_peer(pass, keeper);
        self.sync_state(pass.now);
    }

    /// Notes since when there is no usable leader, and whether that leaves this node alone.
    fn watch_leader(&mut self, pass: &Pass, is_pair: bool) {
        // A leader is of no use to a node that cannot store entries.
        let has_disk_fault = is_pair && self.cx.consensus.disk_fault().is_some();
        if pass.raft.has_leader_contact(LEADER_MISSED_AFTER) && !has_disk_fault {
            self.leaderless_since = None;
            self.is_alone = false;
        } else {
            let since = *self.leaderless_since.get_or_insert(pass.now);
            self.is_alone = is_pair && pass.now.since(since) >= LEADER_MISSED_AFTER;
        }
    }

    /// Keeps the latest session of this boot on record, because a takeover requires one (P4).
    fn record_session(&mut self, pass: &Pass, keeper: &KeeperConnection<P>, is_pair: bool) {
        let registered = if is_pair {
            keeper.lease().and_then(|lease| lease.session).or(self.registered)
        } else if pass.is_current {
            None
        } else {
            // Until it is current, an agent may not have applied the entry that turned the mode on.
            self.registered
        };
        if registered != self.registered {
            self.registered = registered;
            let cluster = self.cx.consensus.identity().cluster;
            self.cx.platform.record_session(registered.map(|session| (cluster, self.cx.me, session)));
        }
    }

    /// Makes the applied state of a pair durable. After a crash, there may be no peer to confirm the last entries.
    fn sync_state(&mut self, now: VoterTime) {
        let mode = self.cx.read(|state| state.two_node);
        let applied = self.cx.read(|state| state.applied);
        let is_due = applied > self.synced && self.synced_at.is_none_or(|at| now.since(at) >= SYNC_INTERVAL);
        if mode.changed > self.synced || (mode.on && is_due) {
            self.synced = applied;
            self.synced_at = Some(now);
            self.cx.consensus.sync_commit_mark();
        }
    }

    pub(crate) fn is_alone(&self) -> bool {
        self.is_alone
    }

    pub(crate) fn is_leaderless(&self) -> bool {
        self.leaderless_since.is_some()
    }

    /// Whether the applied state is enough to supervise packages. The peer can have committed nothing that this node's log lacks,
    /// and the keeper refuses every token that this node has released.
    pub(crate) fn may_supervise_alone(&self, pass: &Pass, keeper: &KeeperConnection<P>) -> bool {
        let session = keeper.session();
        let voters = std::slice::from_ref(&pass.raft.voters);
        self.is_alone && self.cx.read(|state| state.check_current(self.cx.me, session, voters).is_ok())
    }

    /// Whether the keeper's shutdown must wait until this node has given up its vote (P2).
    pub(crate) fn awaits_demotion(&mut self, now: VoterTime, keeper: &KeeperConnection<P>) -> bool {
        let since = *self.demotion_awaited.get_or_insert(now);
        let unresponsive = keeper.reported_unresponsive();
        let is_possible =
            keeper.session().is_some() && self.cx.read(|state| state.awaits_demotion(self.cx.me, &unresponsive));
        is_possible && now.since(since) < DEMOTION_WITHIN
    }

    /// See [`Takeover::pending_power_off`].
    pub(crate) fn pending_power_off(&self, reported: Option<NodeId>, now: VoterTime) -> Option<NodeId> {
        self.takeover.pending_power_off(reported, now)
    }

    pub(crate) fn publish(&self, view: &mut Published) {
        view.peer_overdue = self.peer_watch.overdue();
        view.has_network_fault = self.peer_watch.has_network_fault;
        view.spares_peer = self.peer_watch.spares_peer;
        view.peer_warning = self.absent_peer.warning().or_else(|| self.peer_watch.warning());
        view.is_split = matches!(self.absent_peer, AbsentPeer::Split { .. });
        view.registered = self.registered;
    }
}

impl<P: Platform> Agent<P> {
    /// Keeps a pair's node running on a disk that is full or has failed, because its peer could not take over. Does not return
    /// in that case, but has the agent restarted once a full disk has room.
    pub(crate) async fn outlast_failed_disk(&self) {
        if self.consensus.disk_fault().is_none() || !self.consensus.read(|state| state.votes_in_pair(self.me)) {
            return;
        }
        if !self.consensus.is_disk_full() {
            // After an I/O error, the page cache can show entries that the disk lacks.
            tracing::warn!("once the disk works again, restart pkgctl-agent");
            return std::future::pending().await;
        }
        tracing::warn!("the agent restarts by itself once the disk has room");
        loop {
            P::Rt::sleep(DISK_SPACE_POLL_INTERVAL).await;
            if self.platform.has_room().await {
                self.takeover.request_restart();
            }
        }
    }
}
