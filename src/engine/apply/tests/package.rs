//! Definitions, run, stop, delete.

use std::assert_matches;

use super::*;
use crate::engine::model::state::{Desired, Eligibility};

fn define(definition: Package, replaces: Option<LogIndex>) -> Command {
    Command::DefinePackage { definition, replaces }
}

#[test]
fn a_definition_is_new_or_replaces_the_revision_it_names() {
    let mut log = Log::three();
    let first = log.state.packages[&p1()].revision;
    assert_eq!(log.say(define(package("p1", "10.0.0.100", &[0, 1]), None)), Reply::Already);
    let other = package("p1", "10.0.0.101", &[0, 1, 2]);
    let moved = Rejected::RevisionMoved { package: p1(), current: first, expected: LogIndex(0) };
    assert_eq!(log.refused(define(other.clone(), None)), moved);
    log.run();
    let second = log.next();
    assert_eq!(log.say(define(other, Some(first))), Reply::Revision(second));
    let entry = &log.state.packages[&p1()];
    assert_eq!(entry.desired, Desired::Running, "an update changes no wish");
    assert_eq!(entry.eligibility[&node_name(0)], Eligibility::Eligible);
    assert_eq!(entry.eligibility[&node_name(2)], Eligibility::NotRun);
    let unknown = define(package("p2", "10.0.0.102", &[0]), Some(second));
    assert_matches!(log.refused(unknown), Rejected::RevisionMoved { .. });
}

#[test]
fn the_error_for_unknown_nodes_lists_the_known_ones() {
    let mut log = Log::three();
    let why = log.refused(define(package("p2", "10.0.0.102", &[0, 7, 8]), None)).to_string();
    assert_eq!(why, "package 'p2' lists unknown nodes: n8, n9; the cluster's nodes are n1, n2, n3");
}

#[test]
fn an_address_belongs_to_one_package() {
    let mut log = Log::three();
    let why = log.refused(define(package("p2", "10.0.0.100", &[0]), None)).to_string();
    assert!(why.starts_with("10.0.0.100 of resource 'ip' is already the address of 'ip' in package 'p1'"), "{why}");
    let itself = log.state.nodes.values().next().unwrap().address.ip().to_string();
    let why = log.refused(define(package("p2", &itself, &[0]), None)).to_string();
    assert!(why.contains("is the address of node n1 itself"), "{why}");
}

#[test]
fn all_problems_of_a_definition_are_reported_together() {
    let mut log = Log::three();
    let mut bad = package("p2", "10.0.0.100", &[0, 7]);
    bad.nodes.push(node_name(0));
    bad.resources[1].name = bad.resources[0].name.clone();
    let why = log.refused(define(bad, None)).to_string();
    assert_eq!(why.lines().count(), 4, "{why}");
}

#[test]
fn definitions_that_make_no_sense_are_refused() {
    let mut log = Log::three();
    let mut no_nodes = package("p2", "10.0.0.102", &[]);
    assert_matches!(log.refused(define(no_nodes.clone(), None)), Rejected::Invalid(_));
    no_nodes.nodes = vec![node_name(0), node_name(0)];
    assert_matches!(log.refused(define(no_nodes, None)), Rejected::Invalid(_));
    let mut empty = package("p2", "10.0.0.102", &[0]);
    empty.resources.clear();
    assert_matches!(log.refused(define(empty, None)), Rejected::Invalid(_));
    let mut twice = package("p2", "10.0.0.102", &[0]);
    twice.resources[1].name = twice.resources[0].name.clone();
    assert_matches!(log.refused(define(twice, None)), Rejected::Invalid(_));
}

#[test]
fn a_capacity_change_that_leaves_a_package_without_a_node_is_refused() {
    let mut log = Log::three();
    let mut big = package("big", "10.0.0.102", &[0, 1]);
    big.constraints.needs = [("memory".to_owned(), 8)].into();
    log.say(define(big, None));
    let has = |node: usize, memory: u32| Command::SetCapacities {
        node: node_name(node),
        capacities: [("memory".to_owned(), Some(memory))].into(),
    };
    assert_eq!(log.say(has(0, 4)), Reply::Done, "the other node has no limit");
    let before = log.state.capacities.clone();
    let why = log.refused(has(1, 7)).to_string();
    assert!(why.starts_with("big needs memory = 8, but no listed node has that capacity: n1 has 4, n2 has 7"), "{why}");
    assert_eq!(log.state.capacities, before);
    assert_eq!(log.say(has(2, 1)), Reply::Done, "it is not in the list");
    assert_eq!(log.say(has(1, 8)), Reply::Done);
}

