//! A missing, damaged or newer store is refused, with an error that gives the remedy.

use std::assert_matches;
use std::path::PathBuf;
use std::sync::Arc;

use super::super::identity::{IDENTITY_FILE, Identity, STORE_DIR, create};
use super::super::load::OpenError;
use super::super::{Table, Write, key};
use super::{IDENTITY, Testbed, all, answered, append, close, mark, on_both, record};
use crate::engine::base::codec;
use crate::engine::model::command::{Command, Entry};
use crate::engine::{Level, NodeId, State, WallMillis};
use crate::raft::record::{LogRecord, Payload};

on_both!(
    an_open_store_is_locked,
    a_store_that_is_gone_is_not_replaced,
    a_store_without_its_identity_file_is_not_replaced,
    a_store_made_and_never_used_is_replaced,
    another_nodes_store_is_refused,
    a_gap_in_the_log_is_refused,
    a_forgotten_vote_is_refused,
    a_log_that_lost_its_end_is_refused,
    a_log_purged_beyond_its_snapshots_is_refused,
    a_flipped_bit_in_an_entry_is_refused,
    a_snapshot_of_a_higher_level_is_refused,
    a_log_that_reaches_a_higher_level_is_refused,
    damage_anywhere_in_the_file_is_refused_or_harmless,
);

fn filled<T: Table>() -> Testbed<T> {
    let testbed = Testbed::<T>::new();
    let log = testbed.open();
    append(&log, 1, 0..40);
    close(log);
    testbed
}

fn damaged(error: &OpenError, what: &str) {
    let said = error.to_string();
    assert_matches!(error, OpenError::Damaged { .. });
    assert!(said.contains(what) && said.contains("pkgctl cluster join"), "{said}");
}

fn an_open_store_is_locked<T: Table>() {
    let testbed = filled::<T>();
    let log = testbed.open();
    assert_matches!(testbed.refusal(), OpenError::Locked { .. });
    close(log);
    testbed.open();
}

fn a_store_that_is_gone_is_not_replaced<T: Table>() {
    let testbed = filled::<T>();
    let store = testbed.path().join(STORE_DIR);
    for part in ["snapshots", "tail", if T::NAME == "sled" { "sled/db" } else { "log.redb" }] {
        let aside = testbed.path().join("aside");
        std::fs::rename(store.join(part), &aside).unwrap();
        let refused = testbed.refusal();
        assert_matches!(refused, OpenError::Lost { .. }, "{part}: {refused:?}");
        std::fs::rename(&aside, store.join(part)).unwrap();
    }
    std::fs::remove_dir_all(&store).unwrap();
    let refused = testbed.refusal();
    assert_matches!(refused, OpenError::Lost { .. });
    assert!(refused.to_string().contains("pkgctl cluster join"));
    let made = create::<T>(testbed.path(), IDENTITY, testbed.disk.clone());
    assert_matches!(made, Err(OpenError::Exists { .. }));
}

fn a_store_without_its_identity_file_is_not_replaced<T: Table>() {
    let testbed = filled::<T>();
    std::fs::remove_file(testbed.path().join(IDENTITY_FILE)).unwrap();
    assert_matches!(testbed.refusal(), OpenError::NoNode { .. });
    let made = create::<T>(testbed.path(), IDENTITY, testbed.disk.clone());
    assert_matches!(made, Err(OpenError::Exists { .. }));
}

fn a_store_made_and_never_used_is_replaced<T: Table>() {
    let testbed = Testbed::<T>::new();
    std::fs::remove_file(testbed.path().join(IDENTITY_FILE)).unwrap();
    let other = Identity { node: NodeId(9), ..IDENTITY };
    create::<T>(testbed.path(), other, testbed.disk.clone()).unwrap();
    assert_eq!(testbed.try_open().unwrap().identity, other);
}

fn another_nodes_store_is_refused<T: Table>() {
    let testbed = filled::<T>();
    let other = tempfile::tempdir().unwrap();
    create::<T>(other.path(), Identity { node: NodeId(4), ..IDENTITY }, testbed.disk.clone()).unwrap();
    std::fs::copy(other.path().join(IDENTITY_FILE), testbed.path().join(IDENTITY_FILE)).unwrap();
    damaged(&testbed.refusal(), "created for node 3");
    std::fs::write(testbed.path().join(IDENTITY_FILE), "{\"version\":1").unwrap();
    damaged(&testbed.refusal(), IDENTITY_FILE);
}

fn a_gap_in_the_log_is_refused<T: Table>() {
    let testbed = filled::<T>();
    testbed.tamper(&[Write::Delete(key::entry(17, 0))]);
    damaged(&testbed.refusal(), "entries 17 to 17 are missing");
}

fn a_forgotten_vote_is_refused<T: Table>() {
    let testbed = filled::<T>();
    testbed.tamper(&[Write::Delete(key::VOTE.to_vec())]);
    damaged(&testbed.refusal(), "vote");
}

