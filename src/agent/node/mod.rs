//! Reports this node's state in the log, and gives up its packages if it is cut off from the leader.
//!
//! - `self_report`: the commands for its voter, session, watchdog, interfaces and keys.
//! - `ping`: the addresses that packages list in `ping`. `peer_report`: which node has lost the `listen` network.
//! - `links`: probes of the networks between the members.
//! - `isolation`: nodes that are cut off from Raft while their keeper is still reachable.

pub(super) mod isolation;
mod links;
mod peer_report;
mod ping;
pub(super) mod self_report;

use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use self::isolation::Isolation;
use self::links::LinkWatch;
use self::peer_report::ListenWatch;
pub(super) use self::peer_report::{any_answers, cluster_addresses};
use self::ping::Pings;
pub(super) use self::ping::ping_targets;
use self::self_report::SHUTDOWN_REPORT_INTERVAL;
use super::context::{Context, MAJORITY_WITHIN, Pass};
use super::keeper::KeeperConnection;
use super::platform::Platform;
use super::schedule::Task;
use crate::engine::network::links::LinkReport;
use crate::engine::{Command, State, VoterTime};
use crate::keeper_protocol::{ToKeeper, Welcome};

#[derive(Debug)]
pub(crate) enum NodeEvent {
    /// A round of pings has ended, with whether each address has answered.
    Pinged(Vec<(IpAddr, bool)>),
    /// A round of pings on the `listen` network has ended.
    NeighboursPinged { has_neighbour: bool },
    /// A round of probes of the links has ended.
    LinksProbed(LinkReport),
}

pub(crate) struct NodeReports<P: Platform> {
    cx: Arc<Context<P>>,
    /// This node's plain HTTP address.
    http: Option<SocketAddr>,
    wants_voter_up: bool,
    shutdown_reported_at: Option<VoterTime>,
    last_proposal_failed: bool,
    isolation: Isolation,
    listen_watch: ListenWatch,
    link_watch: LinkWatch,
    pings: Pings,
}

impl<P: Platform> NodeReports<P> {
    pub(crate) fn new(cx: Arc<Context<P>>, http: Option<SocketAddr>) -> Self {
        Self {
            cx,
            http,
            wants_voter_up: false,
            shutdown_reported_at: None,
            last_proposal_failed: false,
            isolation: Isolation::default(),
            listen_watch: ListenWatch::default(),
            link_watch: LinkWatch::default(),
            pings: Pings::default(),
        }
    }

    pub(crate) fn handle(&mut self, event: NodeEvent) {
        match event {
            NodeEvent::Pinged(results) => self.pings.record(&results),
            NodeEvent::NeighboursPinged { has_neighbour } => self.listen_watch.pinged(has_neighbour),
            NodeEvent::LinksProbed(report) => self.link_watch.probed(report),
        }
    }

    pub(crate) fn record_proposal(&mut self, is_committed: bool) {
        self.last_proposal_failed = !is_committed;
    }

    pub(crate) fn request_voter_up(&mut self) {
        self.wants_voter_up = true;
    }

    /// Reports the keeper's state, including its `VoterUp` (rules 9 and 11).
    pub(crate) fn advance(&mut self, pass: &Pass, keeper: &KeeperConnection<P>) {
        let me = self.cx.me;
        self.retire_if_isolated(pass, keeper);
        self.ping(pass);
        self.report("http", |state| self_report::http(state, me, self.http));
        self.report("notifier", |state| self_report::notifier(state, me, self.cx.platform.has_notify_target()));
        let Some(Welcome { nonce, lease, .. }) = keeper.present() else { return };
        self.report_links(pass);
        if self.report("voter up", |state| self_report::voter_up(state, me, *nonce, self.wants_voter_up)) {
            self.wants_voter_up = false;
        }
        self.report("lease time", |state| self_report::retime(state, me, lease));
        self.report("watchdog", |state| self_report::watchdog(state, me, lease));
        self.report("interfaces", |state| self_report::interfaces(state, me, lease, &self.pings));
        if keeper.is_leaving() {
            let session = keeper.session();
            let is_renewal_due =
                self.shutdown_reported_at.is_none_or(|at| pass.now.since(at) >= SHUTDOWN_REPORT_INTERVAL);
            if self.report("shutdown", |state| self_report::announce_shutdown(state, session, is_renewal_due)) {
                self.shutdown_reported_at = Some(pass.now);
            }
        }
        self.report("keys", |state| self_report::have_keys(state, me, *nonce, lease));
    }

    /// Registers a session if the keeper needs one (rules 4 and 5), and if `is_permitted`.
    pub(crate) fn register(&self, pass: &Pass, keeper: &KeeperConnection<P>, is_permitted: impl FnOnce() -> bool) {
        // A session registered for an absent keeper would never get a lease.
        let Some(Welcome { nonce, lease, clean: true, .. }) = keeper.present() else { return };
        // A new session would make the peer promote a node that has just given up its vote.
        let has_departed = keeper.is_leaving() && self.cx.read(|state| state.two_node.on);
        if !has_departed
            && keeper.sessions().may_register(pass.now)
            && let Some(command) = self.cx.read(|state| self_report::register(state, self.cx.me, *nonce, lease))
            && is_permitted()
        {
            self.cx.propose(Task::Node("register"), command);
        }
    }

    /// Proposes a report if it is due, and returns whether it is.
    fn report(&self, name: &'static str, due: impl FnOnce(&State) -> Option<Command>) -> bool {
        let Some(command) = self.cx.read(due) else { return false };
        self.cx.propose(Task::Node(name), command);
        true
    }

    fn retire_if_isolated(&mut self, pass: &Pass, keeper: &KeeperConnection<P>) {
        let is_cut_off = keeper.link_only().is_own(&pass.raft.voters);
        // The timeout follows the lease TTL if the keeper already knows that `listen` is cut off from a majority.
        let within = if is_cut_off { self.cx.ttl() / 2 } else { MAJORITY_WITHIN };
        let is_heard = pass.raft.has_leader_contact(within) && !self.last_proposal_failed;
        // Giving up would only cause an outage while no other node can take over.
        let is_sought =
            keeper.lease().is_some_and(|lease| lease.is_sought) && !keeper.keeps_running() && !self.cx.votes_in_pair();
        if !self.isolation.update(is_heard, is_sought, is_cut_off, pass.now) {
            return;
        }
        let why = if is_cut_off {
            "this node's `listen` network is down and it reaches the other nodes only over `links`. They have a leader \
             and will take over its packages"
        } else {
            "this node reaches the leader only over UDP, so it cannot report failures. Check whether a firewall is \
             blocking the TCP port or the network is dropping full-size packets (MTU)"
        };
        self.cx.send_to_keeper(ToKeeper::Retire { why: why.to_owned() });
    }
}
