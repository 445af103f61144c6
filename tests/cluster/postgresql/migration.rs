//! An existing server moves in: its configuration files, passwords and version, and dumps from its new replica.

use std::fs;

use pkgctl::lab::Database;
use serde_json::{Value, json};

use crate::support::bench::{Bench, PATIENCE};
use crate::support::commands::{expect, run};
use crate::support::postgresql::tools::{archive, shell};
use crate::support::postgresql::{NODES, Pair, cluster, copy, until_copy};
use crate::support::repository::example;

const GUIDE: &str = include_str!("../../../docs/guides/postgresql.md");
const BACKUP_GUIDE: &str = include_str!("../../../docs/guides/postgresql-backup.md");
const SEED: &str = "replica seed testpkg1 --from n1";
const REBUILD: &str = "replica rebuild testpkg1 --node n2";
const INITDB: &str = "initdb --no-sync --auth-local=peer --auth-host=md5 --wal-segsize=1 -D main\n";
const START: &str = "pg_ctl start -D main -l server.log -o --unix_socket_directories=/run/postgresql\n";
const DEBIAN_LAYOUT: &str = r#"
mkdir -p etc/conf.d
mv main/postgresql.conf main/pg_hba.conf main/pg_ident.conf etc
echo "include_dir = 'conf.d'" >>etc/postgresql.conf
echo auto >etc/start.conf
"#;

fn init(bench: &Bench, definition: &str, options: &str) {
    let file = bench.lab.scratch().join("testpkg1.toml");
    fs::write(&file, definition).unwrap();
    expect(run(bench, "n3", &format!("init testpkg1{options} -f {}", file.display())), 0, "");
}

/// Runs the printed command on n2. The lab has no SSH server, so the output of its remote part passes through a file.
fn copy_files(bench: &Bench, database: &Database, command: &str) {
    let (remote, local) = command.split_once(" | ").unwrap();
    let packed = format!("{}/files.tar", archive(bench));
    shell(bench, database, "n1", &format!("ssh() {{ [ $1 = n1 ]; sh -c \"$2\"; }}; {remote} >{packed}"));
    let (local, reload) = local.split_once(" && pkgctl ").unwrap();
    shell(bench, database, "n2", &format!("cat {packed} | {local}"));
    expect(run(bench, "n3", reload), 0, "");
}

fn move_to(bench: &Bench, node: &str, from: &str) {
    expect(run(bench, "n3", &format!("move testpkg1 --to {node}")), 0, node);
    until_copy(bench, from, "replica", "in_sync");
}

#[lab]
fn a_rebuild_names_the_files_that_differ_and_its_command_makes_them_equal() {
    let Some((bench, database)) = cluster("vm", |spec| spec) else { return };
    let on = |node: &str, script: &str| shell(&bench, &database, node, script);
    on("n1", &format!("{INITDB}{DEBIAN_LAYOUT}"));
    on("n1", "echo 'host all all samenet trust' >>etc/pg_hba.conf; echo 'max_connections = 120' >etc/conf.d/app.conf");
    on("n2", &format!("{INITDB}{DEBIAN_LAYOUT}"));
    on("n2", "echo '# a comment' >>etc/postgresql.conf; echo 'work_mem = 1MB' >etc/conf.d/small.conf");
    init(&bench, &database.definition("testpkg1", &NODES[..2], "config = '/run/database/etc'\n"), "");
    expect(run(&bench, "n3", SEED), 0, "");

    let (code, said) = run(&bench, "n3", &format!("{REBUILD} --json"));
    assert_eq!(code, 0, "{said}");
    let result: Value = said.lines().find_map(|line| serde_json::from_str(line).ok()).unwrap();
    let files = &result["configuration_files"];
    assert_eq!(files["changed"], json!(["/run/database/etc/pg_hba.conf"]), "{said}");
    assert_eq!(files["missing"], json!(["/run/database/etc/conf.d/app.conf"]));
    assert_eq!(files["extra"], json!(["/run/database/etc/conf.d/small.conf"]));
    let command = files["command"].as_str().unwrap();
    expect(run(&bench, "n3", REBUILD), 0, command);
    expect(run(&bench, "n3", "doctor"), 1, command);

    // The difference refuses no move, and pkgctl leaves the files alone.
    move_to(&bench, "n2", "n1");
    assert!(database.sql(&bench.lab, Database::address(), "SELECT").unwrap_err().contains("pg_hba.conf"));
    move_to(&bench, "n1", "n2");

    copy_files(&bench, &database, command);
    on("n2", "test -e etc/pg_hba.conf.~1~; test -e etc/conf.d/small.conf.unused");
    bench.until_observed("the files match", || copy(&bench, "n2"), |it| it["configuration_files"]["status"] == "equal");
    move_to(&bench, "n2", "n1");
    assert_eq!(database.sql(&bench.lab, Database::address(), "SHOW max_connections").as_deref(), Ok("120"));
}

