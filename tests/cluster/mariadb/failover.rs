//! Which copy is promoted after a crash or a power loss, and what it has.

use nix::sys::signal::Signal;
use pkgctl::lab::Moment;

use super::fixture::{Database, PAIR};
use crate::support::commands::expect;
use crate::support::postgresql::{NODES, until_copy};

#[lab]
fn a_failover_and_a_move_to_the_asynchronous_replica_lose_no_commit() {
    let Some(database) = &Database::start(&NODES, "") else { return };
    let standby = database.node_with("replica", "in_sync").unwrap();
    let since = Moment::now();
    database.bench.lab.power_off("n1").unwrap();
    assert_eq!(database.assert_nothing_lost(), standby);
    eprintln!("the power loss paused writes for {:.2?}", database.writer.longest_pause(since));

    // The remaining replica takes over the acknowledgements before the old primary is back.
    database.bench.until("a replica is in sync", || database.node_with("replica", "in_sync").is_some());
    database.bench.lab.power_on("n1").unwrap();
    database.until_replicated();
    assert_eq!(database.copy("n1")["status"], "following");
    let since = Moment::now();
    database.operate("move testpkg1 --to n1");
    assert_eq!(database.assert_nothing_lost(), "n1");
    eprintln!("the move paused writes for {:.2?}", database.writer.longest_pause(since));
    database.until_replicated();
}

#[lab]
fn a_lagging_replica_applies_its_relay_log_before_it_is_promoted() {
    let Some(database) = &Database::start(PAIR, "") else { return };
    database.sql("n2", "STOP SLAVE SQL_THREAD");
    database.until_problem("n2", "the SQL thread is stopped");
    database.bench.until("n2 lags", || database.missing_on("n2").unwrap() > 200);
    database.bench.until("the lag is shown", || database.copy("n2")["lag_bytes"].as_u64() > Some(0));
    database.bench.lab.power_off("n1").unwrap();
    assert_eq!(database.assert_nothing_lost(), "n2");
}

#[lab]
fn a_replica_that_has_restarted_is_not_promoted_and_the_last_primary_resumes() {
    let Some(database) = &Database::start(PAIR, "") else { return };
    database.sql("n2", "STOP SLAVE SQL_THREAD");
    database.bench.until("n2 lags", || database.missing_on("n2").unwrap() > 50);
    for node in NODES {
        database.bench.lab.power_off(node).unwrap();
    }
    for node in ["n2", "n3"] {
        database.bench.lab.power_on(node).unwrap();
    }
    until_copy(&database.bench, "n2", "replica", "stale");
    database.bench.until("the wait is explained", || database.ctl("status testpkg1").1.contains("no current copy"));
    database.bench.lab.power_on("n1").unwrap();
    assert_eq!(database.assert_nothing_lost(), "n1");
    assert!(!database.process("n1").unwrap().argv.iter().any(|word| word.contains("init-rpl-role")));
    database.until_replicated();
}

#[lab]
fn commits_wait_until_the_replica_is_dropped_and_an_asynchronous_one_does_not_release_them() {
    let Some(database) = &Database::start(&NODES, "") else { return };
    let standby = database.node_with("replica", "in_sync").unwrap();
    database.block_replication(standby);
    database.sql("n1", "INSERT INTO app.writes VALUES (1)");
    assert_ne!(database.copy(standby)["status"], "in_sync", "a commit has not waited for the drop");
    database.bench.until("the other replica is in sync", || {
        database.node_with("replica", "in_sync").is_some_and(|node| node != standby)
    });

    // The former standby reconnects, and cannot acknowledge any more.
    database.restore_replication(standby);
    database.until_replicated();
    let clients = database.sql("n1", "SHOW GLOBAL STATUS LIKE 'Rpl_semi_sync_master_clients'");
    assert!(clients.ends_with("\t1"), "{clients}");
    database.signal("n1", Signal::SIGKILL);
    assert_ne!(database.assert_nothing_lost(), standby);
}

#[lab]
fn a_pair_takes_over_and_its_survivor_commits_alone() {
    let Some(database) = &Database::cluster("vm", PAIR, PAIR, "") else { return };
    database.bench.ctl("n1", &["cluster", "two-node", "on"]);
    database.create();
    database.operate("move testpkg1");
    assert_eq!(database.assert_nothing_lost(), "n2");
    database.until_replicated();
    database.bench.lab.power_off("n2").unwrap();
    database.bench.until("n1 has lost quorum", || database.ctl("status").1.contains("fence confirm"));
    expect(database.ctl("fence confirm n2 --yes-i-know n2"), 0, "");
    assert_eq!(database.assert_nothing_lost(), "n1");
    database.bench.lab.power_on("n2").unwrap();
    database.until_replicated();
}

#[lab]
fn a_lock_on_the_replica_refuses_a_move_and_does_not_delay_a_failover() {
    let Some(database) = &Database::start(PAIR, "") else { return };
    std::thread::scope(|scope| {
        let reader = scope.spawn(|| database.try_sql("n2", "LOCK TABLES app.writes READ; DO SLEEP(3600)"));
        database.bench.until("n2 is stuck", || database.copy("n2")["stuck"] == true);
        expect(database.ctl("move testpkg1"), 4, "stuck");
        database.bench.lab.power_off("n1").unwrap();
        assert_eq!(database.assert_nothing_lost(), "n2");
        assert!(reader.join().unwrap().unwrap_err().contains("Lost connection"));
    });
}
