//! The earlier definitions of packages.

use std::assert_matches;

use super::*;
use crate::engine::base::codec::encode;
use crate::engine::lifecycle::revisions::{DELETED_MAX, REVISIONS_MAX, REVISIONS_MAX_BYTES};

fn update(log: &mut Log, name: &str, description: String) {
    let address = format!("10.0.1.{}", &name[1..]);
    let definition = Package { description, ..package(name, &address, &[0, 1]) };
    let replaces = log.state.packages.get(&definition.name).map(|entry| entry.revision);
    assert_matches!(log.say(Command::DefinePackage { definition, replaces }), Reply::Revision(_));
}

fn kept(log: &Log) -> Vec<String> {
    log.state.revisions.of(&p1()).iter().map(|kept| kept.definition.description.clone()).collect()
}

#[test]
fn the_last_ten_definitions_are_kept_from_level_five_and_outlast_a_deletion() {
    let mut log = Log::three();
    update(&mut log, "p1", "0".to_owned());
    assert!(kept(&log).is_empty());
    log.say(Command::RaiseLevel { to: Level::FIFTH });
    for number in 1..=12 {
        update(&mut log, "p1", number.to_string());
    }
    assert_eq!(kept(&log), (2..12).map(|number| number.to_string()).collect::<Vec<_>>());
    log.say(Command::DeletePackage { package: p1(), revision: log.state.packages[&p1()].revision });
    assert_eq!((kept(&log).len(), kept(&log).pop().as_deref()), (REVISIONS_MAX, Some("12")));
}

#[test]
fn large_definitions_stay_within_the_limit_and_do_not_evict_a_small_one() {
    let mut log = Log::three();
    log.say(Command::RaiseLevel { to: Level::FIFTH });
    update(&mut log, "p1", "small".to_owned());
    for name in 2..6 {
        for number in 0..6 {
            update(&mut log, &format!("p{name}"), number.to_string().repeat(REVISIONS_MAX_BYTES / 16));
        }
    }
    let bytes: usize = log.state.revisions.definitions().map(|definition| encode(definition).len()).sum();
    assert!((REVISIONS_MAX_BYTES / 2..=REVISIONS_MAX_BYTES).contains(&bytes), "{bytes}");
    assert_eq!(kept(&log), [""]);
}

#[test]
fn only_the_latest_deleted_packages_are_kept_from_level_eight() {
    let mut log = Log::three();
    log.say(Command::RaiseLevel { to: Level::FIFTH });
    update(&mut log, "p1", "updated".to_owned());
    let name = |number: usize| PackageName::new(format!("gone{number}")).unwrap();
    let create_and_delete = |log: &mut Log, number| {
        let definition = package(name(number).as_str(), "10.0.2.1", &[0]);
        log.say(Command::DefinePackage { definition, replaces: None });
        let revision = log.state.packages[&name(number)].revision;
        assert_eq!(log.say(Command::DeletePackage { package: name(number), revision }), Reply::Done);
    };
    let last = DELETED_MAX + 1;
    for number in 0..last {
        create_and_delete(&mut log, number);
    }
    assert_eq!(log.state.revisions.of(&name(0)).len(), 1);

    log.say(Command::RaiseLevel { to: Level::EIGHTH });
    create_and_delete(&mut log, last);
    let remaining = (0..=last).filter(|number| !log.state.revisions.of(&name(*number)).is_empty());
    assert!(remaining.eq(2..=last));
    assert_eq!(kept(&log), [""], "a package that exists keeps its revisions");
}
