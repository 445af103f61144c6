//! `replica adopt` while the package runs: a standby or a restored backup joins without a clone, or is left as it is.

use std::time::Duration;

use serde_json::Value;

use crate::support::bench::Bench;
use crate::support::commands::expect;
use crate::support::postgresql::tools::archive;
use crate::support::postgresql::{NODES, Pair, copy, until_copy};

/// Admits `pg_basebackup` and `psql` from every node.
const HBA: &str = "hba = ['host replication all samenet trust', 'host all all samenet trust']\n";
const RESTORE: &str = "rm -r main; cp -a backup main";

/// Stops a node for the package, and waits until pkgctl has let go of its data.
pub(super) fn stop_copy(pair: &Pair, node: &str) {
    let bench = &pair.bench;
    bench.ctl("n3", &["stop", "testpkg1", "--node", node]);
    until_copy(bench, node, "stopped", "stale");
    bench.until("the copy has stopped", || {
        let has_stopped = |view: &Value| view["name"] == node && view["resources"].is_null();
        let is_reported =
            bench.package()["view"]["nodes"].as_array().is_some_and(|nodes| nodes.iter().any(has_stopped));
        is_reported && pair.postmaster(node).is_none()
    });
}

/// Changes with every clone, which creates new files and sets the old ones aside.
pub(super) fn inodes(pair: &Pair, node: &str) -> String {
    pair.shell(node, "stat -c '%n %i' main main/PG_VERSION; find . -maxdepth 2 -name '*.old-*' | sort")
}

pub(super) fn begin_adoption(pair: &Pair, node: &str) {
    expect(pair.ctl(&format!("replica adopt testpkg1 --node {node} --no-wait")), 0, "the data was adopted");
}

fn adopt_without_clone(pair: &Pair, node: &str) {
    let before = inodes(pair, node);
    expect(pair.ctl(&format!("replica adopt testpkg1 --node {node}")), 0, "is in sync");
    assert_eq!(inodes(pair, node), before);
}

/// The command that copies n1's database.
fn base_backup(pair: &Pair, options: &str) -> String {
    let primary = pair.bench.lab.address("n1");
    format!("pg_basebackup -d 'host={primary} sslmode=disable' --checkpoint=fast --no-sync {options}")
}

/// Makes n1 remove the WAL that was written so far. The package must have `keep_wal = '64MB'`.
fn remove_wal(pair: &Pair) {
    let needed = format!("CHECKPOINT; SELECT count(*) FROM pg_ls_waldir() WHERE name = '{}'", pair.switch_wal("n1"));
    pair.bench.until("the WAL is gone", || {
        pair.switch_wal("n1");
        pair.sql("n1", &needed).unwrap() == "0"
    });
}

fn assert_stays_stale(pair: &Pair, node: &str) {
    let status = || copy(&pair.bench, node)["status"].clone();
    pair.holds_for(Duration::from_secs(2), "the copy is stale", &Value::from("stale"), status);
}

#[lab]
fn a_streaming_standby_is_adopted_once_it_has_stopped() {
    let Some(pair) = Pair::new(HBA) else { return };
    pair.shell("n3", &format!("{}; pg_ctl start -D main -l server.log", base_backup(&pair, "-R -D main")));
    pair.sql("n1", "CREATE TABLE orders AS SELECT 1").unwrap();
    pair.shell("n3", "until psql -c 'TABLE orders'; do sleep 0.1; done");
    let before = inodes(&pair, "n3");

    expect(pair.ctl("replica adopt testpkg1 --node n3"), 4, "add it to 'nodes'");
    expect(pair.update_live(&NODES, HBA), 0, "is updated");
    pair.until_reported("n3", "problem", "`pkgctl replica adopt testpkg1 --node n3`");
    expect(pair.ctl("replica adopt testpkg1 --node n3"), 4, "a PostgreSQL server is using");

    pair.shell("n3", "pg_ctl stop -D main");
    pair.sql("n1", "INSERT INTO orders VALUES (2)").unwrap();
    adopt_without_clone(&pair, "n3");
    pair.move_to("n3");
    assert_eq!(pair.sql("n3", "SELECT count(*) FROM orders").as_deref(), Ok("2"));
    assert_eq!(inodes(&pair, "n3"), before);
}