#[lab]
fn a_rule_that_locks_out_md5_passwords_is_reported_and_the_guides_rule_accepts_both_kinds() {
    const ROLES: &str = r#"psql -c "SET password_encryption = 'scram-sha-256'; CREATE USER modern PASSWORD 'secret'" \
        -c "SET password_encryption = md5; CREATE USER legacy PASSWORD 'secret'""#;
    const WARNING: &str = "locks out roles with an MD5 password: 'legacy'";
    let Some((bench, database)) = cluster("vm", |spec| spec) else { return };
    let on_n1 = |script: &str| shell(&bench, &database, "n1", script);
    let logs_in =
        |role: &str| on_n1(&format!("PGPASSWORD=secret psql -h 127.0.0.1 -U {role} -Atc 'SELECT 1' || :")) == "1";
    let rule = GUIDE.lines().find(|line| line.starts_with("hba = ")).unwrap().replace("10.0.0.0/24", "127.0.0.1/32");
    let definition = |rule: &str| database.definition("testpkg1", &NODES[..2], rule);
    on_n1(&format!("{INITDB}{START}{ROLES}"));
    init(&bench, &definition(&rule.replace("md5", "scram-sha-256")), "");
    expect(run(&bench, "n3", "check testpkg1"), 0, WARNING);
    on_n1("pg_ctl stop -D main");
    expect(run(&bench, "n3", "check testpkg1"), 0, "no server runs");

    expect(run(&bench, "n3", SEED), 0, WARNING);
    assert!(logs_in("modern") && !logs_in("legacy"));

    until_copy(&bench, "n2", "replica", "in_sync");
    init(&bench, &definition(&rule), " --update");
    assert!(logs_in("modern") && logs_in("legacy"));
    assert!(!run(&bench, "n3", "check testpkg1").1.contains("MD5"));

    // The server's log is where the guide says.
    assert!(GUIDE.contains("`pkgctl logs db`"));
    expect(run(&bench, "n3", "logs testpkg1 --node n1"), 0, "password authentication failed for user \"legacy\"");
}

#[lab]
fn a_takeover_is_refused_while_it_would_open_a_copy_to_another_network() {
    const REFUSAL: &str = "would admit clients in 192.0.2.0/24 that listen_addresses = 'localhost' keeps out";
    const WIDE: &str = "echo 'host all all 0.0.0.0/0 md5' >>etc/pg_hba.conf\n";
    const NARROW: &str = "sed -i /0.0.0.0/d etc/pg_hba.conf";
    let Some((bench, database)) = cluster("vm", |spec| spec) else { return };
    let on = |node: &str, script: &str| shell(&bench, &database, node, script);
    for node in &NODES[..2] {
        let ran = bench.lab.run_in(node, &["ip", "address", "add", "192.0.2.1/24", "dev", "eth0"], PATIENCE).unwrap();
        assert!(ran.success(), "{}", ran.stderr);
        on(node, &format!("{INITDB}{DEBIAN_LAYOUT}{WIDE}"));
    }
    init(&bench, &database.definition("testpkg1", &NODES[..2], "config = '/run/database/etc'\n"), "");
    expect(run(&bench, "n3", SEED), 4, REFUSAL);

    on("n1", "echo \"listen_addresses = '*'\" >>etc/postgresql.conf");
    expect(run(&bench, "n3", SEED), 4, "on n2, pkgctl listens on all addresses");
    on("n2", NARROW);
    expect(run(&bench, "n3", SEED), 0, "");

    on("n2", WIDE);
    expect(run(&bench, "n3", REBUILD), 4, REFUSAL);

    // A copy that pkgctl runs is not judged again.
    on("n1", "sed -i /^listen_addresses/d etc/postgresql.conf");
    expect(run(&bench, "n3", "check testpkg1"), 1, "n1: meets the requirements");
}

