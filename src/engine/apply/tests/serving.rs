//! Whether a package serves, and what is remembered of its failures.

use std::assert_matches;

use super::*;
use crate::engine::lifecycle::everywhere::{LocalHealth, LocalReport};
use crate::engine::model::state::Eligibility;
use crate::engine::reporting::check_warning::{CheckProblem, CheckWarning};
use crate::engine::reporting::event::{ResourceStep, StepEnd};
use crate::engine::reporting::recovery::{PastFailure, PendingKill, RestartReport};
use crate::engine::reporting::serving::Service;
use crate::engine::reporting::view::package_view;

const CAUSE: &str = "program is unhealthy: no answer";

fn running_at(level: Level) -> (Log, Token) {
    let mut log = Log::three();
    log.say(Command::RaiseLevel { to: level });
    log.run();
    let token = log.assign(0);
    report(&mut log, token, Phase::Running, ResourceState::Up);
    (log, token)
}

/// Reports that the address is up, and the state of the program. Any other state than `Up` follows a failure.
fn report(log: &mut Log, token: Token, phase: Phase, state: ResourceState) {
    let [ip, program] = ["ip", "program"].map(|name| ResourceName::new(name).unwrap());
    let (note, steps) = if state == ResourceState::Up {
        (String::new(), Vec::new())
    } else {
        let failed = ResourceStep { name: program.clone(), end: StepEnd::Failed, ago: Millis(0), took: Millis(0) };
        (CAUSE.to_owned(), vec![failed])
    };
    let resources = vec![
        ResourceReport { name: ip, state: ResourceState::Up, detail: String::new() },
        ResourceReport { name: program, state, detail: note.clone() },
    ];
    log.say(Command::Report { package: p1(), token, phase, resources, after: Millis(5), note, steps });
}

fn service(log: &Log) -> Service {
    Service::of(&log.state, &package_view(&log.state, &p1()).unwrap())
}

#[track_caller]
fn assert_not_serving(log: &Log, text: &str) {
    let service = service(log);
    assert_matches!(&service, Service::NotServing { cause } if cause.contains(text));
}

#[test]
fn a_running_package_serves_only_while_all_of_its_resources_are_up() {
    for level in [Level::SEVENTH, Level::PROGRAM] {
        for state in [ResourceState::Starting, ResourceState::Stopping, ResourceState::Down, ResourceState::Failed] {
            let (mut log, token) = running_at(level);
            assert_eq!(service(&log), Service::Serving);
            report(&mut log, token, Phase::Running, state);
            assert_not_serving(&log, CAUSE);
            assert!(package_view(&log.state, &p1()).unwrap().is_missed(), "a client of the API agrees");
            assert!(!log.state.recoveries.is_empty());
            report(&mut log, token, Phase::Running, ResourceState::Up);
            assert_eq!(service(&log), Service::Serving);
            assert!(log.state.recoveries.is_empty());
        }
    }
}

#[test]
fn a_dependent_is_in_transition_until_its_assignment_unless_no_node_can_take_it() {
    let (mut log, _) = running_at(Level::PROGRAM);
    let text = format!(
        "name = 'app'\nnodes = ['{}']\nafter = ['p1']\n[[resource]]\nkind = 'program'\ncommand = ['/bin/true']",
        node_name(1)
    );
    let definition = crate::package::parse("app", &text).unwrap();
    let app = definition.name.clone();
    log.say(Command::DefinePackage { definition, replaces: None });
    log.say(Command::RunPackage { package: app.clone(), node: None });
    let service = |log: &Log| Service::of(&log.state, &package_view(&log.state, &app).unwrap());
    assert_matches!(service(&log), Service::InTransition { .. });
    log.say(Command::DrainNode { node: node_name(1), until: None });
    assert_matches!(service(&log), Service::NotServing { .. });
}

