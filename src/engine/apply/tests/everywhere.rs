//! Reports on every-node resources.

use std::assert_matches;

use super::*;
use crate::engine::lifecycle::everywhere::{LocalHealth, LocalReport, condition};
use crate::engine::reporting::view::package_view;

fn log() -> Log {
    let mut log = Log::three();
    let mut definition = package("p1", "10.0.0.100", &[0, 1]);
    definition.resources[1].on = On::EveryNode;
    let revision = log.state.packages[&p1()].revision;
    log.say(Command::DefinePackage { definition, replaces: Some(revision) });
    log
}

fn say(log: &mut Log, at: usize, condition: LocalHealth, note: &str) -> Reply {
    let report = LocalReport { condition, since: WallMillis(0), resources: Vec::new(), note: note.to_owned() };
    log.say(Command::ReportLocalHealth { package: p1(), node: log.nodes[at], report: Some(report), steps: Vec::new() })
}

fn is(log: &Log, at: usize) -> Option<LocalHealth> {
    condition(&log.state.packages[&p1()], log.nodes[at])
}

#[test]
fn only_condition_changes_are_events_and_a_restart_counts_as_unhealthy() {
    let mut log = log();
    let before = LogIndex(log.next().0 - 1);
    assert_eq!(is(&log, 0), Some(LocalHealth::Starting), "nothing is known yet");
    assert_eq!(say(&mut log, 0, LocalHealth::Starting, "starting"), Reply::Done);
    assert_eq!(say(&mut log, 0, LocalHealth::Starting, "starting"), Reply::Already);
    assert_eq!(say(&mut log, 0, LocalHealth::Healthy, "running"), Reply::Done);
    assert_eq!(say(&mut log, 0, LocalHealth::Starting, "it ended; starting"), Reply::Done);
    assert_eq!(is(&log, 0), Some(LocalHealth::Unhealthy));
    assert_eq!(say(&mut log, 0, LocalHealth::Starting, "it ended again"), Reply::Done);
    assert_eq!(log.event_kinds(before), ["coming", "well", "ill"], "another reason is no news");
    let node = log.nodes[0];
    assert_eq!(
        log.say(Command::ReportLocalHealth { package: p1(), node, report: None, steps: Vec::new() }),
        Reply::Done
    );
    assert_eq!(is(&log, 0), Some(LocalHealth::Starting));
}

#[test]
fn reports_require_a_listed_node_and_are_dropped_with_the_session_or_resource() {
    let mut log = log();
    let report =
        LocalReport { condition: LocalHealth::Healthy, since: WallMillis(0), resources: vec![], note: String::new() };
    let node = log.nodes[2];
    let stranger = Command::ReportLocalHealth { package: p1(), node, report: Some(report), steps: Vec::new() };
    assert_matches!(log.refused(stranger), Rejected::NodeNotListed { .. });

    for at in [0, 1].iter() {
        drop(say(&mut log, *at, LocalHealth::Healthy, "running"));
    }
    let expire = log.expire(0, &[1, 2], Vec::new());
    log.say(expire);
    assert_eq!((is(&log, 0), is(&log, 1)), (Some(LocalHealth::Starting), Some(LocalHealth::Healthy)));

    let revision = log.state.packages[&p1()].revision;
    log.say(Command::DefinePackage { definition: package("p1", "10.0.0.100", &[0, 1]), replaces: Some(revision) });
    assert_eq!((is(&log, 1), log.state.packages[&p1()].every_node.len()), (None, 0));
}

#[test]
fn from_level_five_a_halt_awaits_the_nodes_that_are_up_and_have_not_reported() {
    let stopping = |log: &Log| -> Vec<usize> {
        package_view(&log.state, &p1()).unwrap().nodes.iter().map(|node| node.resources.len()).collect()
    };
    let run_and_halt = |log: &mut Log| {
        log.say(Command::RunPackage { package: p1(), node: None });
        log.say(Command::StopPackage { package: p1(), scope: StopScope::Everywhere });
    };
    let mut log = log();
    run_and_halt(&mut log);
    assert_eq!(stopping(&log), [0, 0]);
    log.say(Command::RaiseLevel { to: Level::FIFTH });
    run_and_halt(&mut log);
    assert_eq!(stopping(&log), [1, 1]);
    log.say(Command::ReportLocalHealth { package: p1(), node: log.nodes[1], report: None, steps: Vec::new() });
    assert_eq!(stopping(&log), [1, 0]);
    let expire = log.expire(0, &[1, 2], Vec::new());
    log.say(expire);
    assert_eq!(stopping(&log), [0, 0]);
}
