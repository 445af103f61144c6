//! Exemptions for resources stored before level 3, and the effects of a copy on a standby.

use std::assert_matches;

use super::*;
use crate::engine::lifecycle::containment::{ContainmentReport, Hazard, HazardClass};
use crate::engine::scheduling::placement::{ExcludedNodes, place};

fn requires_containment(log: &Log) -> bool {
    log.state.requires_containment(&p1(), &log.state.packages[&p1()].definition.resources[1])
}

fn update(log: &mut Log, change: impl FnOnce(&mut ProgramResource)) {
    let mut definition = package("p1", "10.0.0.100", &[0, 1]);
    let Kind::Program(program) = &mut definition.resources[1].kind else { panic!("not a program") };
    change(program);
    let replaces = Some(log.state.packages[&p1()].revision);
    assert_matches!(log.say(Command::DefinePackage { definition, replaces }), Reply::Revision(_));
}

#[test]
fn an_exemption_survives_the_upgrade_and_live_changes_but_not_a_restart() {
    let mut log = Log::three();
    assert!(!requires_containment(&log));
    assert_eq!(log.say(Command::RaiseLevel { to: Level::THIRD }), Reply::Done);
    assert!(!requires_containment(&log));
    update(&mut log, |program| program.restarts += 1);
    assert!(!requires_containment(&log));
    update(&mut log, |program| program.command.push("--new".into()));
    assert!(requires_containment(&log));
    log.say(Command::RaiseLevel { to: Level::THIRD });
    assert!(requires_containment(&log), "a repeated entry exempts nothing");
}

#[test]
fn a_deleted_package_loses_its_exemption() {
    let mut log = Log::three();
    log.say(Command::RaiseLevel { to: Level::THIRD });
    let revision = log.state.packages[&p1()].revision;
    log.say(Command::DeletePackage { package: p1(), revision });
    log.say(Command::DefinePackage { definition: package("p1", "10.0.0.100", &[0, 1]), replaces: None });
    assert!(requires_containment(&log));
}

#[test]
fn a_copy_on_a_standby_voids_the_guarantee_and_only_a_certain_one_prevents_moves() {
    let mut log = Log::three();
    log.say(Command::RaiseLevel { to: Level::THIRD });
    update(&mut log, |program| program.command.push("--new".into()));
    log.run();
    log.assign(0);
    let resource = log.state.packages[&p1()].definition.resources[1].clone();
    for (class, guarantee, nodes) in
        [(HazardClass::Duplicate, "none", 1), (HazardClass::Suspected, "none", 2), (HazardClass::Warning, "kernel", 2)]
    {
        let hazards = [Hazard { class, resource: resource.name.clone(), message: "a copy".into() }].into();
        let report = ContainmentReport { hazards, ..ContainmentReport::default() };
        log.say(Command::ReportContainment { package: p1(), node: log.nodes[1], report });
        let entry = &log.state.packages[&p1()];
        assert_eq!(log.state.guarantee(entry, &resource).word(), guarantee);
        assert_eq!(place(&log.state, entry, &ExcludedNodes::default()).candidates.len(), nodes, "{class:?}");
    }
}