fn a_log_that_lost_its_end_is_refused<T: Table>() {
    let testbed = filled::<T>();
    testbed.tamper(&[Write::Delete(key::entry(39, 0)), Write::Delete(key::entry(38, 0))]);
    damaged(&testbed.refusal(), "the last entry was 39 (term 1) and is now 37");
}

fn a_log_purged_beyond_its_snapshots_is_refused<T: Table>() {
    let testbed = filled::<T>();
    let log = testbed.open();
    testbed.snapshot_at(mark(1, 30));
    answered(|done| log.purge(mark(1, 30), done)).unwrap();
    close(log);
    close(testbed.open());
    let snapshots = testbed.path().join(STORE_DIR).join("snapshots");
    for file in std::fs::read_dir(snapshots).unwrap() {
        std::fs::remove_file(file.unwrap().path()).unwrap();
    }
    damaged(&testbed.refusal(), "no snapshot covers the earlier entries");
}

fn a_flipped_bit_in_an_entry_is_refused<T: Table>() {
    let testbed = filled::<T>();
    let (writes, _) = key::put(&record(1, 20));
    let Write::Put(key, mut value) = writes[0].clone() else { panic!() };
    value[30] ^= 4;
    testbed.tamper(&[Write::Put(key, value)]);
    damaged(&testbed.refusal(), "entry 20");
}

const NEXT_LEVEL: Level = Level(Level::PROGRAM.0 + 1);

fn a_snapshot_of_a_higher_level_is_refused<T: Table>() {
    let testbed = filled::<T>();
    testbed.snapshot_of(mark(1, 20), State { level: Level::PROGRAM, ..State::default() });
    close(testbed.open());
    testbed.snapshot_of(mark(1, 30), State { level: NEXT_LEVEL, ..State::default() });
    let refused = testbed.refusal();
    assert_matches!(&refused, OpenError::Newer { cause, .. } if cause.level == NEXT_LEVEL);
    assert!(refused.to_string().contains("install the release that the other members run"), "{refused}");
}

fn a_log_that_reaches_a_higher_level_is_refused<T: Table>() {
    let testbed = filled::<T>();
    let raise_level = |index, to| {
        let entry = Entry { wall: WallMillis(1), by: "test@n1".into(), command: Command::RaiseLevel { to } };
        testbed.tamper(&key::put(&LogRecord { mark: mark(1, index), payload: Payload::Command(Arc::new(entry)) }).0);
    };
    raise_level(20, Level::PROGRAM);
    close(testbed.open());
    raise_level(30, NEXT_LEVEL);
    testbed.tamper(&[Write::Put(key::entry(31, 0), codec::seal(&"a command of the next level"))]);
    assert_matches!(testbed.refusal(), OpenError::Newer { cause, .. } if cause.level == NEXT_LEVEL);
}

/// After corruption anywhere in the engine's file, the store is either refused or has all acknowledged entries.
fn damage_anywhere_in_the_file_is_refused_or_harmless<T: Table>() {
    let testbed = filled::<T>();
    let whole = all_of(&testbed);
    let file: PathBuf = testbed.path().join(STORE_DIR).join(if T::NAME == "sled" { "sled/db" } else { "log.redb" });
    let backup = tempfile::tempdir().unwrap();
    copy_tree(testbed.path(), backup.path());
    let bytes = std::fs::read(&file).unwrap();
    let used = bytes.iter().rposition(|byte| *byte != 0).unwrap() + 1;
    let mut refused = 0;
    let step = used / 60;
    for at in (0..used).step_by(step.max(1)) {
        let mut bad = bytes.clone();
        let end = (at + 64).min(used);
        bad[at..end].iter_mut().for_each(|byte| *byte = !*byte);
        std::fs::write(&file, bad).unwrap();
        match testbed.try_open() {
            Ok(store) => assert_eq!(all(&store.log), whole, "after damage at byte {at}"),
            Err(OpenError::Damaged { .. } | OpenError::Lost { .. }) => refused += 1,
            Err(other) => panic!("damage at byte {at}: {other:?}"),
        }
        std::fs::remove_dir_all(testbed.path().join(STORE_DIR)).unwrap();
        copy_tree(backup.path(), testbed.path());
    }
    assert!(refused > 5, "{refused} of about 60 damages were noticed");
}

fn all_of<T: Table>(testbed: &Testbed<T>) -> Vec<LogRecord> {
    let log = testbed.open();
    let records = all(&log);
    close(log);
    records
}

fn copy_tree(from: &std::path::Path, to: &std::path::Path) {
    std::fs::create_dir_all(to).unwrap();
    for found in std::fs::read_dir(from).unwrap() {
        let found = found.unwrap();
        let target = to.join(found.file_name());
        if found.file_type().unwrap().is_dir() {
            copy_tree(&found.path(), &target);
        } else {
            std::fs::copy(found.path(), target).unwrap();
        }
    }
}
