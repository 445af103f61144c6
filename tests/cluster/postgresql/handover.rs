//! A planned stop hands over commits that no replica has confirmed, and clients of PgBouncer follow it.

use std::time::Duration;

use pkgctl::lab::Database;

use crate::support::commands::expect;
use crate::support::postgresql::{Pair, copy, until_copy};
use crate::support::repository::example;

const GUIDE: &str = include_str!("../../../docs/reference/postgresql.md");
/// Keeps a replica in sync while it receives nothing.
const MIN_COPIES: &str = "min_copies = 2\n";

/// Commits a table and 2 MB of WAL that do not reach the replica.
fn commit_unsent(pair: &Pair, primary: &str, replica: &str, table: &str) {
    pair.block_replication(replica, true);
    let filler = "SELECT pg_logical_emit_message(true, '', repeat('x', 2000000))";
    pair.sql(primary, &format!("SET synchronous_commit = local; {filler}; CREATE TABLE {table} AS SELECT 1")).unwrap();
    pair.bench.until("the lag includes it", || copy(&pair.bench, replica)["lag_bytes"].as_u64() >= Some(2_000_000));
}

fn a_move_waits_while_clients_are_served(pair: &Pair) {
    commit_unsent(pair, "n1", "n2", "late");
    std::thread::scope(|scope| {
        let moved = scope.spawn(|| pair.ctl("move testpkg1"));
        pair.bench.until("the move has begun", || pair.bench.package()["view"]["state"] == "moving");
        let read = || pair.database.sql(&pair.bench.lab, Database::address(), "TABLE late");
        pair.holds_for(Duration::from_secs(2), "n1 serves clients", &Ok("1".to_owned()), read);
        pair.block_replication("n2", false);
        expect(moved.join().unwrap(), 0, "moved from n1 to n2");
    });
    assert_eq!(pair.sql("n2", "TABLE late").as_deref(), Ok("1"));
    pair.is_whole_with("n2");
}

/// Without the record of the final WAL position, n1 would be promoted.
fn a_move_that_loses_quorum_loses_no_commit(pair: &Pair) {
    let bench = &pair.bench;
    let token = bench.token();
    let postmaster = pair.postmaster("n2").unwrap();
    bench.make_leader("n3");
    std::thread::scope(|scope| {
        scope.spawn(|| pair.ctl("move testpkg1"));
        let status = || bench.try_ctl("n2", &["status", "testpkg1"]).1;
        bench.until("n2 begins to stop", || status().lines().nth(1).is_some_and(|row| row.contains(" moving ")));
        let frozen = ["n1", "n3"].map(|node| bench.freeze_role(node, "agent"));
        let has_stopped = || postmaster.again().is_none();
        bench.until("the primary has stopped", has_stopped);
        pair.holds_for(Duration::from_secs(3), "the first attempt times out", &true, has_stopped);
        // This discards the requests that they have not read.
        for agent in frozen.concat() {
            bench.lab.kill(&agent).unwrap();
        }
    });
    bench.wait_for_new_ownership(token);
    assert_eq!(bench.owner(), "n2");
    assert_eq!(pair.sql("n2", "TABLE unsent").as_deref(), Ok("1"));
    bench.wait_for_all_nodes();
}

#[lab]
fn a_move_loses_no_commit_and_a_shutdown_keeps_the_unsent_ones() {
    // The target may go without progress for a thirtieth of this time.
    let Some(pair) = Pair::admitting_all(&format!("{MIN_COPIES}stop_timeout = '20m'\n")) else { return };
    a_move_waits_while_clients_are_served(&pair);
    let settings = format!("hba = ['host all all samenet trust']\n{MIN_COPIES}stop_timeout = '1m'\n");
    expect(pair.update_live(&["n1", "n2"], &settings), 0, "is updated");

    commit_unsent(&pair, "n2", "n1", "unsent");
    expect(pair.ctl("move testpkg1"), 1, "n2 remains the primary");
    assert_eq!(pair.sql("n2", "TABLE unsent").as_deref(), Ok("1"));
    expect(pair.ctl("run testpkg1"), 0, "runs on n2");
    a_move_that_loses_quorum_loses_no_commit(&pair);
    expect(pair.ctl("node drain n2"), 1, "was restarted on n2");
    expect(pair.ctl("node undrain n2"), 0, "accepts packages again");
    pair.halt();
    expect(pair.ctl("run testpkg1"), 0, "runs on n2");
    assert_eq!(pair.sql("n2", "TABLE unsent").as_deref(), Ok("1"));

    pair.bench.until("n1 can take over", || copy(&pair.bench, "n1")["role"] == "replica");
    pair.bench.terminate_role("n2", "keeper");
    pair.bench.until("n1 has taken over", || copy(&pair.bench, "n1")["role"] == "primary");
    pair.block_replication("n1", false);
    pair.is_whole_with("n1");
    assert_eq!(pair.read_kept("n2", "unsent"), "1");
}

#[lab]
fn pgbouncer_follows_a_move_and_a_failover() {
    if !std::fs::exists("/usr/sbin/pgbouncer").unwrap() {
        return test_support::skip!("PgBouncer is not installed");
    }
    let Some(pair) = Pair::admitting_all("") else { return };
    let config = example(GUIDE, "PgBouncer", "ini")
        .replace("10.0.0.107", &Database::address().ip().to_string())
        .replace("/etc/pgbouncer/", "");
    pair.sql("n1", "CREATE USER app PASSWORD 'secret'").unwrap();
    pair.shell(
        "n3",
        &format!("echo '{config}unix_socket_dir =' >pgbouncer.ini; echo '\"app\" \"secret\"' >userlist.txt"),
    );
    let _pgbouncer = pair.spawn("n3", "pgbouncer pgbouncer.ini");
    let query = "PGPASSWORD=secret psql -h 127.0.0.1 -p 6432 -U app -Atc 'SELECT pg_postmaster_start_time()' || true";
    let until_served_by = |node| {
        let expected = pair.sql(node, "SELECT pg_postmaster_start_time()").unwrap();
        pair.bench.until(&format!("PgBouncer uses {node}"), || pair.shell("n3", query) == expected);
    };
    until_served_by("n1");
    pair.move_to("n2");
    until_served_by("n2");
    pair.bench.lab.power_off("n2").unwrap();
    pair.is_served_by("n1");
    until_served_by("n1");
}

#[lab]
fn a_move_to_a_copy_with_another_port_is_refused() {
    let Some(pair) = Pair::new("") else { return };
    expect(pair.ctl("stop testpkg1 --node n2"), 0, "");
    pair.bench.until("the replica has stopped", || pair.postmaster("n2").is_none());
    pair.shell("n2", "echo 'port = 5433' >>main/postgresql.conf");
    expect(pair.ctl("run testpkg1 --node n2"), 0, "");
    until_copy(&pair.bench, "n2", "replica", "in_sync");
    expect(pair.ctl("move testpkg1 --to n2"), 4, "port 5433");
    pair.is_served_by("n1");
}