#[lab]
fn an_incomplete_restore_never_joins() {
    let Some(pair) = Pair::new(HBA) else { return };
    let cases = [("idle", "rm"), ("written", "rm"), ("shortened", "truncate -s 8192")];
    for (table, _) in cases {
        // Autovacuum would log whole pages, from which replay would repair the file.
        let create = format!("CREATE TABLE {table} WITH (autovacuum_enabled = off) AS SELECT generate_series(1, 1000)");
        pair.sql("n1", &create).unwrap();
    }
    stop_copy(&pair, "n2");
    pair.shell("n2", &base_backup(&pair, "-D backup"));
    // Replay creates this file again, with its full size but only its last page.
    pair.sql("n1", "INSERT INTO written VALUES (0)").unwrap();
    // Newer catalog rows must not make the table or its database pass for new ones.
    pair.sql("n1", "GRANT SELECT ON written TO PUBLIC; GRANT CONNECT ON DATABASE postgres TO PUBLIC").unwrap();

    for (table, damage) in cases {
        let file = pair.sql("n1", &format!("SELECT pg_relation_filepath('{table}')")).unwrap();
        pair.shell("n2", &format!("{RESTORE}; {damage} main/{file}"));
        let before = inodes(&pair, "n2");
        begin_adoption(&pair, "n2");
        pair.until_reported("n2", "problem", &format!("{file} is missing or truncated"));
        assert_stays_stale(&pair, "n2");
        stop_copy(&pair, "n2");
        assert_eq!(inodes(&pair, "n2"), before, "{table}");
    }

    pair.shell("n2", RESTORE);
    adopt_without_clone(&pair, "n2");
    pair.move_to("n2");
    let rows = "SELECT count(*) FROM (TABLE idle UNION ALL TABLE written UNION ALL TABLE shortened) all_rows";
    assert_eq!(pair.sql("n2", rows).as_deref(), Ok("3001"));
}

#[lab]
fn a_tar_backup_joins_only_with_all_files_of_its_tablespace() {
    const UNPACK: &str = "rm -rf main space; mkdir -m 700 main space
        tar xf backup/base.tar -C main; tar xf backup/pg_wal.tar -C main/pg_wal";
    const UNPACK_TABLESPACE: &str = "tar xf backup/[0-9]*.tar -C space";
    let Some(pair) = Pair::new(HBA) else { return };
    stop_copy(&pair, "n2");
    pair.shell("n1", "mkdir space");
    pair.sql("n1", "CREATE TABLESPACE space LOCATION '/run/database/space'").unwrap();
    for table in ["idle", "written"] {
        pair.sql("n1", &format!("CREATE TABLE {table} TABLESPACE space AS SELECT generate_series(1, 1000)")).unwrap();
    }
    pair.shell("n2", &base_backup(&pair, "--format=tar -D backup"));
    // Replay creates this file again, so only the list from the adoption shows that it was missing.
    pair.sql("n1", "INSERT INTO written VALUES (0)").unwrap();

    pair.shell("n2", UNPACK);
    expect(pair.ctl("replica adopt testpkg1 --node n2"), 4, "the tablespace /run/database/space is empty or missing");

    let file = pair.sql("n1", "SELECT pg_relation_filepath('written')").unwrap();
    let in_tablespace = file.splitn(3, '/').last().unwrap();
    pair.shell("n2", &format!("{UNPACK_TABLESPACE}; rm space/{in_tablespace}"));
    begin_adoption(&pair, "n2");
    pair.until_reported("n2", "problem", &format!("{file} is missing or truncated"));
    stop_copy(&pair, "n2");

    pair.shell("n2", &format!("{UNPACK}; {UNPACK_TABLESPACE}"));
    adopt_without_clone(&pair, "n2");
    let rows = "SELECT count(*) FROM (TABLE idle UNION ALL TABLE written) all_rows";
    assert_eq!(pair.sql("n2", rows).as_deref(), Ok("2001"));
}

#[lab]
fn a_backup_may_lack_the_pages_of_a_gist_index_only_until_it_is_built() {
    let Some(pair) = Pair::new(HBA) else { return };
    stop_copy(&pair, "n2");
    pair.sql("n1", "CREATE TABLE places AS SELECT generate_series(1, 1000) AS n").unwrap();
    // Points are sorted first. Up to PostgreSQL 16, the pages of such a build keep the position 1.
    pair.sql("n1", "CREATE INDEX built ON places USING gist (point(n, n))").unwrap();
    pair.shell("n2", &base_backup(&pair, "-D backup"));
    // A build that fails at its last row leaves the same files and catalog rows as one that is still running.
    let build = "CREATE INDEX CONCURRENTLY ON places USING gist (int4range(n, n + 1 + 0 / (1000 - n)))";
    let failure = pair.sql("n1", build).unwrap_err();
    assert!(failure.contains("division by zero"), "{failure}");
    pair.sql("n1", "CHECKPOINT").unwrap();

    let file = pair.sql("n1", "SELECT pg_relation_filepath('built')").unwrap();
    pair.shell("n2", &format!("{RESTORE}; truncate -s 8192 main/{file}"));
    begin_adoption(&pair, "n2");
    pair.until_reported("n2", "problem", &format!("{file} is missing or truncated"));
    stop_copy(&pair, "n2");

    pair.shell("n2", RESTORE);
    adopt_without_clone(&pair, "n2");
}

