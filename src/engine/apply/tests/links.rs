//! The confirmation and the removal of links, and the tolerance that follows from them.

use std::net::SocketAddr;

use super::*;
use crate::engine::network::links::{LinkReport, Obstacle, Path, PathState};

fn link(network: u8, at: usize) -> SocketAddr {
    format!("10.{network}.0.{}:7400", at + 1).parse().unwrap()
}

/// Reports one round of probes.
fn report(log: &mut Log, at: usize, configured: &[SocketAddr], probe: impl Fn(&Path) -> PathState) {
    let node = log.nodes[at];
    let mut report = LinkReport { configured: configured.to_vec(), ..LinkReport::default() };
    report.paths = log.state.paths_to_probe(node, &report).into_iter().map(|path| (path, probe(&path))).collect();
    log.say(Command::ReportLinks { node, report });
}

fn works(_: &Path) -> PathState {
    PathState::Works
}

/// Every node reports a link on network 1 until nothing changes any more.
fn settle(log: &mut Log, probe: impl Fn(&Path) -> PathState) {
    for at in (0..3).cycle().take(9) {
        report(log, at, &[link(1, at)], &probe);
    }
}

fn linked() -> Log {
    let mut log = Log::three();
    settle(&mut log, works);
    log
}

fn links(log: &Log, at: usize) -> &[SocketAddr] {
    &log.state.nodes[&log.nodes[at]].links
}

fn tolerates(log: &Log) -> bool {
    log.state.tolerates_network_loss(&log.nodes.iter().copied().collect())
}

/// The path is on the `listen` network.
fn is_listen(path: &Path) -> bool {
    path.from.to_string().starts_with("10.0.")
}

#[test]
fn a_link_is_confirmed_once_both_ends_have_answered() {
    let mut log = Log::three();
    report(&mut log, 0, &[link(1, 0)], works);
    report(&mut log, 1, &[link(1, 1)], works);
    assert!(links(&log, 0).is_empty() && links(&log, 1).is_empty(), "n1 has not probed n2 yet");
    report(&mut log, 0, &[link(1, 0)], works);
    report(&mut log, 1, &[link(1, 1)], works);
    assert_eq!([links(&log, 0), links(&log, 1)], [[link(1, 0)], [link(1, 1)]]);
    assert!(!tolerates(&log), "n3 has no link");
    settle(&mut log, works);
    assert!(tolerates(&log));
}

#[test]
fn a_link_that_works_in_one_direction_or_for_one_protocol_stays_pending() {
    for fault in [PathState::Silent, PathState::NoConnection] {
        let mut log = Log::three();
        settle(&mut log, |path| if path.to == link(1, 2) { fault } else { PathState::Works });
        assert_eq!(links(&log, 0), [link(1, 0)]);
        assert!(links(&log, 2).is_empty() && !tolerates(&log));
    }
}

#[test]
fn a_link_that_fails_or_shares_the_listen_network_stays_confirmed_but_gives_no_tolerance() {
    for fault in [PathState::Silent, PathState::NoConnection, PathState::SharesListen] {
        let mut log = linked();
        settle(&mut log, |path| if path.to == link(1, 2) { fault } else { PathState::Works });
        assert_eq!(links(&log, 2), [link(1, 2)]);
        assert!(!tolerates(&log));
    }
}

#[test]
fn only_a_witness_needs_no_link() {
    let mut log = linked();
    report(&mut log, 2, &[], works);
    assert!(!tolerates(&log));
    log.state.nodes.get_mut(&log.nodes[2]).unwrap().witness = true;
    assert!(tolerates(&log));
    assert!(!log.state.tolerates_network_loss(&[log.nodes[0], log.nodes[2]].into()), "n2 is down");
}

#[test]
fn a_floating_ip_or_the_address_of_another_member_is_never_confirmed() {
    let mut log = linked();
    let floating = "10.0.0.100:7400".parse().unwrap();
    for (address, obstacle) in [(floating, Obstacle::Floating(p1())), (link(1, 1), Obstacle::Taken(node_name(1)))] {
        for _ in 0..2 {
            report(&mut log, 0, &[address], works);
            report(&mut log, 1, &[link(1, 1)], works);
        }
        assert_eq!(links(&log, 0), [link(1, 0)]);
        let node = log.nodes[0];
        assert_eq!(log.state.link_obstacle(node, &log.state.link_reports[&node], address), Some(obstacle));
    }
}

#[test]
fn only_a_confirmed_link_that_the_host_has_can_show_that_it_is_running() {
    let mut log = linked();
    let node = log.nodes[0];
    report(&mut log, 0, &[link(1, 0), link(2, 0)], works);
    assert!(log.state.held_links(node).eq(&[link(1, 0)]));
    let mut report = log.state.link_reports[&node].clone();
    report.unusable.insert(link(1, 0), "it is missing".to_owned());
    log.say(Command::ReportLinks { node, report });
    assert_eq!((links(&log, 0).len(), log.state.held_links(node).count()), (1, 0));
}

#[test]
fn a_replaced_link_stays_until_its_replacement_is_confirmed() {
    let mut log = linked();
    let new = link(1, 20);
    report(&mut log, 0, &[new], works);
    assert_eq!(links(&log, 0), [link(1, 0)]);
    report(&mut log, 1, &[link(1, 1)], works);
    let since = log.state.applied;
    report(&mut log, 0, &[new], works);
    assert_eq!(links(&log, 0), [new]);
    assert_eq!(log.event_kinds(since).iter().filter(|kind| **kind == "links").count(), 2);
}

#[test]
fn the_only_working_path_is_not_removed() {
    let mut log = linked();
    let third = log.nodes[2];
    report(
        &mut log,
        0,
        &[],
        |path| if is_listen(path) && path.peer == third { PathState::Silent } else { works(path) },
    );
    assert_eq!(links(&log, 0), [link(1, 0)]);
    report(&mut log, 0, &[], works);
    assert!(links(&log, 0).is_empty());
}

#[test]
fn a_member_that_is_down_does_not_prevent_a_removal() {
    let mut log = linked();
    let third = log.nodes[2];
    let without_third = |path: &Path| if path.peer == third { PathState::Silent } else { PathState::Works };
    report(&mut log, 0, &[], without_third);
    assert_eq!(links(&log, 0), [link(1, 0)], "n3 still has a session");
    log.say(log.expire(2, &[0, 1], Vec::new()));
    report(&mut log, 0, &[], without_third);
    assert!(links(&log, 0).is_empty());
}
