//! Backups and maintenance that change no data cause no failover and no clone.

use super::readiness::listed_file;
use super::restores::{assert_stays_intact, is_cloned_after_halt};
use crate::support::commands::expect;
use crate::support::postgresql::{NODES, Pair};

/// Reads every file, and then puts all times back, as `pax -t` does.
const BACKUP: &str = "tar --atime-preserve -cf backup.tar main space || test $? = 1
    find main space -ignore_readdir_race -exec touch -c -d yesterday {} +";

/// The limit on the size of its output kills the program.
const CANCELLED_CHECKSUMS: &str = "pg_checksums --disable -D main
    (ulimit -c 0; ulimit -f 4; pg_checksums --enable --verbose -D main >checksums.log 2>&1) || true
    pg_controldata main | grep -q 'checksum version: *0'";

fn on_both_nodes(pair: &Pair, script: &str) {
    for node in &NODES[..2] {
        pair.shell(node, script);
    }
}

fn a_backup_has_no_effect(pair: &Pair) {
    let token = pair.bench.token();
    on_both_nodes(pair, BACKUP);
    for node in &NODES[..2] {
        assert_stays_intact(pair, node, node);
    }
    assert_eq!(pair.bench.token(), token);
}

fn both_copies_start_after_offline_work(pair: &Pair, file: &str) {
    pair.halt();
    on_both_nodes(pair, &format!("{CANCELLED_CHECKSUMS}; {BACKUP}; touch {file}"));
    expect(pair.ctl("run testpkg1"), 0, "runs on n1");
    pair.is_whole_with("n1");
}

fn both_copies_start_after_a_power_loss_and_chown(pair: &Pair) {
    let lab = &pair.bench.lab;
    for node in &NODES[..2] {
        lab.power_off(node).unwrap();
    }
    for node in &NODES[..2] {
        let data = pkgctl::lab::Database::directory(lab.place(node));
        let chown = std::process::Command::new("chown").args(["-R", "--reference"]).args([&data, &data]).status();
        assert!(chown.unwrap().success());
    }
    lab.power_on("n1").unwrap();
    pair.is_served_by("n1");
    lab.power_on("n2").unwrap();
    pair.is_whole_with("n1");
}

#[lab]
fn backups_new_file_times_and_cancelled_checksums_cost_no_copy() {
    let Some(pair) = Pair::new("") else { return };
    on_both_nodes(&pair, "mkdir space");
    pair.sql("n1", "CREATE TABLESPACE space LOCATION '/run/database/space'").unwrap();
    pair.sql("n1", "CREATE TABLE orders TABLESPACE space AS SELECT 1; CHECKPOINT").unwrap();
    pair.until_sql("n2", "TABLE orders", "1");
    let file = listed_file(&pair, "n2", "orders");
    a_backup_has_no_effect(&pair);
    both_copies_start_after_offline_work(&pair, &file);
    both_copies_start_after_a_power_loss_and_chown(&pair);
    assert_eq!((pair.clones("n1"), pair.clones("n2")), (0, 1));

    // 0.5.0 wrote the same list when it found an outdated file.
    let mark = format!("echo {} >main/pgsql_tmp.overwritten", file.trim_start_matches("main/"));
    assert!(is_cloned_after_halt(&pair, &mark), "a copy that is marked as damaged");
}
