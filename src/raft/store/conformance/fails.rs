//! The first disk error fails the store permanently: no later call succeeds, and no acknowledged write is lost.

use std::assert_matches;
use std::sync::atomic::Ordering;

use futures::FutureExt;

use super::super::Table;
use super::super::identity::create;
use super::super::load::OpenError;
use super::{IDENTITY, Testbed, all, answered, append, close, on_both, record};
use crate::engine::NodeId;
use crate::raft::record::Vote;

on_both!(
    a_failed_sync_is_final,
    a_full_disk_is_final_and_the_error_gives_the_remedy,
    a_disk_that_fails_at_creation_leaves_no_node,
);

fn a_failed_sync_is_final<T: Table>() {
    let testbed = Testbed::<T>::new();
    let store = testbed.try_open().unwrap();
    let log = store.log;
    let health = store.health;
    store.writer.spawn_thread().unwrap();
    append(&log, 1, 0..10);
    testbed.disk.sync_error.store(libc::EIO, Ordering::Relaxed);
    let failed = answered(|done| log.append(vec![record(1, 10)], done)).unwrap_err();
    assert!(failed.to_string().contains("stops its packages, and kills any"), "{failed}");

    testbed.disk.sync_error.store(0, Ordering::Relaxed);
    assert!(answered(|done| log.append(vec![record(1, 11)], done)).is_err());
    let given = Vote { term: 2, node: NodeId(1), committed: false };
    assert!(answered(|done| log.save_vote(given, done)).is_err());
    assert!(log.save_committed(None).is_err());
    assert!(log.records(0..5).is_err());
    assert!(log.vote().is_err());
    assert!(!health.failed().now_or_never().expect("the alarm was raised").full);
    close(log);

    let again = testbed.open();
    assert!(all(&again).len() >= 10);
    assert_eq!(all(&again)[..10], (0..10).map(|index| record(1, index)).collect::<Vec<_>>());
}

fn a_full_disk_is_final_and_the_error_gives_the_remedy<T: Table>() {
    let testbed = Testbed::<T>::new();
    let log = testbed.open();
    append(&log, 1, 0..10);
    testbed.disk.write_error.store(libc::ENOSPC, Ordering::Relaxed);
    let failed = answered(|done| log.append(vec![record(1, 10)], done)).unwrap_err();
    assert!(failed.to_string().contains("Free space"), "{failed}");
    testbed.disk.write_error.store(0, Ordering::Relaxed);
    assert!(answered(|done| log.append(vec![record(1, 11)], done)).is_err());
    close(log);
    assert_eq!(all(&testbed.open())[..10], (0..10).map(|index| record(1, index)).collect::<Vec<_>>());
}

fn a_disk_that_fails_at_creation_leaves_no_node<T: Table>() {
    let testbed = Testbed::<T>::new();
    let fresh = tempfile::tempdir().unwrap();
    testbed.disk.sync_error.store(libc::EIO, Ordering::Relaxed);
    let made = create::<T>(fresh.path(), IDENTITY, testbed.disk.clone());
    assert_matches!(made, Err(OpenError::Io { .. }));
    testbed.disk.sync_error.store(0, Ordering::Relaxed);
    create::<T>(fresh.path(), IDENTITY, testbed.disk.clone()).unwrap();
}
