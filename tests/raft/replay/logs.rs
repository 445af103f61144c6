//! Replays recorded logs, and compares the verdict and the whole state after every entry.
//!
//! `tests/released/replay/scripts` describes each log. All but the standalone ones begin with an empty state at level 1.

use std::fs;
use std::sync::Arc;

use pkgctl::engine::base::codec;
use pkgctl::engine::lease::Rules;
use pkgctl::engine::{Level, State};
use pkgctl::raft::applied::AppliedState;
use pkgctl::raft::record::LogRecord;
use ring::digest::{SHA256, digest};

use super::fixture;

const RELEASED_LEVEL: Level = Level(7);
const HASH_BYTES: usize = 8;
/// The flags of an entry.
const ACCEPTED: u8 = 1;
const TRIAL: u8 = 2;

/// One entry of a fixture, where it is preceded by the length of `record` as a big-endian `u32`.
struct Recorded<'f> {
    /// The entry as the store holds it.
    record: &'f [u8],
    is_accepted: bool,
    /// The entry is applied to a copy of the state, and the log continues without it.
    is_trial: bool,
    /// The beginning of the SHA-256 hash of the encoded state after the entry.
    state_hash: &'f [u8; HASH_BYTES],
}

impl<'f> Recorded<'f> {
    /// The first entry and the remaining bytes, or `None` if the entry is truncated.
    fn split_first(bytes: &'f [u8]) -> Option<(Self, &'f [u8])> {
        let (length, rest) = bytes.split_first_chunk()?;
        let (record, rest) = rest.split_at_checked(u32::from_be_bytes(*length) as usize)?;
        let (flags, rest) = rest.split_first()?;
        let (state_hash, rest) = rest.split_first_chunk()?;
        Some((Self { record, is_accepted: flags & ACCEPTED != 0, is_trial: flags & TRIAL != 0, state_hash }, rest))
    }
}

fn assert_replays_from(log: &str, state: State) {
    let bytes = fs::read(fixture(&format!("logs/{log}.entries"))).unwrap();
    let mut machine = AppliedState { state: Arc::new(state), ..AppliedState::default() };
    let mut remaining = bytes.as_slice();
    while !remaining.is_empty() {
        let (expected, rest) = Recorded::split_first(remaining).expect("the fixture is truncated");
        remaining = rest;

        let place = format!("log {log}, index {}, level {}", machine.state.applied.0 + 1, machine.state.level);
        let record: LogRecord = codec::open(expected.record).unwrap_or_else(|error| panic!("{place}: {error}"));
        let entry = &record.payload;
        assert!(codec::seal(&record) == expected.record, "{place}: the entry encodes to other bytes: {entry:?}");

        let before_trial = expected.is_trial.then(|| machine.clone());
        let reply = machine.apply(&Rules::ALL, record.mark, entry).reply.accepted();
        assert!(reply.is_ok() == expected.is_accepted, "{place}: 0.7.0 did not answer {reply:?} to {entry:?}");

        let hash = digest(&SHA256, &codec::encode(&*machine.state));
        assert!(hash.as_ref().starts_with(expected.state_hash), "{place}: the state differs after {entry:?}");
        machine = before_trial.unwrap_or(machine);
    }
    assert_eq!(machine.state.level, RELEASED_LEVEL, "log {log} ends early");
}

fn assert_replays(log: &str) {
    assert_replays_from(log, State::default());
}

/// `force-standalone` replaces the log with a snapshot, so no log without one reaches that mode.
fn assert_replays_after_snapshot(log: &str) {
    let bytes = fs::read(fixture(&format!("logs/{log}.state"))).unwrap();
    let state: State = codec::open(&bytes).unwrap_or_else(|error| panic!("snapshot of {log}: {error}"));
    assert!(codec::seal(&state) == bytes, "the snapshot of {log} encodes to other bytes");
    assert_replays_from(log, state);
}

#[test]
fn access_changes_replay_as_released() {
    assert_replays("access");
}

#[test]
fn definitions_of_every_kind_replay_as_released() {
    assert_replays("definitions");
}

#[test]
fn fencing_and_expiries_replay_as_released() {
    assert_replays("fencing");
}

#[test]
fn key_value_transactions_replay_as_released() {
    assert_replays("kv");
}

#[test]
fn membership_changes_replay_as_released() {
    assert_replays("members");
}

#[test]
fn node_reports_replay_as_released() {
    assert_replays("nodes");
}

#[test]
fn ownership_changes_replay_as_released() {
    assert_replays("ownership");
}

#[test]
fn replication_changes_replay_as_released() {
    assert_replays("replication");
}

#[test]
fn updates_and_rollbacks_replay_as_released() {
    assert_replays("updates");
}

#[test]
fn random_commands_and_planner_decisions_replay_as_released() {
    assert_replays("random");
}

#[test]
fn random_changes_of_replication_replay_as_released() {
    assert_replays("random-replication");
}

#[test]
fn standalone_clusters_replay_as_released() {
    assert_replays_after_snapshot("standalone-level-1");
    assert_replays_after_snapshot("standalone-level-2");
    assert_replays_after_snapshot("standalone-level-3");
}
