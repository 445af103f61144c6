//! Pings the default gateways of a pair's node. A switch port that stops forwarding can keep its carrier, and only a third
//! party then shows which of the two nodes the clients can still reach.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{join, join_all};

use super::{Pair, PairEvent};
use crate::agent::Agent;
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::event_loop::Event;
use crate::agent::node::{any_answers, cluster_addresses, ping_targets};
use crate::agent::platform::Platform;
use crate::api::types::two_node::GatewayTest;
use crate::engine::{NodeId, VoterTime};

const INTERVAL: Duration = Duration::from_secs(5);
const INTERVAL_IN_FAULT: Duration = Duration::from_secs(1);
/// This many unanswered pings in a row count as a loss.
const LOST_AFTER: u32 = 3;
/// A gateway that has been silent for this long without a fault says nothing about the next one.
const FORGOTTEN_AFTER: Duration = Duration::from_secs(15);
/// Longer than a node needs to test its gateways.
const TEST_WITHIN: Duration = Duration::from_secs(5);

/// No I/O.
#[derive(Debug, Default)]
pub(super) struct Gateways {
    /// When each gateway last answered, and the number of unanswered pings since.
    known: BTreeMap<IpAddr, (VoterTime, u32)>,
    pinged_at: Option<VoterTime>,
    is_pinging: bool,
}

impl Gateways {
    pub(super) fn record(&mut self, results: &[(IpAddr, bool)], now: VoterTime) {
        self.is_pinging = false;
        for (gateway, has_answered) in results {
            if *has_answered {
                self.known.insert(*gateway, (now, 0));
            } else if let Some((_, unanswered)) = self.known.get_mut(gateway) {
                *unanswered = unanswered.saturating_add(1);
            }
        }
    }

    /// Whether a gateway answered shortly before the present fault, and no longer does.
    pub(super) fn is_any_lost(&self) -> bool {
        self.known.values().any(|(_, unanswered)| *unanswered >= LOST_AFTER)
    }

    /// Begins a round if one is due. Returns the known gateways, whose routes may have gone with the fault.
    fn begin_round(&mut self, is_peer_missed: bool, now: VoterTime) -> Option<Vec<IpAddr>> {
        self.known.retain(|_, (answered, _)| is_peer_missed || now.since(*answered) < FORGOTTEN_AFTER);
        let interval = if is_peer_missed { INTERVAL_IN_FAULT } else { INTERVAL };
        if self.is_pinging || self.pinged_at.is_some_and(|at| now.since(at) < interval) {
            return None;
        }
        (self.is_pinging, self.pinged_at) = (true, Some(now));
        Some(self.known.keys().copied().collect())
    }
}

impl<P: Platform> Pair<P> {
    pub(super) fn watch_gateways(&mut self, is_peer_missed: bool, now: VoterTime) {
        let Some(mut targets) = self.gateways.begin_round(is_peer_missed, now) else { return };
        self.cx.spawn("gateway pings", |cx| async move {
            // A gateway that runs on the peer fails with it.
            let of_cluster = cx.read(cluster_addresses);
            let mut current = cx.platform.default_gateways().await;
            current.retain(|gateway| !of_cluster.contains(gateway) && !targets.contains(gateway));
            targets.extend(current);
            let answers = join_all(targets.iter().map(|gateway| cx.platform.ping(*gateway))).await;
            cx.send(Event::Pair(PairEvent::GatewaysPinged(targets.into_iter().zip(answers).collect())));
        });
    }
}

impl<P: Platform> Agent<P> {
    /// The tests of this node and, if it answers, of its peer. Empty outside a pair.
    pub(crate) async fn test_gateways_of_pair(&self) -> Vec<GatewayTest> {
        // The test precedes the mode, if automatic fencing is turned on with it.
        let others: Vec<NodeId> =
            self.consensus.read(|state| state.nodes.keys().copied().filter(|id| *id != self.me).collect());
        let [peer] = others[..] else { return Vec::new() };
        let (own, of_peer) = join(self.test_own_gateways(), self.test_gateways_of(peer)).await;
        [own].into_iter().chain(of_peer).collect()
    }

    async fn test_gateways_of(&self, peer: NodeId) -> Option<GatewayTest> {
        let answer = self.fencer.call_agent(peer, &AgentRequest::TestGateways, TEST_WITHIN).await;
        let Ok(AgentResponse::GatewaysTested(test)) = answer else { return None };
        Some(test)
    }

    /// Pings the machines whose silence would show this node that it is cut off.
    pub(crate) async fn test_own_gateways(&self) -> GatewayTest {
        let of_cluster = self.consensus.read(cluster_addresses);
        let is_link_local =
            |gateway: &IpAddr| matches!(gateway, IpAddr::V6(address) if address.is_unicast_link_local());
        let mut gateways = self.platform.default_gateways().await;
        gateways.retain(|gateway| !of_cluster.contains(gateway) && !is_link_local(gateway));
        gateways.sort_unstable();
        gateways.dedup();
        let mut targets: Vec<IpAddr> = self.consensus.read(|state| ping_targets(state, self.me).collect());
        targets.retain(|target| !of_cluster.contains(target));
        targets.extend(&gateways);
        targets.sort_unstable();
        targets.dedup();
        // Boxed, or the compiler cannot prove that the future which answers a peer is `Send`.
        let answered = any_answers(&self.platform, &targets).boxed().await;
        GatewayTest { node: self.name.clone(), gateways, answered }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// One character per second: the gateway answers (`!`) or not (`.`). The peer is missed from the bar on.
    fn is_lost(script: &str) -> bool {
        let gateway = IpAddr::from([10, 0, 0, 1]);
        let mut gateways = Gateways::default();
        let fault = script.find('|').unwrap();
        for (second, result) in script.replace('|', "").chars().enumerate() {
            let now = VoterTime::from_millis(1000 * second as u64);
            if gateways.begin_round(second >= fault, now).is_some() {
                gateways.record(&[(gateway, result == '!')], now);
            }
        }
        gateways.is_any_lost()
    }

    #[test]
    fn only_a_gateway_that_answered_shortly_before_the_fault_can_be_lost() {
        assert!(is_lost("!!!!!.|....") && is_lost(&format!("!!!!!.|{}", ".".repeat(60))));
        assert!(!is_lost("......|.....") && !is_lost(&format!("!{}|.....", ".".repeat(20))));
        assert!(!is_lost("!!!!!!|..!..") && !is_lost("!!!!!!|....!"));
    }
}
