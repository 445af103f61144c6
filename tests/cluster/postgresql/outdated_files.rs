//! An older version of a data file returns in a way that neither file times nor fanotify reveal.

use std::fs;

use pkgctl::lab::Database;

use super::overwrites::table_with_backup;
use super::restores::{assert_stays_intact, is_cloned_after_halt, is_cloned_first};
use super::{NODES, Pair, until_copy};
use crate::updates::expect;

const CREATE: &str = "for table in dropped emptied shrunk refilled rewritten unlogged; do
        psql -c \"CREATE TABLE $table (id serial PRIMARY KEY); CREATE INDEX ON $table USING hash (id);
            INSERT INTO $table SELECT FROM generate_series(1, 2000)\"
    done
    createdb scratch";
const REMOVE: &str = "psql -v ON_ERROR_STOP=1 <<END
    SET wal_compression = on;
    BEGIN; SAVEPOINT nested; DROP TABLE dropped; COMMIT;
    TRUNCATE emptied RESTART IDENTITY;
    DELETE FROM shrunk WHERE id > 10; VACUUM shrunk;
    DELETE FROM refilled; VACUUM (TRUNCATE false) refilled; INSERT INTO refilled SELECT FROM generate_series(1, 2000);
    VACUUM FULL rewritten;
    ALTER TABLE unlogged SET UNLOGGED;
END";
const DISCARD: &str = "psql scratch -c 'CREATE TABLE unwritten AS SELECT 1'; dropdb scratch
    psql -c 'BEGIN; CREATE TABLE undone AS SELECT 1; CHECKPOINT; ROLLBACK'";

fn the_server_may_remove_pages(pair: &Pair) {
    let token = pair.bench.token();
    let clones = pair.clones("n2");
    pair.shell("n1", CREATE);
    table_with_backup(pair, "checkpointed");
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
    let (_, number) = file.rsplit_once('/').unwrap();
    let note = Database::directory(pair.bench.lab.place("n2")).with_file_name("main.pkgctl/last-changes");
    let entry = format!("\"number\":{number}}}");
    pair.bench
        .until("the baseline covers the file", || fs::read_to_string(&note).is_ok_and(|note| note.contains(&entry)));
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
fn restore_and_run_by_hand(pair: &Pair, table: &str, sql: &str) {
    let file = table_with_backup(pair, table);
    pair.halt();
    let start = "rm main/standby.signal; pg_ctl start -w -D main -l manual.log -o --synchronous_standby_names=";
    pair.shell(
        "n1",
        &format!("cp backup {file}; {start}; psql -c '{sql}' -c 'SELECT pg_switch_wal()'; pg_ctl stop -D main"),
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
    pair.until_reported("n1", "activity", "delete pgsql_tmp.overwritten in its data directory");
    pair.bench.lab.power_on("n2").unwrap();
    pair.is_whole_with("n2");
    pair.shell("n1", "grep wal_compression main/postgresql.auto.conf && ! grep -e wal_keep_size -e compression=off main/postgresql.auto.conf");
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
