//! The state of each member's `links`, and findings about those that are pending, cannot be removed or have failed.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use itertools::Itertools;

use super::voters::present;
use super::{Inputs, names};
use crate::api::types::health::{Finding, FindingKind};
use crate::api::types::networks::{LinkState, LinkStatus, Networks};
use crate::engine::model::state::Node;
use crate::engine::network::links::{LINKS_MAX, LinkReport, Obstacle, Path, PathState, Retention};
use crate::engine::reporting::notice::Severity;
use crate::engine::{NodeId, State};

const WAIT: &str = "wait a few seconds; the change needs quorum";

/// Why a change is not complete, and the remedy.
type Explanation = (String, String);

/// `None` if no member has links.
pub(in crate::api) fn networks(state: &State, inputs: &Inputs) -> Option<Networks> {
    let links: Vec<LinkStatus> = state.nodes.iter().flat_map(|(id, node)| links_of(state, inputs, *id, node)).collect();
    if links.is_empty() {
        return None;
    }
    // The keeper notices a failure of the `listen` network before the probes are reported.
    let is_current = !inputs.stale && inputs.local.lease.apart.is_empty();
    let tolerates_loss = is_current && state.tolerates_network_loss(&present(state, &inputs.local));
    Some(Networks { tolerates_loss, links })
}

pub(super) fn findings(state: &State, inputs: &Inputs) -> Vec<Finding> {
    let links = networks(state, inputs).unwrap_or_default().links;
    let mut all: Vec<Finding> = links.into_iter().filter_map(unfinished_change).collect();
    if !inputs.stale {
        all.extend(failed_paths(state, &present(state, &inputs.local)));
    }
    all
}

fn unfinished_change(LinkStatus { node, address, state, reason, remedy }: LinkStatus) -> Option<Finding> {
    let what = match state {
        LinkState::Pending => "is pending, and not in use",
        LinkState::Removing => "is not removed",
        LinkState::Confirmed | LinkState::Other => return None,
    };
    let cause = format!("the link {address} of {node} {what}: {}", reason?);
    Some(Finding::new(FindingKind::Link, cause).remedy(remedy?).nodes([&node]))
}

fn links_of(state: &State, inputs: &Inputs, id: NodeId, node: &Node) -> Vec<LinkStatus> {
    let reported = state.link_reports.get(&id);
    let mut configured = reported.map_or(&node.links, |report| &report.configured);
    // Only the responding node's agent.toml is known before it is reported.
    if id == inputs.local.node
        && let Some(own) = &inputs.facts.configured_links
    {
        configured = own;
    }
    let report = reported.filter(|report| report.configured == *configured);
    let status = |address: SocketAddr| {
        let (link_state, explanation) = match (configured.contains(&address), node.links.contains(&address), report) {
            (true, true, _) => (LinkState::Confirmed, None),
            (true, false, Some(report)) => (LinkState::Pending, Some(why_pending(state, id, report, address))),
            (true, false, None) => {
                (LinkState::Pending, Some(("the node has yet to report its probes".to_owned(), WAIT.to_owned())))
            }
            (false, _, Some(report)) => (LinkState::Removing, Some(why_retained(state, id, report, address))),
            (false, _, None) => {
                (LinkState::Removing, Some(("the node has yet to report its probes".to_owned(), WAIT.to_owned())))
            }
        };
        let (reason, remedy) = explanation.unzip();
        LinkStatus { node: node.name.clone(), address, state: link_state, reason, remedy }
    };
    let outgoing = node.links.iter().filter(|link| !configured.contains(link));
    configured.iter().chain(outgoing).copied().map(status).collect()
}

fn why_pending(state: &State, node: NodeId, report: &LinkReport, link: SocketAddr) -> Explanation {
    let correct = format!("correct `links` in the agent.toml of {} and restart its pkgctl-agent", state.name_of(node));
    match state.link_obstacle(node, report, link) {
        Some(Obstacle::TooMany) => return (format!("a node can have at most {LINKS_MAX} links"), correct),
        Some(Obstacle::Taken(member)) => return (format!("{member} already uses that address"), correct),
        Some(Obstacle::Floating(package)) => return (format!("it is a floating IP of package '{package}'"), correct),
        Some(Obstacle::Unusable(why)) => return (why, format!("fix that on the host, or {correct}")),
        None => {}
    }
    // The path that is closest to working.
    let best = report.paths.iter().filter(|(path, _)| path.from == link).min_by_key(|(_, result)| *result);
    let Some((path, own)) = best else {
        return (
            "no other node has a usable link on that network".to_owned(),
            "add the network to `links` on the other nodes, and restart their pkgctl-agent".to_owned(),
        );
    };
    let peer = state.name_of(path.peer);
    let remedy = format!("check the network and the firewalls at both ends, or {correct}");
    if let Some(fault) = fault(*own) {
        return (format!("{peer} does not answer at {} ({fault})", path.to), remedy);
    }
    match state.reverse_state(node, path).and_then(fault) {
        Some(fault) => (format!("{peer} gets no answer from it ({fault})"), remedy),
        None => (format!("{peer} has yet to report its probes"), WAIT.to_owned()),
    }
}

fn fault(result: PathState) -> Option<&'static str> {
    match result {
        PathState::Works | PathState::SharesListen => None,
        PathState::NoConnection => Some("UDP works, but TCP does not"),
        PathState::Silent => Some("no reply over UDP"),
    }
}

