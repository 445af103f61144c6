//! Planned work on a running database.

use pkgctl::lab::Moment;

use super::fixture::{Database, PAIR};
use crate::support::commands::expect;
use crate::support::postgresql::NODES;

#[lab]
fn drains_restarts_maintenance_and_a_halt_lose_nothing_and_leave_no_warning() {
    let Some(database) = &Database::start(&NODES, "") else { return };
    let is_healthy = || {
        database.bench.until_observed(
            "the check passes",
            || database.ctl("status --check").1,
            |it| it.starts_with("PKGCTL OK"),
        )
    };
    is_healthy();

    // A drained node could not take over, so the other replica acknowledges.
    let standby = database.node_with("replica", "in_sync").unwrap();
    database.operate(&format!("node drain {standby}"));
    database.bench.until("the role is handed over", || {
        database.node_with("replica", "in_sync").is_some_and(|node| node != standby)
    });
    let since = Moment::now();
    database.operate("node drain n1");
    database.assert_nothing_lost();
    eprintln!("the drain paused writes for {:.2?}", database.writer.longest_pause(since));
    for line in ["node undrain n1", &format!("node undrain {standby}"), "restart testpkg1", "node roll -- true"] {
        database.until_replicated();
        database.operate(line);
        database.assert_nothing_lost();
    }

    let primary = database.until_replicated();
    let spare = database.node_with("replica", "following").unwrap();
    database.operate("maintenance on testpkg1");
    database.sql(spare, "STOP SLAVE");
    database.until_problem(spare, "starts again after the maintenance");
    database.operate("maintenance off testpkg1");
    database.until_replicated();

    database.operate("halt testpkg1");
    database.bench.until("all servers have stopped", || NODES.iter().all(|node| database.process(node).is_none()));
    expect(database.ctl("run testpkg1"), 0, &format!("runs on {primary}"));
    database.assert_nothing_lost();
    database.until_replicated();
    is_healthy();
    for node in NODES {
        let log = database.log(node);
        assert!(!log.contains("-aZ0"), "{node} has logged a password");
        assert!(!log.contains("the previous data is kept"), "{node} was cloned again: {log}");
    }
}

#[lab]
fn only_the_primary_runs_events_and_a_disabled_one_stays_disabled() {
    let Some(database) = &Database::start(PAIR, "event_scheduler = ON") else { return };
    database.sql(
        "n1",
        "CREATE TABLE app.runs (id SERIAL, event TEXT, server INT UNSIGNED);
         CREATE DEFINER = app EVENT app.tick ON SCHEDULE EVERY 1 SECOND DO INSERT INTO app.runs VALUES (NULL, 'tick', @@server_id);
         CREATE EVENT app.never ON SCHEDULE EVERY 1 SECOND DISABLE DO INSERT INTO app.runs VALUES (NULL, 'never', 0)",
    );
    let events = "SELECT name, status, definer FROM mysql.event ORDER BY name";
    let wanted = database.sql("n1", events);
    database.bench.until_observed("n2 has each status", || database.sql("n2", events), |all| *all == wanted);
    database.operate("move testpkg1");
    database.bench.until("the event runs on n2", || {
        database.sql("n2", "SELECT COUNT(*) > 1 FROM app.runs WHERE server = @@server_id") == "1"
    });
    assert_eq!(database.until_replicated(), "n2");
    assert_eq!(database.sql("n1", "SELECT @@event_scheduler"), "OFF");
    assert_eq!(database.sql("n2", "SELECT COUNT(*) FROM app.runs WHERE event = 'never'"), "0");
}

#[lab]
fn an_encrypted_database_is_cloned_and_a_new_password_leaves_its_replica_in_sync() {
    let lines = "plugin_load_add = file_key_management\nfile_key_management_filename = /run/db/keys\n\
                 innodb_encrypt_tables = ON\ninnodb_encrypt_log = ON";
    let Some(database) = &Database::cluster("vm", &NODES, PAIR, lines) else { return };
    for node in PAIR {
        std::fs::write(database.bench.lab.place(node).disk.join("db/keys"), format!("1;{}\n", "ab".repeat(32)))
            .unwrap();
    }
    database.create();
    let query = "SELECT DISTINCT authentication_string FROM mysql.user WHERE user = 'pkgctl_replica'";
    let hash = |node: &str| database.sql(node, query);
    let before = hash("n1");
    database.operate("cluster rotate-ca");
    database.bench.until("both have the new password", || PAIR.iter().all(|node| hash(node) != before));
    database.until_replicated();
    assert!(!database.log("n2").contains("lost its relay log"), "{}", database.log("n2"));
    database.operate("move testpkg1");
    assert_eq!(database.assert_nothing_lost(), "n2");
    database.until_replicated();
}
