//! An older version of a data file returns in a way that neither file times nor fanotify reveal.

use std::fs;

use pkgctl::lab::Database;
use serde_json::Value;

use super::overwrites::table_with_backup;
use super::restores::{assert_stays_intact, is_cloned_after_halt, is_cloned_first};
use super::{NODES, Pair, until_copy};
use crate::updates::expect;

const CREATE: &str = "for table in dropped emptied shrunk refilled rewritten unlogged; do
        psql -c \"CREATE TABLE $table (id serial PRIMARY KEY); CREATE INDEX ON $table USING hash (id);
            INSERT INTO $table SELECT FROM generate_series(1, 2000)\"
    done
    psql -c 'VACUUM FULL rewritten'; createdb scratch; createdb --strategy file_copy copied";
const REMOVE: &str = "psql -v ON_ERROR_STOP=1 <<END
    SET wal_compression = on;
    BEGIN; SAVEPOINT nested; DROP TABLE dropped; COMMIT;
    TRUNCATE emptied RESTART IDENTITY;
    DELETE FROM shrunk WHERE id > 10; VACUUM shrunk;
    DELETE FROM refilled; VACUUM (TRUNCATE false) refilled; INSERT INTO refilled SELECT FROM generate_series(1, 2000);
    VACUUM FULL rewritten;
    ALTER TABLE unlogged SET UNLOGGED;
END";
const DISCARD: &str = "psql scratch -c 'CREATE TABLE unwritten AS SELECT 1'; dropdb scratch; dropdb copied
    psql -c 'BEGIN; CREATE TABLE undone AS SELECT 1; CHECKPOINT; ROLLBACK'";

/// Waits until n2 tracks the last page of a table.
fn until_tracked(pair: &Pair, database: &str, table: &str) {
    let select = format!(
        "SELECT oid, pg_relation_filenode('{table}'), pg_relation_size('{table}') / 8192 - 1
        FROM pg_database WHERE datname = '{database}'"
    );
    let page = pair.shell("n1", &format!("psql -At {database} -c \"{select}\""));
    let is_page = |entry: &Value| {
        let relation = &entry[0][0]["relation"][0];
        format!("{}|{}|{}", relation["database"], relation["number"], entry[1]["block"]) == page.trim()
    };
    let path = Database::directory(pair.bench.lab.place("n2")).with_file_name("main.pkgctl/last-changes");
    pair.bench.until(&format!("n2 tracks the end of {table} in {database}"), || {
        let note: Value = serde_json::from_slice(&fs::read(&path).unwrap_or_default()).unwrap_or_default();
        note["durable"].as_array().is_some_and(|entries| entries.iter().any(is_page))
    });
}

fn the_server_may_remove_pages(pair: &Pair) {
    let token = pair.bench.token();
    let clones = pair.clones("n2");
    pair.shell("n1", CREATE);
    table_with_backup(pair, "checkpointed");
    for (database, table) in [("postgres", "rewritten"), ("scratch", "pg_proc"), ("copied", "pg_proc")] {
        until_tracked(pair, database, table);
    }
    for (step, script) in [REMOVE, DISCARD].iter().enumerate() {
        pair.shell("n1", script);
        for node in &NODES[..2] {
            assert_stays_intact(pair, node, &format!("{node}_{step}"));
        }
    }
    assert_eq!((pair.bench.token(), pair.clones("n2")), (token, clones));
}

fn a_write_from_the_servers_namespace_is_detected(pair: &Pair) {
    let file = table_with_backup(pair, "live");
    let overwrite = || {
        let clones = pair.clones("n2");
        pair.bench
            .ctl("n2", &["exec", "testpkg1", "--", "cp", "/run/database/backup", &format!("/run/database/{file}")]);
        pair.bench.until("n2 is cloned", || pair.clones("n2") > clones);
        pair.is_whole_with("n1");
    };
    overwrite();
    // The clone's WAL does not mention the file.
    until_tracked(pair, "postgres", "live");
    overwrite();
}

fn a_write_at_the_moment_of_a_crash_is_detected(pair: &Pair) {
    let lab = &pair.bench.lab;
    let commits = Database::directory(lab.place("n2")).join("pg_xact/0000");
    let backup = fs::read(&commits).unwrap();
    table_with_backup(pair, "crashed");
    lab.power_off("n2").unwrap();
    fs::write(commits, backup).unwrap();
    until_copy(&pair.bench, "n2", "stopped", "stale");
    assert!(is_cloned_first(pair, || _ = lab.power_on("n2").unwrap()));
}

/// Restores the backup on the halted primary n1, and runs a statement there. By default, the stop would recycle its WAL.
/// `ALTER SYSTEM` removes the comments from pkgctl's settings.
fn restore_and_run_by_hand(pair: &Pair, table: &str, sql: &str) {
    let file = table_with_backup(pair, table);
    pair.halt();
    let start = "rm main/standby.signal; pg_ctl start -w -D main -l manual.log -o --synchronous_standby_names=";
    pair.shell(
        "n1",
        &format!("cp backup {file}; {start}; psql -c '{sql}' -c 'ALTER SYSTEM SET jit = off' -c 'SELECT pg_switch_wal()'; pg_ctl stop -D main"),
    );
}

fn commits_on_an_outdated_primary_need_a_decision(pair: &Pair) {
    pair.move_to("n1");
    restore_and_run_by_hand(pair, "forked", "INSERT INTO forked VALUES (3), (4)");
    assert_ne!(pair.ctl("run testpkg1").0, 0);
    pair.until_reported("n1", "problem", "commits that were made outside pkgctl");
    expect(pair.ctl("replica rebuild testpkg1 --node n1"), 0, "in sync");
    pair.is_whole_with("n2");
}

fn a_manual_start_does_not_hide_a_write(pair: &Pair) {
    pair.sql("n1", "ALTER SYSTEM SET wal_compression = on").unwrap();
    // The query sets hint bits, which gives the page a new LSN.
    restore_and_run_by_hand(pair, "manual", "TABLE manual");
    // A start without the replica would make it stale, and later replicate the damage to it.
    pair.bench.lab.power_off("n2").unwrap();
    assert_eq!(pair.ctl("run testpkg1 --no-wait").0, 0);
    pair.until_reported("n1", "activity", "waiting for an in-sync replica");
    pair.bench.lab.power_on("n2").unwrap();
    pair.is_whole_with("n2");
    let settings = pair.shell("n1", "grep -E '^(wal_keep_size|wal_compression|jit|pkgctl)' main/postgresql.auto.conf");
    assert_eq!(settings.trim(), "wal_compression = 'on'\njit = 'off'");
}

#[lab]
fn an_outdated_file_is_detected_by_its_contents() {
    let Some(pair) = Pair::new("") else { return };
    the_server_may_remove_pages(&pair);
    a_write_from_the_servers_namespace_is_detected(&pair);
    a_write_at_the_moment_of_a_crash_is_detected(&pair);
    let file = table_with_backup(&pair, "checksummed");
    let checksums = "pg_checksums --disable -D main; pg_checksums --enable -D main";
    assert!(is_cloned_after_halt(&pair, &format!("cp backup {file}; {checksums}")));
    a_manual_start_does_not_hide_a_write(&pair);
    commits_on_an_outdated_primary_need_a_decision(&pair);
    for table in ["live", "crashed", "checksummed", "manual", "forked"] {
        assert_eq!(pair.sql("n2", &format!("SELECT count(*) FROM {table}")).as_deref(), Ok("2"), "{table}");
    }
}
