//! `replica seed` on a database that is already in use.

use std::fs;

use pkgctl::lab::Database;

use crate::support::bench::Bench;
use crate::support::commands::{expect, run};
use crate::support::postgresql::tools::{archive, shell};
use crate::support::postgresql::{NODES, Pair, cluster};

const SEED: [&str; 5] = ["replica", "seed", "testpkg1", "--from", "n1"];
const EXISTING: &str = r#"
initdb --no-sync --auth-local=peer --auth-host=scram-sha-256 --wal-segsize=1 -D main
echo "ARCHIVE = '$ARCHIVE'" >main/environment
cat >>main/postgresql.conf <<'END'
wal_level = logical
max_slot_wal_keep_size = -1
unix_socket_directories = '/run/postgresql,/run/database/main'
archive_mode = on
archive_command = 'cp %p ${ARCHIVE:?}/%f'
END
pg_ctl start -D main -l server.log
psql -c "CREATE UNLOGGED TABLE unlogged AS SELECT generate_series(1, 1000)" \
     -c "SELECT pg_create_logical_replication_slot('changes', 'test_decoding')" \
     -c "SELECT pg_create_physical_replication_slot('barman', true)"
"#;

/// Settings that prevent a seed. Each begins with the name that the error must contain.
const OBSTACLES: [&str; 6] = [
    "wal_level = minimal\nmax_wal_senders = 0\narchive_mode = off",
    "max_wal_senders = 1",
    "max_replication_slots = 2",
    "recovery_min_apply_delay = 1h",
    "archive_cleanup_command = true",
    "shared_buffers = plenty",
];

fn obstacles_are_found_while_the_server_runs(bench: &Bench, database: &Database) {
    let on_n1 = |script: &str| shell(bench, database, "n1", script);
    let start_time = || on_n1("psql -Atc 'SELECT pg_postmaster_start_time()'");
    let started = start_time();
    on_n1("chmod 555 .");
    expect(bench.try_ctl("n3", &SEED), 4, "/run/database");
    on_n1("chmod 755 .");
    for lines in OBSTACLES {
        let name = lines.split(' ').next().unwrap();
        on_n1(&format!("echo '{lines}' >main/postgresql.auto.conf"));
        expect(bench.try_ctl("n3", &SEED), 4, name);
    }
    on_n1(": >main/postgresql.auto.conf");
    assert_eq!(start_time(), started);
}

#[lab]
fn a_seed_is_checked_first_and_keeps_unlogged_tables_slots_and_archiving() {
    let Some((bench, database)) = cluster("vm", |spec| spec) else { return };
    shell(&bench, &database, "n1", &format!("export ARCHIVE={}{EXISTING}", archive(&bench)));
    let file = bench.lab.scratch().join("testpkg1.toml");
    fs::write(&file, database.definition("testpkg1", &NODES[..2], "keep_wal = '64MB'\n")).unwrap();
    bench.ctl("n3", &["init", "testpkg1", "-f", file.to_str().unwrap()]);
    obstacles_are_found_while_the_server_runs(&bench, &database);

    shell(&bench, &database, "n1", "pg_ctl stop -D main");
    bench.ctl("n3", &SEED);
    let pair = Pair::serving(bench, database);
    assert_eq!(pair.sql("n1", "SELECT count(*) FROM unlogged").as_deref(), Ok("1000"));
    pair.until_archived(&pair.switch_wal("n1"));

    // The slots hold more WAL than keep_wal.
    assert_eq!(pair.sql("n1", "SHOW max_slot_wal_keep_size").as_deref(), Ok("-1"));
    pair.sql("n1", "SELECT pg_create_restore_point('filler'), pg_switch_wal() FROM generate_series(1, 70)").unwrap();
    pair.sql("n1", "CHECKPOINT").unwrap();
    let slots = "SELECT count(*) FROM pg_replication_slots WHERE NOT temporary";
    assert_eq!(pair.sql("n1", &format!("{slots} AND wal_status IN ('reserved', 'extended')")).as_deref(), Ok("2"));

    // A move loses both slots, says so, and leaves none behind to fill the disk.
    pair.is_whole_with("n1");
    pair.until_reported("n2", "lost_slots", "changes");
    for command in ["doctor", "move testpkg1 --to n2"] {
        let (_, said) = pair.ctl(command);
        assert!(said.contains("changes") && said.contains("barman"), "{command}: {said}");
    }
    pair.is_whole_with("n2");
    pair.until_sql("n1", slots, "0");
    pair.until_archived(&pair.switch_wal("n2"));

    // Once the package runs, doctor objects to the same settings.
    pair.shell("n1", &format!("echo '{}' >>main/postgresql.conf", OBSTACLES[1..5].join("\n")));
    let verdict = pair.ctl("doctor");
    for line in &OBSTACLES[1..5] {
        expect(verdict.clone(), 1, line.split(' ').next().unwrap());
    }
}

#[lab]
fn a_seed_is_refused_if_another_copy_has_more_and_never_starts_another_copy() {
    let Some((bench, database)) = cluster("vm", |spec| spec) else { return };
    let backup = archive(&bench);
    let on = |node: &str, script: &str| shell(&bench, &database, node, script);
    on(
        "n2",
        &format!(
            "initdb --no-sync --auth-local=peer --wal-segsize=1 -D main && pg_ctl start -D main -l server.log && \
             pg_ctl stop -D main && cp -a main {backup}/main && pg_ctl start -D main -l server.log && \
             psql -c 'CREATE TABLE orders AS SELECT 1'"
        ),
    );
    on("n1", &format!("cp -a {backup}/main main"));
    let file = bench.lab.scratch().join("testpkg1.toml");
    fs::write(&file, database.definition("testpkg1", &NODES[..2], "")).unwrap();
    bench.ctl("n3", &["init", "testpkg1", "-f", file.to_str().unwrap()]);
    let refusal = "the copy on n2 has data that n1 may lack";
    expect(bench.try_ctl("n3", &SEED), 4, refusal);
    on("n2", "pg_ctl stop -D main");
    expect(bench.try_ctl("n3", &SEED), 4, refusal);

    expect(run(&bench, "n3", "replica seed testpkg1 --from n2"), 0, "runs on n2");
    expect(run(&bench, "n3", "replica rebuild testpkg1 --node n1"), 0, "");
    expect(bench.try_ctl("n3", &SEED), 4, "--accept-loss");
}
