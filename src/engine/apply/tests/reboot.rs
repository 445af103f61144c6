//! What is notified of planned reboots, and of failures that resemble them.

use std::time::Duration;

use super::*;
use crate::engine::model::state::Watchdog;
use crate::engine::network::interfaces::{ContestedAddresses, DeadInterfaces};
use crate::engine::reporting::event::Event;
use crate::engine::reporting::notice::{Choice, Severity};
use crate::engine::reporting::outage::{OutageDetector, ServiceProblems};
use crate::engine::scheduling::placement::readiness::Probed;

const NONE: [&str; 0] = [];

/// p1 runs on n1.
fn running(level: Level) -> (Log, Token) {
    let mut log = Log::three();
    log.say(Command::RaiseLevel { to: level });
    log.run();
    let token = log.assign(0);
    log.report(token, Phase::Running);
    (log, token)
}

/// The ledger, as if the agents had proposed every entry.
fn events(log: &Log) -> Vec<Event> {
    log.state.events.iter().map(|event| Event { by: "agent@n1".into(), ..event.clone() }).collect()
}

/// The notifications that a target with the default severity receives.
fn notices(log: &Log) -> Vec<String> {
    let notices = Choice::default().notices(events(log).iter(), LogIndex(0));
    notices.iter().map(|it| format!("{} {}", it.severity.word(), Vec::from_iter(it.events.clone()).join(" "))).collect()
}

fn alerts(log: &Log) -> Vec<String> {
    let alerts = Choice::default().alerts(events(log).iter(), LogIndex(0));
    alerts.iter().map(|alert| format!("{}{}", if alert.resolves { '-' } else { '+' }, alert.key)).collect()
}

fn announce(log: &mut Log, at: usize, ends: bool) {
    log.say(Command::ReportShutdown { session: log.sessions[at], ends, stops: ends });
}

fn expire(log: &mut Log, at: usize) {
    assert_eq!(log.say(log.expire(at, &[(at + 1) % 3, (at + 2) % 3], Vec::new())), Reply::Done);
}

/// Advances the clock, which counts a second per index, and has the leader follow up.
fn wait(log: &mut Log, seconds: u64) {
    log.state.applied.0 += seconds - 1;
    log.say(Command::ReportOutages { changes: Vec::new() });
}

fn report_network(log: &mut Log, at: usize, is_dead: bool) {
    let dead = DeadInterfaces::new(&is_dead.then(|| ("eth1".into(), "has no carrier".into())).into_iter().collect());
    log.say(Command::ReportInterfaces { node: log.nodes[at], dead, contested: ContestedAddresses::default() });
}

/// n2 reports a problem with its network, with a requirement and with a fence device, or their end.
fn report_problems(log: &mut Log, is_faulty: bool) {
    let node = log.nodes[1];
    let problem = is_faulty.then(|| "broken".to_owned());
    report_network(log, 1, is_faulty);
    log.say(Command::ReportReadiness { package: p1(), node, problem: problem.clone() });
    let probed = Probed { revision: LogIndex(0), unknown: None, fence_failure: problem, listeners: Vec::new() };
    log.say(Command::ReportProbes { node, results: vec![(p1(), Some(probed))] });
}

#[test]
fn a_clean_reboot_is_only_informational() {
    for has_expired in [true, false] {
        let (mut log, _) = running(Level::SIXTH);
        log.say(Command::DrainNode { node: node_name(1), until: None });
        announce(&mut log, 1, true);
        report_network(&mut log, 1, true);
        if has_expired {
            expire(&mut log, 1);
            wait(&mut log, 599);
        }
        log.register(1, Some(log.sessions[1]));
        log.say(Command::ReportWatchdog { node: log.nodes[1], watchdog: Some(Watchdog::Armed { timeout: Millis(9) }) });
        report_problems(&mut log, true);
        wait(&mut log, 30);
        report_problems(&mut log, false);
        wait(&mut log, 1000);
        assert!(events(&log).iter().all(|event| event.severity() == Severity::Info), "{:?}", events(&log));
        assert_eq!(notices(&log), ["info ready", "info fence_ready"]);
        assert!(alerts(&log).iter().all(|alert| alert.starts_with('-')), "{:?}", alerts(&log));
        assert!(log.state.reboots.is_empty());
    }
}

#[test]
fn a_shutdown_that_stops_a_package_in_maintenance_is_a_warning() {
    let (mut log, token) = running(Level::SIXTH);
    let scope = crate::engine::scheduling::maintenance::Scope::Package(p1());
    log.say(Command::BeginMaintenance { scope, until: Some(WallMillis(3_600_000)) });
    announce(&mut log, 0, true);
    assert_eq!(log.release(0, token, ReleaseOutcome::Stopped), Reply::Done);
    expire(&mut log, 0);
    assert_eq!(notices(&log), ["warning expired"]);
}