/// The command that creates, replaces and removes files of the tables in `schema`.
fn change_files(pair: &Pair, schema: &str) -> String {
    format!(
        "psql -h {} -v ON_ERROR_STOP=1 <<'END'
            SET search_path = {schema};
            CREATE TABLE created TABLESPACE space AS SELECT generate_series(1, 1000);
            DROP TABLE dropped;
            TRUNCATE truncated;
            INSERT INTO truncated VALUES (1);
            VACUUM FULL rewritten, pg_class;
            DELETE FROM shrunk WHERE id > 1;
            VACUUM shrunk;
            CREATE DATABASE {schema};
            CHECKPOINT;\nEND",
        pair.bench.lab.address("n1")
    )
}

#[lab]
fn a_backup_joins_although_files_have_changed_during_and_after_it() {
    const SCHEMAS: [&str; 2] = ["during", "later"];
    let Some(pair) = Pair::new(HBA) else { return };
    stop_copy(&pair, "n2");
    pair.shell("n1", "mkdir space");
    pair.sql("n1", "CREATE TABLESPACE space LOCATION '/run/database/space'").unwrap();
    pair.sql("n1", "CREATE TABLE distant TABLESPACE space AS SELECT 1").unwrap();
    pair.sql("n1", "CREATE UNLOGGED TABLE unlogged AS SELECT generate_series(1, 1000)").unwrap();
    for schema in SCHEMAS {
        let tables = ["dropped", "truncated", "rewritten", "shrunk"]
            .map(|table| format!("CREATE TABLE {schema}.{table} AS SELECT generate_series(1, 1000) AS id"));
        pair.sql("n1", &format!("CREATE SCHEMA {schema}; {}", tables.join("; "))).unwrap();
    }

    // The label is the first file of the data directory to arrive.
    let backup = base_backup(&pair, "--max-rate=10M -D main");
    let changes = change_files(&pair, "during");
    pair.shell(
        "n2",
        &format!("rm -r main; {backup} & until test -e main/backup_label; do sleep 0.05; done; {changes}\nwait $!"),
    );
    pair.shell("n2", &change_files(&pair, "later"));
    adopt_without_clone(&pair, "n2");

    pair.move_to("n2");
    assert_eq!(pair.sql("n2", "TABLE distant").as_deref(), Ok("1"));
    for schema in SCHEMAS {
        for (table, rows) in [("created", "1000"), ("truncated", "1"), ("rewritten", "1000"), ("shrunk", "1")] {
            let counted = pair.sql("n2", &format!("SELECT count(*) FROM {schema}.{table}"));
            assert_eq!(counted.as_deref(), Ok(rows), "{schema}.{table}");
        }
        assert_eq!(pair.shell("n2", &format!("psql -d {schema} -Atc 'SELECT current_database()'")), schema);
    }
}

fn archiving_settings(bench: &Bench) -> String {
    let archive = archive(bench);
    format!(
        "{HBA}keep_wal = '64MB'\n[resource.settings]\narchive_mode = 'on'\n\
         restore_command = 'cp {archive}/%f %p 2>/dev/null'\n\
         archive_command = 't=$(mktemp -p {archive}) && cp %p $t && mv $t {archive}/%f'\n"
    )
}

#[lab]
fn an_old_backup_catches_up_from_the_archive_across_timelines() {
    let pair = Pair::defined_by(
        "vm",
        |spec| spec,
        |bench, database| database.definition("testpkg1", &NODES[..2], &archiving_settings(bench)),
    );
    let Some(pair) = pair else { return };
    pair.shell("n2", &base_backup(&pair, "--wal-method=none -D backup"));
    pair.sql("n1", "CREATE TABLE orders AS SELECT 1").unwrap();
    for (from, to) in [("n1", "n2"), ("n2", "n1")] {
        pair.until_archived(&pair.switch_wal(from));
        pair.move_to(to);
        pair.sql(to, "INSERT INTO orders VALUES (1)").unwrap();
    }
    stop_copy(&pair, "n2");
    remove_wal(&pair);

    pair.shell("n2", RESTORE);
    adopt_without_clone(&pair, "n2");
    pair.move_to("n2");
    assert_eq!(pair.sql("n2", "SELECT count(*) FROM orders").as_deref(), Ok("3"));
}

