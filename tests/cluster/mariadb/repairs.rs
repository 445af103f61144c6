//! Copies that have diverged or broken.

use nix::sys::signal::Signal;

use super::fixture::{DATA, Database, PAIR};
use crate::support::commands::expect;
use crate::support::postgresql::until_copy;
use crate::support::shell::output;

fn former_directories(database: &Database, node: &str) -> usize {
    output(&database.bench, node, &format!("ls {DATA}/.pkgctl")).unwrap().matches("old-").count()
}

/// Leaves the primary with a transaction that is in its binary log, and that the replica never gets.
fn strand_a_commit(database: &Database, primary: &str, replica: &str) {
    database.block_replication(replica);
    database.bench.until("a commit waits", || {
        database.sql(primary, "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_wait_sessions'").ends_with("\t1")
    });
}

#[lab]
fn a_former_primary_rejoins_after_a_crash_and_is_cloned_if_it_has_more_commits() {
    let Some(database) = &Database::start(PAIR, "") else { return };
    strand_a_commit(database, "n1", "n2");
    database.signal("n1", Signal::SIGKILL);
    assert_eq!(database.assert_nothing_lost(), "n2");
    database.restore_replication("n2");
    database.until_replicated();
    assert_eq!(former_directories(database, "n1"), 0, "the recovery has not removed the waiting transaction");

    // A shutdown commits it.
    strand_a_commit(database, "n2", "n1");
    database.signal("n2", Signal::SIGTERM);
    assert_eq!(database.assert_nothing_lost(), "n1");
    database.restore_replication("n1");
    database.until_replicated();
    assert_eq!(former_directories(database, "n2"), 1);
    assert!(database.copy("n2")["warnings"].to_string().contains("has commits that the primary lacks"));
}

#[lab]
fn a_replica_with_a_local_write_or_an_error_waits_for_an_operator() {
    let Some(database) = &Database::start(PAIR, "") else { return };
    database.sql("n2", "INSERT INTO app.writes VALUES (1)");
    database.until_problem("n2", "a client has written to this replica");
    until_copy(&database.bench, "n2", "replica", "stale");
    database.signal("n2", Signal::SIGKILL);
    database.until_written();
    database.bench.until("the row is kept", || {
        database.try_sql("n2", "SELECT id FROM app.writes WHERE id = 1").as_deref() == Ok("1")
    });
    expect(database.ctl("move testpkg1"), 4, "made outside pkgctl");
    expect(database.ctl("replica rebuild testpkg1 --node n2"), 0, "in sync");
    assert_eq!(former_directories(database, "n2"), 1);

    database.sql("n2", "SET sql_log_bin = 0; INSERT INTO app.writes VALUES (2)");
    database.sql("n1", "INSERT INTO app.writes VALUES (2)");
    database.until_problem("n2", "stopped with error 1062");
    until_copy(&database.bench, "n2", "replica", "stale");
    database.until_written();
    database.sql("n2", "SET sql_log_bin = 0; DELETE FROM app.writes WHERE id = 2");
    database.until_replicated();
    assert_eq!(former_directories(database, "n2"), 1);
    database.operate("move testpkg1");
    assert_eq!(database.assert_nothing_lost(), "n2");
}

/// Removes n1's current file right after a rotation, as `mariadb-dump --delete-master-logs` does.
fn purge_binary_logs(database: &Database) {
    let status = database.sql("n1", "SHOW MASTER STATUS");
    let current = status.split('\t').next().unwrap();
    database.bench.until("the logs are purged", || {
        let purge = "FLUSH BINARY LOGS; PURGE BINARY LOGS BEFORE NOW() + INTERVAL 1 DAY; SHOW BINARY LOGS";
        !database.sql("n1", purge).contains(current)
    });
}

#[lab]
fn a_purge_of_the_current_binary_log_is_not_taken_for_a_reset() {
    let Some(database) = &Database::start(PAIR, "") else { return };
    let server_id = || database.sql("n1", "SELECT @@global.server_id");
    let before = server_id();
    // Without a replica, no connection keeps a file from being purged.
    database.operate("stop testpkg1 --node n2");
    for _ in 0..10 {
        purge_binary_logs(database);
        database.until_written();
    }
    database.operate("run testpkg1 --node n2");
    database.until_replicated();
    assert_eq!(server_id(), before, "{}", database.log("n1"));

    database.sql("n1", "RESET MASTER TO 1000");
    database.bench.until("the reset is noticed", || database.log("n1").contains("the binary log was reset"));
    database.bench.until("n2 is cloned", || former_directories(database, "n2") > 0);
    database.until_replicated();
    database.operate("move testpkg1");
    assert_eq!(database.assert_nothing_lost(), "n2");
}

#[lab]
fn a_replica_whose_binary_logs_were_purged_is_cloned() {
    let Some(database) = &Database::start(PAIR, "") else { return };
    database.operate("stop testpkg1 --node n2");
    database.until_written();
    purge_binary_logs(database);
    database.operate("run testpkg1 --node n2");
    database.until_replicated();
    assert_eq!(database.log("n2").matches("cloned n1").count(), 2);
    database.bench.until("the outdated data is deleted", || former_directories(database, "n2") == 0);
}

#[lab]
fn settings_accounts_and_the_binary_log_are_repaired_after_an_administrators_changes() {
    let Some(database) = &Database::start(PAIR, "") else { return };
    database.sql("n1", "SET sql_log_bin = 0, GLOBAL sync_binlog = 0; DELETE FROM mysql.global_priv WHERE user LIKE 'pkgctl%'; FLUSH PRIVILEGES");
    database.sql("n2", "SET GLOBAL read_only = OFF");
    let state =
        "SELECT @@sync_binlog, @@read_only + 0, COUNT(DISTINCT user) FROM mysql.global_priv WHERE user LIKE 'pkgctl%'";
    for (node, wanted) in [("n1", "1\t0\t3"), ("n2", "1\t1\t2")] {
        database.bench.until_observed("the changes are undone", || database.sql(node, state), |it| it == wanted);
    }
    database.until_replicated();
    database.operate("move testpkg1");
    assert_eq!(database.until_replicated(), "n2");

    // The primary's position as a replica is now ahead of its binary log.
    database.sql("n2", "RESET MASTER");
    database.bench.until("n1 is cloned", || former_directories(database, "n1") > 0);
    database.until_replicated();
    database.operate("move testpkg1");
    assert_eq!(database.assert_nothing_lost(), "n1");
    assert_eq!(former_directories(database, "n1"), 1);
}
