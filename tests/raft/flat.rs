//! Memory and disk usage stay bounded while a three-node cluster overwrites the same keys.
//!
//! The default run asserts the bounds. A long run prints usage over time:
//! `cargo test --release --test raft -- --ignored --nocapture overwrites` (`PKGCTL_FLAT_WRITES`, a million by default).

use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::time::Duration;

use crate::testbed::{Node, PATIENCE, Testbed};
use futures::stream::{self, StreamExt};
use openraft::AsyncRuntime;
use openraft::async_runtime::Instant;
use pkgctl::engine::kv::{Change, Key, Tree, Txn};
use pkgctl::engine::{LogIndex, NodeId, Profile};
use pkgctl::raft::DiskTime;
use pkgctl::raft::compact::{KEPT_ENTRIES, LOOK_EVERY};

type Real = openraft::TokioRuntime;
type Moment = <Real as AsyncRuntime>::Instant;

const KEYS: u64 = 1000;
const VALUE_BYTES: usize = 256;
const IN_FLIGHT: usize = 128;
/// With 4 MiB segments, sled's file reaches 21 MiB after a few thousand writes and is no larger after a million.
const DISK_MAX_BYTES: u64 = 40 << 20;

async fn overwrite(node: &Node<Real>, from: u64, count: u64) {
    let put = |n: u64| {
        let value = vec![u8::try_from(n % 251).unwrap(); VALUE_BYTES];
        node.submit(Testbed::<Real>::put(&format!("flat/{:04}", n % KEYS), value), PATIENCE)
    };
    let writes = stream::iter(from..from + count).map(put);
    writes.buffer_unordered(IN_FLIGHT).for_each(|outcome| async { drop(outcome.unwrap()) }).await;
}

/// The disk usage of a directory tree.
fn disk_bytes(dir: &Path) -> u64 {
    let entries = std::fs::read_dir(dir).unwrap().map(|entry| entry.unwrap());
    let bytes = entries.map(|entry| match entry.metadata() {
        Ok(metadata) if metadata.is_dir() => disk_bytes(&entry.path()),
        Ok(metadata) => metadata.blocks() * 512,
        // Removed meanwhile.
        Err(_) => 0,
    });
    bytes.sum()
}

fn resident_bytes() -> u64 {
    let statm = std::fs::read_to_string("/proc/self/statm").unwrap();
    statm.split(' ').nth(1).unwrap().parse::<u64>().unwrap() * 4096
}

fn mib(bytes: u64) -> String {
    format!("{:.1}", bytes as f64 / f64::from(1 << 20))
}

#[test]
fn overwrites_leave_the_log_and_the_disk_within_their_bounds() {
    Real::new(2).block_on(async {
        let mut testbed: Testbed<Real> = Testbed::new(7, Duration::ZERO, DiskTime::Threads);
        (testbed.snapshot_period, testbed.profile) = (200, Profile::Wan);
        testbed.cluster(3).await;
        let leader = testbed.leader().await;
        for round in 0..4 {
            overwrite(&leader, round * 1000, 1000).await;
            let bound = KEPT_ENTRIES + u64::from(testbed.snapshot_period) + LOOK_EVERY;
            let within = || testbed.up().iter().all(|node| node.log_size().0.entries <= bound);
            testbed.eventually("every log is short again", within).await;
        }
        for id in 1..=3 {
            let bytes = disk_bytes(&testbed.dir(NodeId(id)));
            assert!(bytes <= DISK_MAX_BYTES, "node {id} takes {} MiB of disk", mib(bytes));
        }
        testbed.all_agree().await;
    });
}

/// The peak resident memory since the previous call.
fn peak_bytes() -> u64 {
    let status = std::fs::read_to_string("/proc/self/status").unwrap();
    let peak = status.lines().find_map(|line| line.strip_prefix("VmHWM:")).unwrap();
    let peak = peak.trim().trim_end_matches(" kB").parse::<u64>().unwrap() << 10;
    std::fs::write("/proc/self/clear_refs", "5").unwrap();
    peak
}

