//! Planned steps while the replica is behind: a move keeps every acknowledged write, and the `stop` of a cache reports what
//! it loses.

use super::fixture::{Cache, PAIR, REDIS, VALKEY, other};
use crate::support::commands::expect;
use crate::support::postgresql::until_copy;

/// Adds `count` writes of 20 kB to the replication stream.
fn write_filler(cache: &Cache, primary: &str, count: usize) {
    let line = format!("SET filler {}", "x".repeat(20_000));
    for _ in 0..count {
        cache.command(primary, &line);
    }
}

/// Whether the replica catches up in time depends on the machine, so both outcomes are correct.
fn move_behind_a_slow_link(cache: &Cache) -> &'static str {
    cache.filter_replication("n2", "limit rate over 200 kbytes/second drop");
    write_filler(cache, "n1", 40);
    cache.until_written();
    let (code, output) = cache.ctl("move testpkg1");
    assert!([0, 1, 4].contains(&code), "exit code {code}: {output}");
    cache.assert_nothing_lost();
    cache.restore_replication("n2");
    let primary = cache.until_replicated();
    assert_eq!(primary, if code == 0 { "n2" } else { "n1" }, "exit code {code}: {output}");
    primary
}

/// The move is refused if the broken link is already known, and fails otherwise.
fn move_behind_a_broken_link(cache: &Cache, primary: &str) {
    cache.filter_replication(other(primary), "drop");
    cache.until_written();
    let (code, output) = cache.ctl("move testpkg1");
    assert!([1, 4].contains(&code), "exit code {code}: {output}");
    cache.assert_nothing_lost();
    cache.restore_replication(other(primary));
    assert_eq!(cache.until_replicated(), primary);
}

fn stop_behind_a_broken_link(cache: &Cache, primary: &str) {
    let replica = other(primary);
    let replicated = cache.until_received(replica);
    cache.filter_replication(replica, "drop");
    write_filler(cache, primary, 100);
    let has_lag = |copy: &serde_json::Value| copy["lag_bytes"].as_u64() >= Some(1_000_000);
    cache.bench.until_observed("the lag is shown", || cache.copy(replica), has_lag);
    until_copy(&cache.bench, replica, "replica", "stale");
    cache.until_written();

    expect(cache.ctl("stop testpkg1"), 0, &format!("the copy on {replica} is promoted without"));
    assert!(cache.assert_kept_up_to(replicated) > 0, "the reported loss did not happen");
    cache.until_printed("status testpkg1 --json", "writes_lost");
    cache.restore_replication(replica);
    assert_eq!(cache.until_replicated(), replica);
}

fn a_move_loses_no_write_and_a_stop_reports_its_loss(server: &'static str) {
    let Some(cache) = &Cache::start_volatile(server, PAIR, "") else { return };
    let primary = move_behind_a_slow_link(cache);
    move_behind_a_broken_link(cache, primary);
    assert!(!cache.ctl("status testpkg1 --json").1.contains("writes_lost"));
    stop_behind_a_broken_link(cache, primary);
}

#[lab]
fn a_move_of_redis_loses_no_write_and_a_stop_reports_its_loss() {
    a_move_loses_no_write_and_a_stop_reports_its_loss(REDIS);
}

#[lab]
fn a_move_of_valkey_loses_no_write_and_a_stop_reports_its_loss() {
    a_move_loses_no_write_and_a_stop_reports_its_loss(VALKEY);
}