fn why_retained(state: &State, node: NodeId, report: &LinkReport, link: SocketAddr) -> Explanation {
    let mut staying = state.links_after(node, report);
    staying.retain(|other| report.configured.contains(other));
    match state.retention(node, report, &staying, link) {
        Some(Retention::OnlyPath(peers)) => (
            format!("it may be the only working path to {}", names(state, &peers)),
            "restore the `listen` network or the unresponsive node, and the link is removed automatically".to_owned(),
        ),
        Some(Retention::AwaitsReplacement(pending)) => (
            format!("it stays in use until {pending} is confirmed"),
            format!("get {pending} confirmed, or delete it from `links`"),
        ),
        None => ("the node has yet to report its probes".to_owned(), WAIT.to_owned()),
    }
}

/// Confirmed links that give no redundancy. A peer that is also missing on the `listen` network has its own finding.
fn failed_paths(state: &State, present: &BTreeSet<NodeId>) -> Vec<Finding> {
    // Both ends usually report a failure, which is listed once.
    let mut failed: BTreeMap<[(NodeId, SocketAddr); 2], PathState> = BTreeMap::new();
    for (&node, report) in state.link_reports.iter().filter(|(node, _)| present.contains(node)) {
        let Some(member) = state.nodes.get(&node) else { continue };
        let is_up = |peer: NodeId| {
            let is_listen = |path: &Path| path.peer == peer && path.from == member.address;
            present.contains(&peer) && report.paths.iter().any(|(path, result)| is_listen(path) && result.is_heard())
        };
        for (path, result) in &report.paths {
            if *result != PathState::Works && is_up(path.peer) && is_needed(state, node, report, path) {
                let own = (node, path.from);
                let other = (path.peer, path.to);
                failed.insert([own.min(other), own.max(other)], *result);
            }
        }
    }
    let finding = |result: PathState| {
        let (what, remedy) = match result {
            PathState::Works => return None,
            PathState::SharesListen => {
                ("use the interface of the `listen` network", "use addresses on another interface, or check the routes")
            }
            PathState::NoConnection => ("carry leases but not Raft", "open the TCP port on that network"),
            PathState::Silent => ("do not work", "check that network, and that its UDP port is open"),
        };
        let paths: Vec<_> = failed.iter().filter(|(_, other)| **other == result).map(|(ends, _)| ends).collect();
        if paths.is_empty() {
            return None;
        }
        let end = |(node, address): &(NodeId, SocketAddr)| format!("{} ({address})", state.name_of(*node));
        let between = paths.iter().map(|[one, other]| format!("{} and {}", end(one), end(other))).join(", ");
        let nodes: BTreeSet<NodeId> = paths.iter().flat_map(|[one, other]| [one.0, other.0]).collect();
        let cause = format!("the links between these nodes {what}: {between}");
        let finding = Finding::new(FindingKind::Link, cause).remedy(remedy).members(state, nodes);
        // Nothing has failed, and the cluster is no worse off than one without links.
        let severity = if result == PathState::SharesListen { Severity::Info } else { finding.severity };
        Some(Finding { severity, ..finding })
    };
    [PathState::Silent, PathState::NoConnection, PathState::SharesListen].into_iter().filter_map(finding).collect()
}

/// Whether a fault of this path costs redundancy. In a mesh of direct cables, most links cannot reach a given peer. Such a path
/// is spare if another link reaches the peer, and both of its ends work towards other members.
fn is_needed(state: &State, node: NodeId, report: &LinkReport, path: &Path) -> bool {
    if !state.is_between_links(node, path) {
        return false;
    }
    let reaches_peer = working(report).any(|other| other.peer == path.peer && state.is_between_links(node, other));
    let own_end_works = working(report).any(|other| other.from == path.from);
    let of_peer = state.link_reports.get(&path.peer);
    let other_end_works = of_peer.is_some_and(|theirs| working(theirs).any(|other| other.from == path.to));
    !(reaches_peer && own_end_works && other_end_works)
}

fn working(report: &LinkReport) -> impl Iterator<Item = &Path> {
    report.paths.iter().filter(|(_, result)| *result == PathState::Works).map(|(path, _)| path)
}

#[cfg(test)]
mod tests {
    use super::*;

    use crate::engine::apply::tests::Log;

    /// Three nodes with a direct cable between each two, of which the one in `cut` has failed.
    fn mesh(cut: Option<u8>) -> State {
        let mut state = Log::three().state;
        let cables = [[12, 13], [12, 23], [13, 23]];
        for ((host, node), own) in (1..).zip(state.nodes.values_mut()).zip(cables) {
            node.links = own.map(|cable| SocketAddr::from(([10, 9, cable, host], 7400))).to_vec();
        }
        let cable = |address: SocketAddr| match address.ip() {
            std::net::IpAddr::V4(ip) => ip.octets()[2],
            std::net::IpAddr::V6(_) => unreachable!(),
        };
        for (id, node) in state.nodes.clone() {
            let mut report = LinkReport { configured: node.links, ..LinkReport::default() };
            for path in state.paths_to_probe(id, &report) {
                let works = cable(path.from) == cable(path.to) && Some(cable(path.to)) != cut;
                report.paths.push((path, if works { PathState::Works } else { PathState::Silent }));
            }
            state.link_reports.insert(id, report);
        }
        state
    }

    #[test]
    fn a_mesh_of_direct_cables_is_reported_only_if_a_cable_fails() {
        let healthy = mesh(None);
        let present = healthy.nodes.keys().copied().collect();
        assert_eq!(failed_paths(&healthy, &present), []);
        let found = failed_paths(&mesh(Some(12)), &present);
        assert!(found[0].cause.contains("n1 (10.9.12.1:7400) and n2 (10.9.12.2:7400)"), "{found:?}");
    }
}
