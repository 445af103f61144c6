//! Sends the keeper heartbeats, and the parts of the cluster state that it needs.

use super::configuration::configuration;
use super::keep_running::Relay;
use super::{HEARTBEAT_INTERVAL, KeeperConnection};
use crate::agent::context::Pass;
use crate::agent::node::self_report::status_line;
use crate::agent::platform::Platform;
use crate::engine::{Feature, LogIndex, VoterTime};
use crate::keeper_protocol::{Configuration, Hosts, ToKeeper};
use crate::raft::Unfit;
use crate::raft::peers::Peers;

/// The messages that were sent over the current connection.
#[derive(Default)]
pub(super) struct Sent {
    configuration: Option<Configuration>,
    pub hosts: Option<Hosts>,
    pub keep_running: Relay,
    /// The entry that last changed two-node mode.
    two_node: LogIndex,
    heartbeat_at: Option<VoterTime>,
    store_failure: bool,
    /// A fault of the disk has been logged.
    disk_fault: bool,
    /// See [`KeeperConnection::give_up_if_failing`].
    has_given_up: bool,
    packages_stopped: bool,
}

impl<P: Platform> KeeperConnection<P> {
    /// Sends heartbeats to systemd and the keeper. The keeper renews its lease only while the agent is healthy.
    pub(super) fn send_heartbeat(&mut self, pass: &Pass) {
        let cx = &self.cx;
        // The peer cannot take over from a node that runs, so giving up would only cause an outage.
        let disk_fault = cx.consensus.disk_fault();
        self.sent.has_given_up &= disk_fault.is_some();
        let has_given_up = self.sent.has_given_up;
        let outlasts_disk = || disk_fault.is_some() && cx.votes_in_pair() && !has_given_up;
        match (&disk_fault, std::mem::replace(&mut self.sent.disk_fault, disk_fault.is_some())) {
            (Some(why), false) if outlasts_disk() => {
                tracing::error!("{why}; this node's packages keep running (two-node mode)");
            }
            (Some(why), false) => tracing::error!("{why}; this node loses its lease and its packages if that lasts"),
            (None, true) => tracing::info!("the state disk responds again"),
            (Some(_), true) | (None, false) => {}
        }
        if self.sent.heartbeat_at.is_none_or(|last| pass.now.since(last) >= HEARTBEAT_INTERVAL) {
            let leader = pass.raft.leader.map(|(id, _)| id);
            let lease = self.present().map(|keeper| &keeper.lease);
            cx.platform.turned(&cx.read(|state| status_line(state, cx.me, leader, lease)));
            if cx.consensus.fit().is_ok() || outlasts_disk() {
                self.sent.heartbeat_at = Some(pass.now);
                cx.send_to_keeper(ToKeeper::Alive);
            }
        }
        if let Some(why) = &pass.raft.fatal
            && !self.sent.store_failure
            && !outlasts_disk()
        {
            self.sent.store_failure = true;
            cx.send_to_keeper(ToKeeper::Retire { why: why.clone() });
        }
    }

    /// Stops outlasting a disk that hangs, once a package is failing and the peer would take over. Raft's heartbeats can
    /// continue on such a disk, so the peer would otherwise never notice.
    pub(crate) fn give_up_if_failing(&mut self, pass: &Pass, is_any_failing: impl FnOnce(&Self) -> bool) {
        let is_outlasting = self.sent.disk_fault && pass.raft.fatal.is_none() && !self.sent.has_given_up;
        if is_outlasting && is_any_failing(self) && self.cx.read(|state| state.would_be_taken_over(self.cx.me)) {
            tracing::error!("a package is down while the state disk hangs; if that lasts, the other node takes over");
            self.sent.has_given_up = true;
        }
    }

    /// Whether the disk hangs, as opposed to being full or having failed, and this node has not given up.
    pub(crate) fn outlasts_stall(&self) -> bool {
        matches!(self.cx.consensus.fit(), Err(Unfit::Stalled(_))) && !self.sent.has_given_up
    }

    /// Sends the messages that depend on the members and on all definitions.
    pub(crate) fn relay_cluster(&mut self, pass: &Pass) {
        if pass.changed.affects_configuration() {
            self.configure();
        }
        self.relay_infrastructure(pass);
    }

    pub(super) fn configure(&mut self) {
        if self.welcome.is_none() {
            return;
        }
        let Some(wanted) = self.cx.read(|state| configuration(state, self.cx.me)) else { return };
        // Below level 5, a node that has lost its `listen` network must also lose Raft, or it would keep its packages.
        if self.cx.read(|state| state.supports(Feature::RaftOverLinks)) {
            self.cx.peers.set_addresses(wanted.peers.clone());
        }
        if self.sent.configuration.as_ref() != Some(&wanted) {
            self.sent.configuration = Some(wanted.clone());
            self.cx.platform.configure_probes(&wanted);
            self.cx.send_to_keeper(ToKeeper::Configure(wanted));
        }
    }

    /// Tells the keeper whether its own vote is enough for its lease (P1).
    pub(super) fn relay_two_node(&mut self) {
        let mode = self.cx.read(|state| state.two_node);
        if mode.changed > self.sent.two_node && self.is_supported() {
            self.sent.two_node = mode.changed;
            self.cx.send_to_keeper(ToKeeper::TwoNode { on: mode.on, index: mode.changed });
        }
    }

    /// Whether the keeper is shutting down, and waits for [`Self::confirm_packages_stopped`].
    pub(crate) fn awaits_packages(&self) -> bool {
        self.is_leaving && !self.sent.packages_stopped
    }

    pub(crate) fn confirm_packages_stopped(&mut self) {
        self.sent.packages_stopped = true;
        let why = "all packages on this node are stopped and released".to_owned();
        self.cx.send_to_keeper(ToKeeper::Retire { why });
    }
}
