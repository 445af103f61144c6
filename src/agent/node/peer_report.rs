//! Decides whether this node or another has lost the `listen` network, and reports that and pending fence commands in the log.
//!
//! The keeper names the members that it reaches only over `links`. Both ends of a fault see the same, so a node needs a third
//! party: another member or, in a pair, a neighbour that answers pings.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use futures::FutureExt;
use futures::future::select_ok;
use openraft::AsyncRuntime;

use super::{NodeEvent, NodeReports};
use crate::agent::context::Pass;
use crate::agent::event_loop::Event;
use crate::agent::keeper::KeeperConnection;
use crate::agent::platform::Platform;
use crate::agent::schedule::{Task, Timer};
use crate::engine::membership::peer_report::PeerReport;
use crate::engine::{Command, NodeId, State, VoterTime};
use crate::package::addresses;

/// When the whole network fails, the keeper misses the members one after the other.
const SETTLE: Duration = Duration::from_millis(500);
/// When it returns, the other nodes need this long to withdraw their reports.
const SETTLE_AFTER_ISOLATION: Duration = Duration::from_secs(3);
const NEIGHBOURS_MAX: usize = 16;
const PING_AGAIN_AFTER: Duration = Duration::from_millis(200);
/// The timeout of a round of pings, and the interval between rounds.
const ROUND: Duration = Duration::from_millis(700);

/// No I/O.
#[derive(Debug, Default)]
pub(super) struct ListenWatch {
    missed: BTreeSet<NodeId>,
    /// Until when `missed` is too new to be reported.
    settles_at: Option<VoterTime>,
    /// The result of the last round of pings during this fault.
    has_neighbour: Option<bool>,
    is_pinging: bool,
}

impl ListenWatch {
    pub(super) fn pinged(&mut self, has_neighbour: bool) {
        self.is_pinging = false;
        self.has_neighbour = Some(has_neighbour);
    }

    pub(super) fn wake(&self, now: VoterTime) -> Option<VoterTime> {
        self.settles_at.filter(|at| *at > now)
    }

    /// `is_connected` is the verdict of the other members, if they can give one.
    fn report(&mut self, missed: BTreeSet<NodeId>, is_connected: Option<bool>, now: VoterTime) -> PeerReport {
        if missed != self.missed {
            self.settles_at = self.settles_at.max(Some(now + SETTLE));
            self.missed = missed;
        }
        if self.missed.is_empty() {
            self.has_neighbour = None;
            return PeerReport::default();
        }
        match is_connected.or(self.has_neighbour) {
            Some(false) => {
                self.settles_at = Some(now + SETTLE_AFTER_ISOLATION);
                PeerReport { is_isolated: true, ..PeerReport::default() }
            }
            Some(true) if self.wake(now).is_none() => {
                PeerReport { misses: self.missed.clone(), ..PeerReport::default() }
            }
            Some(true) | None => PeerReport::default(),
        }
    }
}

impl<P: Platform> NodeReports<P> {
    /// `pending_power_off` maps the log's record of a fence command that may still land to the current one.
    pub(crate) fn report_peers(
        &mut self,
        pass: &Pass,
        keeper: &KeeperConnection<P>,
        pending_power_off: impl FnOnce(Option<NodeId>) -> Option<NodeId>,
    ) {
        let node = self.cx.me;
        let stored = self.cx.read(|state| state.peer_reports.get(&node).cloned().unwrap_or_default());
        let missed = keeper.link_only().nodes();
        let is_connected = if missed.is_empty() { Some(true) } else { self.is_connected(pass, keeper, &missed) };
        if is_connected.is_none() {
            self.ping_neighbours();
        }
        let mut report = self.listen_watch.report(missed, is_connected, pass.now);
        self.cx.schedule().set(Timer::Listen, self.listen_watch.wake(pass.now));
        report.power_off_pending = pending_power_off(stored.power_off_pending);
        if report != stored {
            self.cx.propose(Task::Node("peers"), Command::ReportPeers { node, report });
        }
    }

    /// The verdict of the other members, if they can give one.
    fn is_connected(&self, pass: &Pass, keeper: &KeeperConnection<P>, missed: &BTreeSet<NodeId>) -> Option<bool> {
        if keeper.link_only().is_own(&pass.raft.voters) && self.cx.read(|state| state.nodes.len() > 2) {
            return Some(false);
        }
        let present = self.cx.read(|state| state.present(&keeper.unresponsive_sessions().keys().copied().collect()));
        present.iter().any(|node| *node != self.cx.me && !missed.contains(node)).then_some(true)
    }

    fn ping_neighbours(&mut self) {
        if self.listen_watch.is_pinging {
            return;
        }
        let Some(own) = self.cx.read(|state| Some(state.nodes.get(&self.cx.me)?.address.ip())) else { return };
        self.listen_watch.is_pinging = true;
        let of_cluster = self.cx.read(cluster_addresses);
        let is_first = self.listen_watch.has_neighbour.is_none();
        self.cx.spawn("neighbour pings", |cx| async move {
            if !is_first {
                P::Rt::sleep(ROUND).await;
            }
            let mut neighbours = cx.platform.neighbours(own).await;
            neighbours.retain(|address| !of_cluster.contains(address));
            neighbours.truncate(NEIGHBOURS_MAX);
            let has_neighbour = any_answers(&cx.platform, &neighbours).await;
            cx.send(Event::Node(NodeEvent::NeighboursPinged { has_neighbour }));
        });
    }
}

pub(in crate::agent) fn cluster_addresses(state: &State) -> BTreeSet<IpAddr> {
    let floating = state.packages.values().flat_map(|entry| addresses(&entry.definition)).map(|(_, address)| address);
    let own = state.nodes.values().flat_map(|node| node.links.iter().chain([&node.address]));
    own.map(|address| address.ip()).chain(floating).collect()
}

pub(in crate::agent) async fn any_answers<P: Platform>(platform: &P, neighbours: &[IpAddr]) -> bool {
    let mut pings = Vec::new();
    for delay in [Duration::ZERO, PING_AGAIN_AFTER] {
        pings.extend(neighbours.iter().map(|address| {
            async move {
                P::Rt::sleep(delay).await;
                platform.ping(*address).await.ok_or(())
            }
            .boxed()
        }));
    }
    !pings.is_empty() && matches!(P::Rt::timeout(ROUND, select_ok(pings)).await, Ok(Ok(_)))
}

#[cfg(test)]
mod tests {
    use super::*;

    const PEER: NodeId = NodeId(2);

    fn report(watch: &mut ListenWatch, ms: u64) -> (bool, bool) {
        let report = watch.report([PEER].into(), None, VoterTime::from_millis(ms));
        (report.is_isolated, report.misses.contains(&PEER))
    }

    #[test]
    fn a_node_blames_its_peer_only_once_its_own_network_has_worked_for_a_while() {
        let mut watch = ListenWatch::default();
        assert_eq!(report(&mut watch, 0), (false, false));
        watch.pinged(true);
        assert_eq!(report(&mut watch, 499), (false, false));
        assert_eq!(report(&mut watch, 500), (false, true));
        watch.pinged(false);
        assert_eq!(report(&mut watch, 1000), (true, false));
        watch.pinged(true);
        assert_eq!(report(&mut watch, 3999), (false, false));
        assert_eq!(report(&mut watch, 4000), (false, true));
    }
}