#[lab]
fn an_old_version_named_by_bin_is_refused_before_anything_is_stopped() {
    const PROGRAMS: &str = "mkdir bin; ln -s /run/database-bin/* bin\n";
    const OLD: &str = "rm bin/postgres; printf '#!/bin/sh\\necho \"postgres (PostgreSQL) 13.23\"\\n' >bin/postgres
        chmod +x bin/postgres\n";
    const REFUSAL: &str = "PostgreSQL 13 in /run/database/bin is not supported; the minimum is 15";
    let Some((bench, database)) = cluster("vm", |spec| spec) else { return };
    let on = |node: &str, script: &str| shell(&bench, &database, node, script);
    on("n1", PROGRAMS);
    on("n2", &format!("{PROGRAMS}{OLD}{INITDB}{START}"));
    let start_time = || on("n2", "psql -Atc 'SELECT pg_postmaster_start_time()'");
    let started = start_time();
    let definition = database.definition("testpkg1", &NODES[..2], "");
    init(&bench, &definition.replace("/run/database-bin", "/run/database/bin"), "");
    expect(run(&bench, "n3", "check testpkg1"), 1, REFUSAL);
    expect(run(&bench, "n3", "replica seed testpkg1 --from n2"), 4, REFUSAL);

    on("n1", INITDB);
    expect(run(&bench, "n3", SEED), 0, "");
    expect(run(&bench, "n3", REBUILD), 4, REFUSAL);
    expect(run(&bench, "n3", "replica adopt testpkg1 --node n2"), 4, REFUSAL);
    assert_eq!(start_time(), started);
}

/// Vacuums a table while a dump on n2 is held up in the middle of it. Returns the dump's errors and exit code.
fn dump_during_vacuum(pair: &Pair, table: &str, has_met_vacuum: impl Fn(&str) -> bool) -> String {
    let create = format!("CREATE TABLE {table} AS SELECT generate_series(1, 20000) AS id, repeat('x', 200)");
    pair.sql("n1", &create).unwrap();
    pair.until_sql("n2", &format!("SELECT count(*) FROM {table}"), "20000");
    pair.shell("n2", &format!("mkfifo {table}.go; : >{table}.result"));
    let dump = format!("pg_dump -t {table} 2>>{table}.result; echo exit $? >>{table}.result");
    let _dump = pair.spawn("n2", &format!("sh -c '({dump}) | cat {table}.go - >/dev/null'"));
    pair.until_sql("n2", "SELECT count(*) FROM pg_stat_progress_copy", "1");

    pair.sql("n1", &format!("UPDATE {table} SET id = id WHERE id < 500")).unwrap();
    // The client's open transaction can keep the first vacuum from removing the rows.
    pair.bench.until("the vacuum has reached the replica", || {
        pair.sql("n1", &format!("VACUUM {table}")).unwrap();
        has_met_vacuum(&pair.sql("n1", "SELECT pg_current_wal_insert_lsn()").unwrap())
    });
    pair.shell("n2", &format!(": >{table}.go"));
    let result = || pair.shell("n2", &format!("cat {table}.result"));
    pair.bench.until("the dump has ended", || result().contains("exit "));
    result()
}

#[lab]
fn a_dump_on_a_replica_survives_a_vacuum_with_the_guides_setting() {
    // A dump that is blocked on its output may not notice the cancellation. The replica then logs that it still waits.
    const SETTINGS: &str = "[resource.settings]\nmax_standby_streaming_delay = '1s'\ndeadlock_timeout = '1500ms'\n\
        log_recovery_conflict_waits = 'on'\n";
    let Some(pair) = Pair::admitting_all(SETTINGS) else { return };
    let is_cancelled = |_: &str| {
        let log = pair.log("n2");
        log.contains("conflict with recovery") || log.contains("recovery still waiting")
    };
    let result = dump_during_vacuum(&pair, "first", is_cancelled);
    assert!(result.contains("conflict with recovery"), "{result}");

    let advice = example(BACKUP_GUIDE, "Dump from a replica", "toml").replace("[resource.settings]\n", "");
    expect(pair.update_live(&NODES[..2], &format!("hba = ['host all all samenet trust']\n{SETTINGS}{advice}")), 0, "");
    pair.is_whole_with("n1");
    pair.until_sql("n1", "SELECT count(xmin) FROM pg_replication_slots", "1");
    let is_replayed = |position: &str| {
        pair.until_sql("n2", &format!("SELECT pg_last_wal_replay_lsn() >= '{position}'"), "t");
        true
    };
    assert_eq!(dump_during_vacuum(&pair, "second", is_replayed), "exit 0");
}
