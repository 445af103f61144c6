//! Outages are recorded once, whatever causes them.

use std::time::Duration;

use super::*;
use crate::engine::lifecycle::everywhere::{LocalHealth, LocalReport};
use crate::engine::reporting::outage::{OutageDetector, ServiceDetector};
use crate::engine::reporting::recent::RecentEvents;

const NONE: [&str; 0] = [];

/// Lets the leader's detector run; returns the events that it recorded.
fn pass(log: &mut Log, detector: &mut OutageDetector, seconds: u32) -> Vec<String> {
    let before = log.state.applied;
    for _ in 0..seconds {
        let changes = detector.advance(&log.state, &[], Duration::from_secs(1));
        if !changes.is_empty() {
            assert_eq!(log.say(Command::ReportOutages { changes: changes.clone() }), Reply::Done);
            assert_eq!(log.say(Command::ReportOutages { changes }), Reply::Already);
        }
    }
    log.event_kinds(before).into_iter().map(str::to_owned).collect()
}

fn running(mut log: Log) -> (Log, Token, OutageDetector) {
    log.run();
    let token = log.assign(0);
    log.report(token, Phase::Running);
    (log, token, OutageDetector::default())
}

#[test]
fn every_state_without_service_is_reported_once_and_its_end_too() {
    let faults: [fn(&mut Log, Token) -> Reply; 4] = [
        |log, token| log.report(token, Phase::Held),
        |log, token| log.release(0, token, ReleaseOutcome::Failed { reason: "exit code 1".into() }),
        |log, _| log.say(log.expire(0, &[1, 2], Vec::new())),
        |log, _| {
            let dead = crate::engine::network::interfaces::DeadInterfaces::new(
                &[("eth0".into(), "has no carrier".into())].into(),
            );
            log.state.interfaces.insert(log.nodes[0], dead);
            Reply::Done
        },
    ];
    for fault in faults {
        let (mut log, token, mut detector) = running(Log::three());
        assert_eq!(pass(&mut log, &mut detector, 100), NONE);
        fault(&mut log, token);
        assert_eq!(pass(&mut log, &mut detector, 9), NONE);
        assert_eq!(pass(&mut log, &mut detector, 100), ["unavailable"]);
        let mut next_leader = OutageDetector::default();
        assert_eq!(pass(&mut log, &mut next_leader, 100), NONE);
        log.stop(StopScope::Everywhere);
        assert_eq!(pass(&mut log, &mut next_leader, 100), ["available"]);
    }
}

#[test]
fn a_slow_start_gets_a_minute_and_a_crash_loop_is_one_outage() {
    let (mut log, token, mut detector) = running(Log::three());
    log.report(token, Phase::Starting);
    assert_eq!(pass(&mut log, &mut detector, 59), NONE);
    let mut events = Vec::new();
    for phase in [Phase::Running, Phase::Starting].repeat(20) {
        log.report(token, phase);
        events.extend(pass(&mut log, &mut detector, 2));
    }
    assert_eq!(events, ["unavailable"]);
    log.report(token, Phase::Running);
    assert_eq!(pass(&mut log, &mut detector, 5), ["available"]);
}

#[test]
fn a_slow_every_node_start_gets_a_minute_and_so_do_its_dependents() {
    let mut log = Log::three();
    let mut definition = package("p1", "10.0.0.100", &[0, 1]);
    definition.resources[1].on = On::EveryNode;
    log.say(Command::DefinePackage { definition, replaces: Some(log.state.packages[&p1()].revision) });
    log.run();
    let mut dependent = package("p2", "10.0.0.101", &[0, 1]);
    dependent.constraints.after = vec![p1()];
    let name = dependent.name.clone();
    log.say(Command::DefinePackage { definition: dependent, replaces: None });
    assert_eq!(log.say(Command::RunPackage { package: name, node: None }), Reply::Done);
    let condition = LocalHealth::Starting;
    let report = Some(LocalReport { condition, since: WallMillis(0), resources: Vec::new(), note: String::new() });
    log.say(Command::ReportLocalHealth { package: p1(), node: log.nodes[0], report, steps: Vec::new() });
    let mut detector = OutageDetector::default();
    assert_eq!(pass(&mut log, &mut detector, 59), NONE);
    assert_eq!(pass(&mut log, &mut detector, 1), ["unavailable", "unavailable"]);
}

#[test]
fn the_time_of_a_slow_start_does_not_count_against_the_gap_before_the_assignment() {
    let mut log = Log::three();
    let mut definition = package("p1", "10.0.0.100", &[0, 1]);
    definition.resources[1].on = On::EveryNode;
    log.say(Command::DefinePackage { definition, replaces: Some(log.state.packages[&p1()].revision) });
    log.run();
    let mut detector = OutageDetector::default();
    for (condition, seconds) in [(LocalHealth::Starting, 15), (LocalHealth::Healthy, 9)] {
        let report = Some(LocalReport { condition, since: WallMillis(0), resources: Vec::new(), note: String::new() });
        log.say(Command::ReportLocalHealth { package: p1(), node: log.nodes[0], report, steps: Vec::new() });
        assert_eq!(pass(&mut log, &mut detector, seconds), NONE);
    }
    assert_eq!(pass(&mut log, &mut detector, 1), ["unavailable"]);
}

#[test]
fn a_dead_every_node_copy_is_reported_on_a_standby_and_on_the_owner() {
    let mut log = Log::three();
    let mut definition = package("p1", "10.0.0.100", &[0, 1]);
    definition.resources[1].on = On::EveryNode;
    log.say(Command::DefinePackage { definition, replaces: Some(log.state.packages[&p1()].revision) });
    let (mut log, _, mut detector) = running(log);
    let mut change = |log: &mut Log, at: usize, condition| {
        let report = Some(LocalReport { condition, since: WallMillis(0), resources: Vec::new(), note: String::new() });
        log.say(Command::ReportLocalHealth { package: p1(), node: log.nodes[at], report, steps: Vec::new() });
        pass(log, &mut detector, if log.state.packages[&p1()].every_node.len() < 2 { 0 } else { 20 })
    };
    assert_eq!(change(&mut log, 0, LocalHealth::Healthy), NONE);
    assert_eq!(change(&mut log, 1, LocalHealth::Unhealthy), ["degraded"]);
    assert_eq!(change(&mut log, 0, LocalHealth::Unhealthy), ["unavailable", "degraded"]);
    assert_eq!(change(&mut log, 0, LocalHealth::Healthy), ["available", "repaired"]);
    log.say(log.expire(1, &[0, 2], Vec::new()));
    assert_eq!(pass(&mut log, &mut detector, 20), NONE, "losing the node repairs nothing");
}

#[test]
fn an_unresponsive_owner_that_keeps_its_session_is_an_outage() {
    let (mut log, _, mut outages) = running(Log::three());
    let silent = [log.state.packages[&p1()].owner.as_ref().unwrap().session].into();
    let mut detector = ServiceDetector::default();
    assert!(detector.advance(&log.state, &RecentEvents::default(), &silent, Duration::from_secs(1)).is_empty());
    log.say(Command::ReportService {
        problems: detector.advance(&log.state, &RecentEvents::default(), &silent, Duration::from_secs(60)),
    });
    assert_eq!(pass(&mut log, &mut outages, 10), ["unavailable"]);
    log.say(Command::ReportService {
        problems: detector.advance(&log.state, &RecentEvents::default(), &[].into(), Duration::from_secs(1)),
    });
    assert_eq!(pass(&mut log, &mut outages, 10), ["available"]);
}
