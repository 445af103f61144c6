//! Rollouts that are interrupted, skip a node or are undone.

use std::assert_matches;

use super::*;
use crate::engine::lifecycle::everywhere::{LocalHealth, LocalReport};
use crate::engine::lifecycle::rollout::{Target, definition};

fn running(level: Level) -> Log {
    let mut log = Log::three();
    log.say(Command::RaiseLevel { to: level });
    log.run();
    let token = log.assign(0);
    log.report(token, Phase::Running);
    log
}

fn define(log: &Log, definition: Package) -> Command {
    Command::DefinePackage { definition, replaces: Some(log.state.packages[&p1()].revision) }
}

fn advance(log: &Log, failure: Option<&str>) -> Command {
    let stage = log.state.rollout_progress(&p1()).unwrap().stage;
    Command::AdvanceRollout { package: p1(), stage, failure: failure.map(str::to_owned) }
}

#[test]
fn a_level_2_cluster_stores_no_rollout() {
    let mut log = running(Level::SECOND);
    log.say(define(&log, package("p1", "10.0.0.101", &[0, 1])));
    assert!(log.state.rollouts.is_empty());
}

#[test]
fn a_failure_restores_the_definition_and_the_eligibility_of_removed_nodes() {
    let mut log = running(Level::THIRD);
    let before = log.state.packages[&p1()].clone();
    let new = package("p1", "10.0.0.101", &[0]);
    let runs = |log: &Log| definition(&log.state, &log.state.packages[&p1()], Target::Owner).clone();
    log.say(define(&log, new.clone()));
    assert_eq!(runs(&log), before.definition);
    assert_matches!(log.refused(define(&log, before.definition.clone())), Rejected::RolloutInProgress { .. });
    let stopped = advance(&log, None);
    log.say(stopped.clone());
    log.refused(stopped);
    log.say(advance(&log, Some("broken")));
    assert_eq!(runs(&log), new, "the failed resources are stopped first");
    log.say(advance(&log, None));
    log.say(advance(&log, None));
    let after = &log.state.packages[&p1()];
    let rollout = &log.state.rollouts[&p1()];
    assert_eq!((&after.definition, &after.eligibility), (&before.definition, &before.eligibility));
    assert_eq!((&rollout.progress, rollout.failure.as_deref()), (&None, Some("on n1, broken")));
}

#[test]
fn a_node_that_is_lost_during_its_turn_is_skipped_and_its_definition_remembered() {
    let mut log = Log::three();
    log.say(Command::RaiseLevel { to: Level::THIRD });
    let mut old = package("p1", "10.0.0.100", &[0, 1]);
    old.resources[1].on = On::EveryNode;
    log.say(define(&log, old.clone()));
    log.run();
    let token = log.assign(0);
    let mut new = old.clone();
    new.resources[1].name = ResourceName::new("other").unwrap();
    log.say(define(&log, new));
    let pending = |log: &Log| log.state.rollout_progress(&p1()).map(|progress| progress.pending.clone());
    assert_eq!(pending(&log), Some(vec![Target::Node(log.nodes[1]), Target::Node(log.nodes[0])]));
    log.say(log.expire(1, &[0, 2], Vec::new()));
    assert_eq!(pending(&log), Some(vec![Target::Node(log.nodes[0])]));
    assert_eq!(log.state.rollouts[&p1()].missed, [(log.nodes[1], old)].into());
    log.stop(StopScope::Everywhere);
    log.release(0, token, ReleaseOutcome::Stopped);
    assert_eq!(pending(&log), None);
}

#[test]
fn a_failed_update_of_a_package_that_was_down_spares_the_healthy_instances() {
    for (level, condition, is_restored) in [
        (Level::EIGHTH, LocalHealth::Healthy, true),
        (Level::EIGHTH, LocalHealth::Unhealthy, false),
        (Level::SEVENTH, LocalHealth::Healthy, false),
    ] {
        let mut log = Log::three();
        log.say(Command::RaiseLevel { to: level });
        let mut old = package("p1", "10.0.0.100", &[0, 1]);
        old.resources[1].on = On::EveryNode;
        log.say(define(&log, old.clone()));
        log.run();
        let last = log.nodes[1];
        let report = Some(LocalReport { condition, since: WallMillis(0), resources: Vec::new(), note: String::new() });
        log.say(Command::ReportLocalHealth { package: p1(), node: last, report, steps: Vec::new() });
        let mut new = old.clone();
        new.resources[1].name = ResourceName::new("other").unwrap();
        log.say(define(&log, new.clone()));
        log.say(advance(&log, None));
        log.say(advance(&log, Some("broken")));

        let runs = definition(&log.state, &log.state.packages[&p1()], Target::Node(last));
        assert_eq!(runs, if is_restored { &old } else { &new }, "{level} {condition:?}");
        assert_eq!(log.state.rollouts[&p1()].restored, is_restored);
    }
}