#[test]
fn a_node_that_stays_down_is_one_warning_until_it_returns_or_is_removed() {
    for end in ["session", "removed"] {
        let (mut log, _) = running(Level::SIXTH);
        announce(&mut log, 2, true);
        expire(&mut log, 2);
        log.say(Command::ReportService { problems: ServiceProblems::default() });
        wait(&mut log, 598);
        assert_eq!((notices(&log), alerts(&log)), (vec![], vec![]));
        // The state is all that a leader needs, so a new one neither repeats nor delays the warning.
        for seconds in [2, 1, 600] {
            wait(&mut log, seconds);
            assert_eq!(notices(&log), ["warning expired"]);
        }
        assert!(log.state.due_reboots(WallMillis(u64::MAX)).is_empty());
        if end == "session" {
            log.register(2, None);
        } else {
            let node = log.nodes[2];
            log.state.leaving.insert(node);
            log.state.raft_voters.remove(&node);
            log.state.lease_sets.values_mut().for_each(|set| set.retain(|voter| *voter != node));
            assert_eq!(log.say(Command::ForgetNode { node }), Reply::Done);
        }
        assert_eq!(notices(&log), ["warning expired".to_owned(), format!("info {end}")]);
        let own_reports = if end == "removed" { &["-quorum/n3", "-outage/n3", "-split-brain/n3"][..] } else { &[] };
        assert_eq!(alerts(&log), [&["+node/n3/warning", "-node/n3/warning"], own_reports].concat());
    }
}

#[test]
fn any_other_loss_of_a_node_alarms_immediately_and_once() {
    let check = |level, at: usize, prepare: fn(&mut Log), expected: &str| {
        let (mut log, _) = running(level);
        log.say(Command::DrainNode { node: node_name(at), until: None });
        prepare(&mut log);
        expire(&mut log, at);
        assert_eq!(notices(&log), [expected]);
        wait(&mut log, 1000);
        assert_eq!(notices(&log), [expected]);
    };
    check(Level::SIXTH, 2, |_| {}, "warning expired");
    check(Level::SIXTH, 0, |log| announce(log, 0, true), "critical expired unowned");
    let cancel = |log: &mut Log| {
        announce(log, 2, true);
        announce(log, 2, false);
    };
    check(Level::SIXTH, 2, cancel, "warning expired");
    // A mixed cluster could not record that the node stays down.
    check(Level::FIFTH, 2, |log| announce(log, 2, true), "warning expired");
}

#[test]
fn a_package_that_a_clean_shutdown_leaves_without_a_node_is_an_outage() {
    let (mut log, token) = running(Level::SIXTH);
    announce(&mut log, 0, true);
    log.release(0, token, ReleaseOutcome::Stopped);
    expire(&mut log, 0);
    let changes = OutageDetector::default().advance(&log.state, &[], Duration::from_secs(10));
    log.say(Command::ReportOutages { changes });
    assert_eq!(notices(&log), ["critical unavailable"]);
}

#[test]
fn problems_that_outlast_a_reboot_or_a_cancelled_shutdown_are_warnings() {
    for is_cancelled in [true, false] {
        let (mut log, _) = running(Level::SIXTH);
        announce(&mut log, 1, true);
        report_problems(&mut log, true);
        if is_cancelled {
            announce(&mut log, 1, false);
        } else {
            log.register(1, Some(log.sessions[1]));
        }
        wait(&mut log, 59);
        assert_eq!(notices(&log), NONE);
        for seconds in [2, 600] {
            wait(&mut log, seconds);
            assert_eq!(notices(&log), ["warning fence_unready interfaces unready"]);
        }
    }
}

#[test]
fn the_recovery_of_a_watchdog_or_an_interface_is_an_all_clear() {
    for level in [Level::SECOND, Level::SIXTH] {
        let (mut log, _) = running(level);
        let armed = Watchdog::Armed { timeout: Millis(9) };
        for watchdog in [Some(armed.clone()), Some(Watchdog::Unusable { why: "busy".into() }), Some(armed), None] {
            log.say(Command::ReportWatchdog { node: log.nodes[1], watchdog });
        }
        report_network(&mut log, 1, true);
        report_network(&mut log, 1, false);
        assert_eq!(notices(&log), ["warning watchdog", "info watchdog", "warning interfaces", "info interfaces"]);
        let keys = ["+watchdog", "-watchdog", "+interfaces", "-interfaces"].map(|key| format!("{key}//n2/warning"));
        assert_eq!(alerts(&log), keys);
    }
}

#[test]
fn a_package_that_only_waits_for_its_base_is_critical_only_if_the_wait_lasts() {
    let (mut log, token) = running(Level::SIXTH);
    let mut definition = package("p2", "10.0.0.101", &[0, 1]);
    definition.constraints.after = vec![p1()];
    let package = definition.name.clone();
    log.say(Command::DefinePackage { definition, replaces: None });
    log.say(Command::RunPackage { package: package.clone(), node: None });
    log.say(Command::Assign { package, last: Token(0), session: log.sessions[0], why: "first".into() });
    log.say(log.expire(0, &[1, 2], vec![log.takeover(token, 1)]));
    assert_eq!(notices(&log), ["warning expired taken_over unowned"]);
    assert_eq!(alerts(&log), ["+node/n1/warning"]);

    let changes = OutageDetector::default().advance(&log.state, &[], Duration::from_secs(60));
    log.say(Command::ReportOutages { changes });
    assert!(alerts(&log).contains(&"+package/p2/critical".to_owned()), "{:?}", alerts(&log));
}
