//! Acknowledged writes survive `kill -9` and power loss on both engines. The tests use a real writer process.
//!
//! - `writer`: the child process, which appends, votes, truncates, takes snapshots, purges and reports
//!   acknowledgements.
//! - `promises`: the contents that those reports guarantee.
//! - `trace`: records the child's system calls with strace. `disk`: models their effect after a power loss.
//! - `replay`: verifies the store after many modelled power losses.
//! - `os_crash`: verifies the store after the forced shutdown of a real filesystem.
//! - `failed_write`: one write fails, and the store must report that instead of blocking.
//! - `span`: measures the bytes written between two syncs.

mod disk;
mod failed_write;
mod os_crash;
mod promises;
mod replay;
mod span;
mod trace;
mod writer;

use std::io::{BufRead, BufReader};
use std::path::Path;
use std::process::{Command, Stdio};

use pkgctl::raft::store::Table;
#[cfg(feature = "store-redb")]
use pkgctl::raft::store::redb::RedbTable;
use pkgctl::raft::store::sled::{SEGMENT_BYTES, SledTable};
use promises::Promises;

/// Kills per test, all on the same store.
const KILLS: u64 = 8;

/// The child's command: this test binary, running only `child`.
fn writing_process<T: Table>(dir: &Path, rounds: u64) -> Command {
    let mut command = Command::new(std::env::current_exe().unwrap());
    command.args(["--exact", "power::child", "--nocapture"]);
    command.env("RAFT_POWER_DIR", dir).env("RAFT_POWER_ENGINE", T::NAME).env("RAFT_POWER_ROUNDS", rounds.to_string());
    command.stdout(Stdio::piped()).stderr(Stdio::null());
    command
}

/// The entry point of the child process. It does nothing when run as an ordinary test.
#[test]
fn child() {
    let Some(dir) = std::env::var_os("RAFT_POWER_DIR") else { return };
    let rounds = std::env::var("RAFT_POWER_ROUNDS").unwrap().parse().unwrap();
    match std::env::var("RAFT_POWER_ENGINE").unwrap().as_str() {
        "sled" => writer::run::<SledTable>(Path::new(&dir), rounds),
        #[cfg(feature = "store-redb")]
        "redb" => writer::run::<RedbTable>(Path::new(&dir), rounds),
        other => panic!("{other}"),
    }
}

fn survives_kills<T: Table>() {
    let dir = tempfile::tempdir().unwrap();
    writer::make::<T>(dir.path());
    let mut promises = Promises::default();
    for kill in 1..=KILLS {
        let mut child = writing_process::<T>(dir.path(), u64::MAX).spawn().unwrap();
        let mut lines = BufReader::new(child.stdout.take().unwrap()).lines();
        let before = promises.said;
        while promises.said < before + 40 * kill {
            promises.parse_line(&lines.next().expect("the child writes until it is killed").unwrap());
        }
        child.kill().unwrap();
        // Acknowledgements printed before the kill still count.
        lines.map_while(Result::ok).for_each(|line| promises.parse_line(&line));
        child.wait().unwrap();
        promises.check::<T>(dir.path()).unwrap_or_else(|broken| panic!("after kill {kill}: {broken}"));
    }
}

#[test]
fn sled_keeps_what_it_acknowledged_when_killed() {
    survives_kills::<SledTable>();
}

#[test]
#[cfg(feature = "store-redb")]
fn redb_keeps_what_it_acknowledged_when_killed() {
    survives_kills::<RedbTable>();
}

#[test]
fn sled_keeps_what_it_acknowledged_when_the_system_crashes() {
    os_crash::survives_crashes::<SledTable>();
}

#[test]
#[cfg(feature = "store-redb")]
fn redb_keeps_what_it_acknowledged_when_the_system_crashes() {
    os_crash::survives_crashes::<RedbTable>();
}

#[lab_test::extended]
fn sled_keeps_what_it_acknowledged_when_power_is_lost() {
    let Some(calls) = replay::survives_power_loss::<SledTable>() else { return };
    // With more between two syncs sled may lose what it had acknowledged: see `SEGMENT_BYTES`.
    let most = span::between_syncs(&calls, Path::new("raft/sled/db"), SEGMENT_BYTES);
    println!("sled: at most {most:?} between two syncs");
    assert!(most.begun <= 1 && most.bytes < SEGMENT_BYTES, "{most:?} between two syncs");
}

#[test]
#[cfg(feature = "store-redb")]
fn redb_keeps_what_it_acknowledged_when_power_is_lost() {
    drop(replay::survives_power_loss::<RedbTable>());
}
