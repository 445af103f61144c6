//! Nodes' reports on their watchdog, HTTP address and interfaces, and the cluster level.

use std::assert_matches;

use super::*;
use crate::engine::model::state::Watchdog;
use crate::engine::network::interfaces::{ContestedAddresses, DeadInterfaces};
use crate::engine::reporting::event::TEXT_MAX_BYTES;

fn say(log: &mut Log, watchdog: Option<Watchdog>) -> Reply {
    let node = log.nodes[1];
    log.say(Command::ReportWatchdog { node, watchdog })
}

#[test]
fn watchdog_reports_are_stored_and_only_changes_are_events() {
    let mut log = Log::three();
    let before = log.next();
    assert_eq!(say(&mut log, None), Reply::Already);
    let armed = Watchdog::Armed { timeout: Millis(10_000) };
    assert_eq!(say(&mut log, Some(armed.clone())), Reply::Done);
    assert_eq!(say(&mut log, Some(armed.clone())), Reply::Already);
    assert_eq!(log.state.watchdogs.get(&log.nodes[1]), Some(&armed));
    let starved = Watchdog::Starved { why: "x".repeat(2 * TEXT_MAX_BYTES) };
    assert_eq!(say(&mut log, Some(starved)), Reply::Done);
    let Some(Watchdog::Starved { why }) = log.state.watchdogs.get(&log.nodes[1]) else { panic!("not kept") };
    assert_eq!(why.len(), TEXT_MAX_BYTES);
    assert_eq!(say(&mut log, None), Reply::Done);
    assert!(log.state.watchdogs.is_empty());
    assert_eq!(log.event_kinds(before), ["watchdog", "watchdog", "watchdog"]);
    let stranger = Command::ReportWatchdog { node: NodeId(999), watchdog: None };
    assert_matches!(log.refused(stranger), Rejected::NoSuchNode { .. });
}

#[test]
fn a_node_can_report_and_withdraw_its_http_address() {
    let mut log = Log::three();
    let node = log.nodes[1];
    let before = log.next();
    let address = Some("10.0.0.2:8091".parse().unwrap());
    assert_eq!(log.say(Command::ReportHttp { node, address }), Reply::Done);
    assert_eq!(log.say(Command::ReportHttp { node, address }), Reply::Already);
    assert_eq!(log.state.http.get(&node).copied(), address);
    assert_eq!(log.say(Command::ReportHttp { node, address: None }), Reply::Done);
    assert!(log.state.http.is_empty());
    assert_eq!(log.event_kinds(before), [""; 0]);
    let stranger = Command::ReportHttp { node: NodeId(999), address };
    assert_matches!(log.refused(stranger), Rejected::NoSuchNode { .. });
}

#[test]
fn dead_interfaces_are_stored_until_they_recover() {
    let mut log = Log::three();
    let dead = |found: &[(&str, &str)]| {
        let found = found.iter().map(|(name, why)| ((*name).to_owned(), (*why).to_owned())).collect();
        DeadInterfaces::new(&found)
    };
    let node = log.nodes[1];
    let say = |log: &mut Log, dead| {
        log.say(Command::ReportInterfaces { node, dead, contested: ContestedAddresses::default() })
    };
    assert_eq!(say(&mut log, dead(&[("eth1", "has no link")])), Reply::Done);
    assert_eq!(say(&mut log, dead(&[("eth1", "has no link")])), Reply::Already);
    assert_eq!(log.state.interfaces[&node].why("eth1"), Some("has no link"));
    assert_eq!(log.state.events.back().unwrap().why, "on n2, eth1 has no link".into());
    assert_eq!(say(&mut log, dead(&[])), Reply::Done);
    assert!(log.state.interfaces.is_empty());
}

#[test]
fn a_clusters_level_only_rises() {
    let mut log = Log::three();
    assert_eq!(log.state.level, Level::FIRST);
    assert_eq!(log.say(Command::RaiseLevel { to: Level(2) }), Reply::Done);
    assert_eq!(log.say(Command::RaiseLevel { to: Level(1) }), Reply::Already);
    assert_eq!(log.state.level, Level(2));
}