#[test]
#[ignore = "a measurement"]
fn measure_the_memory_for_a_snapshot_of_a_large_state() {
    Real::new(2).block_on(async {
        println!(
            "    keys  value  state MiB in memory  snapshot MiB  made in ms  memory for it MiB  encoded whole MiB"
        );
        for (keys, value_bytes) in [(100_000, 256), (1_600, 128 << 10)] {
            let testbed: Testbed<Real> = Testbed::new(7, Duration::ZERO, DiskTime::Threads);
            let empty = resident_bytes();
            let node = testbed.found().await;
            let put =
                |n: u64| node.submit(Testbed::<Real>::put(&format!("large/{n:06}"), vec![7; value_bytes]), PATIENCE);
            let writes = stream::iter(0..keys).map(put).buffer_unordered(IN_FLIGHT);
            writes.for_each(|outcome| async { drop(outcome.unwrap()) }).await;
            testbed.compact(&node).await;
            testbed.write(&node, 1).await;
            let resident = resident_bytes();
            peak_bytes();
            let began = Moment::now();
            testbed.compact(&node).await;
            let took = began.elapsed();
            let made = peak_bytes().saturating_sub(resident);
            let whole = pkgctl::engine::base::codec::seal(&*node.state());
            let encoded = peak_bytes().saturating_sub(resident_bytes() - whole.len() as u64);
            println!(
                "{keys:8}  {value_bytes:5}  {:>19}  {:>12}  {:>10}  {:>17}  {:>17}",
                mib(resident - empty),
                mib(node.log_size().1),
                took.as_millis(),
                mib(made),
                mib(encoded)
            );
            drop(whole);
            testbed.stop(NodeId(1)).await;
        }
    });
}

#[test]
#[ignore = "a measurement"]
fn measure_a_put_with_and_without_a_copy_of_the_tree() {
    const ROUNDS: u64 = 200_000;
    let key = |n: u64| Key::new(&format!("tree/{:06}", n * 7919 % 100_000)).unwrap();
    let txn = |n| Txn { then: vec![Change::Put { key: key(n), value: vec![7; VALUE_BYTES].into() }], ..Txn::default() };
    let mut tree = Tree::default();
    let mut index = 0;
    let mut carry_out = |tree: &mut Tree| {
        index += 1;
        tree.carry_out(&txn(index), LogIndex(index)).unwrap();
    };
    for _ in 0..ROUNDS {
        carry_out(&mut tree);
    }
    let mut time = |shared: bool| {
        let began = Moment::now();
        for _ in 0..ROUNDS {
            let copy = shared.then(|| tree.clone());
            carry_out(&mut tree);
            drop(copy);
        }
        began.elapsed() / u32::try_from(ROUNDS).unwrap()
    };
    let (kept, in_place) = (time(true), time(false));
    println!("one put into 100,000 keys: {in_place:?} in place, {kept:?} with a copy to go back to");
}

#[test]
#[ignore = "a measurement: minutes"]
fn measure_memory_and_disk_over_a_million_overwrites() {
    let total: u64 = std::env::var("PKGCTL_FLAT_WRITES").map_or(1_000_000, |n| n.parse().unwrap());
    let step = (total / 20).max(1);
    Real::new(4).block_on(async {
        let testbed: Testbed<Real> = Testbed::new(7, Duration::ZERO, DiskTime::Threads);
        testbed.cluster(3).await;
        let leader = testbed.leader().await;
        println!("  writes  writes/s  RSS MiB  disk of nodes 1, 2, 3 MiB  log entries, MiB  snapshot MiB");
        for round in 0..total / step {
            let began = Moment::now();
            overwrite(&leader, round * step, step).await;
            let rate = step as f64 / began.elapsed().as_secs_f64();
            let disks: Vec<String> = (1..=3).map(|id| mib(disk_bytes(&testbed.dir(NodeId(id))))).collect();
            let (log, snapshot) = leader.log_size();
            println!(
                "{:8}  {rate:8.0}  {:>7}  {:>25}  {:>11}, {:>3}  {:>12}",
                (round + 1) * step,
                mib(resident_bytes()),
                disks.join(" "),
                log.entries,
                mib(log.bytes),
                mib(snapshot)
            );
        }
        testbed.all_agree().await;
    });
}
