//! The redb stores of release 0.7.0, which used redb 4. `tests/released/record-redb` has recorded them.

use std::fs;
use std::path::Path;
use std::process::Command;
use std::sync::{Arc, mpsc};

use pkgctl::engine::kv::Key;
use pkgctl::engine::lease::Rules;
use pkgctl::raft::applied::AppliedState;
use pkgctl::raft::record::{LogMark, LogRecord, Payload};
use pkgctl::raft::store::disk::RealDisk;
use pkgctl::raft::store::load::{OpenStore, open};
use pkgctl::raft::store::redb::RedbTable;
use serde::Deserialize;

/// A line of `pkgctl kv save`.
#[derive(Deserialize)]
struct SavedKey {
    key: String,
    value: String,
    revision: u64,
}

#[test]
fn a_redb_store_of_0_7_0_opens_after_a_graceful_stop() {
    opens_whole("stopped");
}

#[test]
fn a_redb_store_of_0_7_0_opens_after_a_crash() {
    opens_whole("crashed");
}

fn opens_whole(name: &str) {
    if Command::new("xz").arg("--version").output().is_err() {
        return test_support::skip!("xz is not installed (Debian package xz-utils)");
    }
    let scratch = tempfile::tempdir().unwrap();
    let archive = Path::new(env!("CARGO_MANIFEST_DIR")).join("tests/released/0.7.0/redb.tar.xz");
    assert!(Command::new("tar").arg("-xJf").arg(archive).arg("-C").arg(scratch.path()).status().unwrap().success());
    let saved = fs::read_to_string(scratch.path().join(format!("{name}.kv"))).unwrap();
    let dir = scratch.path().join(name);

    let store = open::<RedbTable>(&dir, Arc::new(RealDisk)).unwrap();
    assert_has_keys(&store, &saved);
    let appended = append_and_close(store);

    let store = open::<RedbTable>(&dir, Arc::new(RealDisk)).unwrap();
    assert_has_keys(&store, &saved);
    assert_eq!(store.log.last(), Some(appended));
}

/// Replays the whole log, whose entries are all in redb's file, and compares the keys with those that 0.7.0 printed.
fn assert_has_keys(store: &OpenStore<RedbTable>, saved: &str) {
    let mut applied = AppliedState::default();
    for record in store.log.records(0..u64::MAX).unwrap() {
        applied.apply(&Rules::ALL, record.mark, &record.payload);
    }
    // The first line is a header, and the last one a checksum.
    let lines: Vec<&str> = saved.lines().collect();
    let expected: Vec<SavedKey> =
        lines[1..lines.len() - 1].iter().map(|line| serde_json::from_str(line).unwrap()).collect();
    assert_eq!((applied.state.kv.len(), expected.len()), (180, 180));
    for saved in expected {
        let item = applied.state.kv.get(&Key::new(&saved.key).unwrap()).expect(&saved.key);
        assert_eq!((&item.value, item.revision.0), (&saved.value.into_bytes().into(), saved.revision), "{}", saved.key);
    }
}

fn append_and_close(store: OpenStore<RedbTable>) -> LogMark {
    store.writer.spawn_thread().unwrap();
    let last = store.log.last().unwrap();
    let mark = LogMark { index: last.index + 1, ..last };
    let (appended, outcomes) = mpsc::channel();
    let closed = appended.clone();
    let record = LogRecord { mark, payload: Payload::Blank };
    store.log.append(vec![record], Box::new(move |outcome| appended.send(outcome).unwrap())).unwrap();
    outcomes.recv().unwrap().unwrap();
    store.log.close(Box::new(move |outcome| closed.send(outcome).unwrap()));
    outcomes.recv().unwrap().unwrap();
    mark
}