#[lab]
fn a_stale_copy_is_cloned_if_two_promotions_have_renamed_the_segment_that_it_needs() {
    const ARCHIVING: &str = "[resource.settings]\narchive_mode = 'on'\narchive_command = 'true'\n";
    let Some(pair) = Pair::new(ARCHIVING) else { return };
    expect(pair.update_live(&NODES, ARCHIVING), 0, "is updated");
    expect(pair.ctl("run testpkg1"), 0, "runs on n1");
    until_copy(&pair.bench, "n3", "replica", "in_sync");
    stop_copy(&pair, "n3");
    // Unlike a shutdown, a crash does not end the segment.
    for (from, to) in [("n1", "n2"), ("n2", "n1")] {
        pair.bench.lab.power_off(from).unwrap();
        until_copy(&pair.bench, to, "primary", "in_sync");
        pair.bench.lab.power_on(from).unwrap();
        until_copy(&pair.bench, from, "replica", "in_sync");
    }
    expect(pair.ctl("run testpkg1"), 0, "runs on n1");
    until_copy(&pair.bench, "n3", "replica", "in_sync");
    assert!(pair.log("n3").contains("the primary no longer has the WAL"), "{}", pair.log("n3"));
}

#[lab]
fn a_backup_whose_wal_is_gone_is_kept_until_an_operator_rebuilds_it() {
    let Some(pair) = Pair::new(&format!("{HBA}keep_wal = '64MB'\n")) else { return };
    stop_copy(&pair, "n2");
    pair.shell("n2", &format!("rm -r main; {}", base_backup(&pair, "-D main")));
    remove_wal(&pair);
    let before = inodes(&pair, "n2");

    expect(pair.ctl("replica adopt testpkg1 --node n2"), 1, "no restore_command supplies it");
    assert_eq!(inodes(&pair, "n2"), before);

    expect(pair.ctl("replica rebuild testpkg1 --node n2"), 0, "is in sync");
    assert_ne!(inodes(&pair, "n2"), before);
    pair.move_to("n2");
}

#[lab]
fn another_database_and_a_promoted_standby_are_refused_and_left_unchanged() {
    let Some(pair) = Pair::new(HBA) else { return };
    let checksum = |paths: &str| pair.shell("n2", &format!("find {paths} -type f | sort | xargs cksum | cksum"));
    stop_copy(&pair, "n2");

    pair.shell("n2", "rm -r main; initdb --no-sync -D main");
    let before = checksum("main");
    expect(pair.ctl("replica adopt testpkg1 --node n2"), 4, "holds another database");
    assert_eq!(checksum("main"), before);

    let promote = "pg_ctl start -D main -l server.log -o --synchronous_standby_names=; pg_ctl promote -D main
        psql -c 'CREATE TABLE precious AS SELECT 1'; pg_ctl stop -D main";
    pair.shell("n2", &format!("rm -r main; {}; {promote}", base_backup(&pair, "-R -D main")));
    let data = || (inodes(&pair, "n2"), checksum("main/base main/global main/pg_xact main/pg_wal"));
    let before = data();
    begin_adoption(&pair, "n2");
    pair.until_reported("n2", "problem", "commits");
    assert_stays_stale(&pair, "n2");
    assert_eq!(data(), before);
    pair.is_served_by("n1");
}

#[lab]
fn a_large_backup_is_adopted_without_a_clone_and_its_traffic_is_printed() {
    /// Each row has a page of its own, so 2 GB of data need little WAL.
    const ROWS: u64 = 1 << 18;
    const BATCHES: u64 = 16;
    let Some(pair) = Pair::new(HBA) else { return };
    let number = |script: &str| pair.shell("n2", script).parse::<f64>().unwrap();
    let received = || number("awk '$1 == \"eth0:\" { print $2 }' /proc/net/dev");
    stop_copy(&pair, "n2");
    pair.sql("n1", "CREATE TABLE large (filler text) WITH (fillfactor = 10, autovacuum_enabled = off)").unwrap();
    let insert = format!("INSERT INTO large SELECT repeat('x', 500) FROM generate_series(1, {})", ROWS / BATCHES);
    for _ in 0..BATCHES {
        pair.sql("n1", &format!("{insert}; CHECKPOINT")).unwrap();
    }
    pair.shell("n2", &format!("rm -r main; {}", base_backup(&pair, "-D main")));
    pair.sql("n1", "INSERT INTO large VALUES ('after the backup')").unwrap();
    let data = number("du -sb main/base | cut -f 1");

    let before = received();
    adopt_without_clone(&pair, "n2");
    let traffic = received() - before;
    let share = 100.0 * traffic / data;
    eprintln!("n2 received {:.1} MB to adopt {:.0} MB of data: {share:.2} %", traffic / 1e6, data / 1e6);
    pair.until_sql("n2", "SELECT count(*) FROM large", &(ROWS + 1).to_string());
}