#[test]
fn the_owner_stays_in_the_list_of_its_package() {
    let mut log = Log::three();
    log.run();
    log.assign(0);
    let revision = log.state.packages[&p1()].revision;
    let without = define(package("p1", "10.0.0.100", &[1, 2]), Some(revision));
    let why = log.refused(without).to_string();
    assert!(why.contains("n1 owns package 'p1'") && why.contains("`pkgctl move p1 --to n2`"), "{why}");
    // n3 is not in the stored list.
    let why = log.refused(define(package("p1", "10.0.0.100", &[2]), Some(revision))).to_string();
    assert!(why.contains("keep n1 in the list") && !why.contains("pkgctl move"), "{why}");
}

#[test]
fn a_package_is_deleted_when_halted_and_unowned() {
    let mut log = Log::three();
    let revision = log.state.packages[&p1()].revision;
    let delete = |revision| Command::DeletePackage { package: p1(), revision };
    log.run();
    assert_matches!(log.refused(delete(revision)), Rejected::NotHalted { .. });
    let token = log.assign(0);
    log.stop(StopScope::Everywhere);
    assert_eq!(log.refused(delete(revision)), Rejected::Owned { package: p1() });
    log.release(0, token, ReleaseOutcome::Stopped);
    assert_matches!(log.refused(delete(LogIndex(1))), Rejected::RevisionMoved { .. });
    assert_eq!(log.say(delete(revision)), Reply::Done);
    assert_eq!(log.refused(delete(revision)), Rejected::NoSuchPackage { package: p1() });
}

#[test]
fn run_makes_every_listed_node_eligible_or_only_the_one_named() {
    let mut log = Log::three();
    assert_eq!(log.say(Command::RunPackage { package: p1(), node: Some(node_name(1)) }), Reply::Done);
    let of = |log: &Log, at: usize| log.state.packages[&p1()].eligibility[&node_name(at)].clone();
    assert_eq!((of(&log, 0), of(&log, 1)), (Eligibility::NotRun, Eligibility::Eligible));
    log.run();
    assert_eq!(of(&log, 0), Eligibility::Eligible);
    assert_eq!(log.say(Command::RunPackage { package: p1(), node: None }), Reply::Already);
    let unlisted = Command::RunPackage { package: p1(), node: Some(node_name(2)) };
    assert_matches!(log.refused(unlisted), Rejected::NodeNotListed { .. });
}

#[test]
fn stop_withdraws_the_owner_and_keeps_the_desired_state() {
    let mut log = Log::three();
    assert_eq!(log.stop(StopScope::Owner), Reply::Already, "a halted package is stopped");
    log.run();
    assert_eq!(log.stop(StopScope::Owner), Reply::Rejected(Rejected::Unowned { package: p1() }));
    log.assign(0);
    assert_eq!(log.stop(StopScope::Owner), Reply::Done);
    let entry = &log.state.packages[&p1()];
    assert_eq!(entry.desired, Desired::Running);
    assert_matches!(&entry.eligibility[&node_name(0)], Eligibility::Withdrawn { by, .. } if by == "root@n1");
    assert!(entry.owner.is_some(), "only its release ends an ownership");
    assert_eq!(log.stop(StopScope::Node(node_name(0))), Reply::Already);
    log.run();
    assert_eq!(log.state.packages[&p1()].eligibility[&node_name(0)], Eligibility::Eligible);
}

#[test]
fn stop_everywhere_halts() {
    let mut log = Log::three();
    log.run();
    assert_eq!(log.stop(StopScope::Everywhere), Reply::Done);
    assert_eq!(log.state.packages[&p1()].desired, Desired::Halted);
    assert_eq!(log.stop(StopScope::Everywhere), Reply::Already);
}

#[test]
fn a_deleted_package_leaves_node_maintenance_from_level_4() {
    use crate::engine::scheduling::maintenance::{Directive, NodeMaintenance};
    for (level, remains) in [(Level::THIRD, true), (Level::FOURTH, false)] {
        let mut log = Log::three();
        log.state.level = level;
        let word = Directive::new("root".to_owned(), WallMillis(0), None);
        log.state.maintenance.nodes.insert(log.nodes[0], NodeMaintenance { word, packages: [p1()].into() });
        let revision = log.state.packages[&p1()].revision;
        assert_eq!(log.say(Command::DeletePackage { package: p1(), revision }), Reply::Done);
        assert_eq!(log.state.maintenance.nodes[&log.nodes[0]].packages.contains(&p1()), remains);
    }
}