#[test]
fn a_start_is_planned_unless_it_follows_a_failure() {
    let (mut log, token) = running_at(Level::SEVENTH);
    log.release(0, token, ReleaseOutcome::Failed { reason: CAUSE.into() });
    let token = log.assign(1);
    assert_not_serving(&log, CAUSE);

    log.stop(StopScope::Everywhere);
    assert_eq!(service(&log), Service::NotWanted);
    log.release(1, token, ReleaseOutcome::Stopped);
    log.run();
    log.assign(0);
    assert_matches!(service(&log), Service::InTransition { .. });
}

#[test]
fn the_cause_says_when_an_unhealthy_resource_is_killed() {
    let (mut log, token) = running_at(Level::SEVENTH);
    report(&mut log, token, Phase::Running, ResourceState::Starting);
    let kill = Some(PendingKill { resource: ResourceName::new("program").unwrap(), at: WallMillis(90_000) });
    log.say(Command::ReportRestarts { package: p1(), token, report: RestartReport { counts: Vec::new(), kill } });
    assert_not_serving(&log, "program (/bin/true) is killed at 1970-01-01 00:01:30Z");
}

#[test]
fn a_failed_start_counts_against_a_node_until_the_package_has_run_there() {
    let (mut log, token) = running_at(Level::SEVENTH);
    let past_failure = |log: &Log| log.state.past_failure(&log.state.packages[&p1()], &node_name(1));
    log.release(0, token, ReleaseOutcome::Stopped);
    let token = log.assign(1);
    log.release(1, token, ReleaseOutcome::Failed { reason: "exit code 7".into() });
    let token = log.assign(0);
    report(&mut log, token, Phase::Running, ResourceState::Up);
    assert_eq!(past_failure(&log), Some(PastFailure::StartFailed));

    log.release(0, token, ReleaseOutcome::Stopped);
    log.state.packages.get_mut(&p1()).unwrap().eligibility.insert(node_name(1), Eligibility::Eligible);
    let token = log.assign(1);
    report(&mut log, token, Phase::Running, ResourceState::Up);
    assert_eq!(past_failure(&log), Some(PastFailure::Resolved));
}

#[test]
fn an_every_node_resource_that_is_left_unhealthy_on_the_owner_does_not_serve() {
    let (mut log, _) = running_at(Level::SEVENTH);
    log.state.packages.get_mut(&p1()).unwrap().definition.resources[1].on = On::EveryNode;
    let name = ResourceName::new("program").unwrap();
    let resources = vec![ResourceReport { name, state: ResourceState::Failed, detail: CAUSE.into() }];
    let report = LocalReport { condition: LocalHealth::Healthy, since: WallMillis(0), resources, note: String::new() };
    let before = log.state.applied;
    log.say(Command::ReportLocalHealth { package: p1(), node: log.nodes[0], report: Some(report), steps: Vec::new() });
    assert_not_serving(&log, CAUSE);
    assert_eq!(log.event_kinds(before), ["ill"], "the history records the outage");
}

#[test]
fn a_package_serves_during_a_move_until_its_owner_begins_to_stop_it() {
    let (mut log, token) = running_at(Level::EIGHTH);
    log.say(Command::MovePackage { package: p1(), token, to: log.nodes[1], why: "asked by root".into() });
    assert_eq!(service(&log), Service::Serving);
    report(&mut log, token, Phase::Stopping, ResourceState::Up);
    assert_matches!(service(&log), Service::InTransition { .. });
}

#[test]
fn a_check_warning_is_no_event_and_ends_with_its_ownership() {
    let (mut log, token) = running_at(Level::EIGHTH);
    let resource = ResourceName::new("program").unwrap();
    let warnings = vec![CheckWarning { resource, token, problem: CheckProblem::Overdue, why: String::new() }];
    let before = log.state.applied;
    log.say(Command::ReportChecks { package: p1(), node: log.nodes[0], warnings });
    let count = |log: &Log| log.state.current_check_warnings(&log.state.packages[&p1()]).len();
    assert_eq!((count(&log), service(&log)), (1, Service::Serving));
    assert!(log.event_kinds(before).is_empty());
    log.release(0, token, ReleaseOutcome::Stopped);
    log.assign(0);
    assert_eq!(count(&log), 0);
}
