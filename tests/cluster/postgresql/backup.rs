//! Runs the examples of the backup and restore guides with pgBackRest. Only names, paths and the time are replaced.

use std::fs::{self, Permissions};
use std::os::unix::fs::PermissionsExt;
use std::path::Path;

use pkgctl::lab::Database;
use tempfile::TempDir;

use super::standbys::{begin_adoption, inodes, stop_copy};
use super::starts::batch_job;
use crate::support::bench::{PATIENCE, PKGCTL};
use crate::support::machine::LOST;
use crate::support::postgresql::{Pair, until_copy};
use crate::support::repository;

const GUIDE: &str = concat!(
    include_str!("../../../docs/guides/postgresql-backup.md"),
    include_str!("../../../docs/guides/postgresql-restore.md"),
);

/// The nodes share this machine's filesystem, except for `/run`.
const PER_NODE: &str = "lock-path=/run/postgresql/lock\nspool-path=/run/postgresql/spool\nlog-level-file=off\n";

fn example(heading: &str, language: &str) -> &'static str {
    repository::example(GUIDE, heading, language)
}

struct Reader {
    pair: Pair,
    /// Holds the repository and the configuration files.
    shared: TempDir,
}

impl Reader {
    fn new() -> Option<Self> {
        let is_packaged = Database::find().is_some_and(|database| database.program("").starts_with("/usr/lib/"));
        if !(is_packaged && Path::new("/usr/bin/pgbackrest").exists() && nix::unistd::geteuid().is_root()) {
            test_support::skip!("the guide needs root, and Debian's PostgreSQL and pgBackRest");
            return None;
        }
        let shared = TempDir::with_prefix("pkgctl-backup-").unwrap();
        fs::set_permissions(&shared, Permissions::from_mode(0o1777)).unwrap();
        Some(Self { pair: Pair::with("vm", "", |spec| spec)?, shared })
    }

    /// Replaces the guide's names and paths with the lab's.
    fn adapt(&self, text: &str) -> String {
        let shared = self.shared.path().display();
        text.replace("pgbackrest --", &format!("pgbackrest --config={shared}/pgbackrest.conf --"))
            .replace("/mnt/backup", &format!("{shared}/repository"))
            .replace("/var/lib/postgresql/15/main", "/run/database/main")
            .replace("pg_ctlcluster 15 main", "runuser -u postgres -- pg_ctl -D /run/database/main -o -i")
            .replace(" db", " testpkg1")
    }

    fn run(&self, node: &str, commands: &str) -> String {
        let lab = &self.pair.bench.lab;
        let script = format!(
            "cd {}; PATH=/run/database-bin:$PATH:/usr/sbin; pkgctl() {{ {PKGCTL} --root {} \"$@\"; }}\n{}",
            self.shared.path().display(),
            lab.place(node).disk.display(),
            self.adapt(commands)
        );
        let ran = lab.run_in(node, &["sh", "-exc", &script], PATIENCE * 2).unwrap();
        assert!(ran.success(), "on {node}: {}{}", ran.stderr, ran.stdout);
        ran.stdout
    }

    fn pgbackrest(&self, node: &str, command: &str) -> String {
        self.run(node, &format!("runuser -u postgres -- pgbackrest --stanza=main {command}"))
    }

    fn set_up_archiving(&self) {
        let [config, settings] = ["ini", "toml"].map(|language| self.adapt(example("Archive the WAL", language)));
        let definition = self.pair.database.definition("testpkg1", &["n1", "n2"], &settings);
        fs::write(self.shared.path().join("pgbackrest.conf"), config + PER_NODE).unwrap();
        fs::write(self.shared.path().join("testpkg1.toml"), definition).unwrap();
        self.run("n1", example("Archive the WAL", "sh"));
    }

    /// Runs the cron job on both nodes, and returns the number of backups in the repository.
    fn back_up(&self) -> usize {
        let job: Vec<&str> = example("Back up", "crontab").splitn(7, ' ').collect();
        for node in ["n1", "n2"] {
            self.run(node, &format!("runuser -u {} -- sh <<'END'\n{}END", job[5], job[6]));
        }
        self.pgbackrest("n1", "info").matches("full backup:").count()
    }

    fn fail_over(&self, from: &str, to: &str) {
        self.pair.bench.lab.power_off(from).unwrap();
        self.pair.is_served_by(to);
        self.pair.bench.lab.power_on(from).unwrap();
        until_copy(&self.pair.bench, from, "replica", "in_sync");
    }
}

#[lab]
fn the_guide_restores_every_commit_across_failovers() {
    let Some(reader) = Reader::new() else { return };
    let pair = &reader.pair;
    let sql = |node, sql| pair.sql(node, sql).unwrap();
    // Every acknowledged write then precedes the target of the restore.
    let refuse_writes = "ALTER TABLE writes ADD CONSTRAINT closed CHECK (false) NOT VALID";
    reader.set_up_archiving();
    pair.is_whole_with("n2");
    assert_eq!(reader.back_up(), 1);

    // Archiving fails on n2 until it reboots.
    reader.pgbackrest("n2", "stop");
    for _ in 0..3 {
        pair.is_served_by("n2");
        sql("n2", "SELECT pg_switch_wal()");
    }
    assert_eq!(sql("n2", "SELECT count(*) >= 3 FROM pg_ls_archive_statusdir() WHERE name LIKE '%.ready'"), "t");
    reader.fail_over("n2", "n1");

    sql("n1", refuse_writes);
    let target = sql("n1", "SELECT now()");
    sql("n1", "DROP TABLE writes");
    reader.run("n1", &example("Restore to a point in time", "sh").replace("2026-03-14 09:26:00+00", &target));
    sql("n1", "ALTER TABLE writes DROP CONSTRAINT closed");
    pair.is_whole_with("n1");
    reader.fail_over("n1", "n2");

    sql("n2", refuse_writes);
    reader.pgbackrest("n2", "check");
    reader.run("n3", example("Restore without pkgctl", "sh"));
    pair.bench.until("the restored server commits", || pair.sql("n3", "CREATE TABLE independent ()").is_ok());
    let restored = (pair.bench.lab.address("n3"), 5432).into();
    assert_eq!(pair.database.lost_writes(&pair.bench.lab, restored, &pair.writer), Ok(0), "{LOST}");

    pair.bench.ctl("n3", &["move", "testpkg1", "--to", "n1"]);
    pair.bench.until("n2 follows", || pair.sql("n2", "SELECT pg_is_in_recovery()").as_deref() == Ok("t"));
    assert_eq!(reader.back_up(), 2);
}

#[lab]
fn the_adoption_of_a_restored_backup_survives_a_power_loss() {
    let Some(reader) = Reader::new() else { return };
    let pair = &reader.pair;
    reader.set_up_archiving();
    pair.is_whole_with("n2");
    // The files cannot be checked until the job ends, so the power loss is certain to interrupt the adoption.
    let _job = batch_job(pair, "n2", "n1");
    assert_eq!(reader.back_up(), 1);
    pair.sql("n2", "CREATE TABLE orders AS SELECT 1").unwrap();

    stop_copy(pair, "n1");
    reader.pgbackrest("n1", "--delta --type=standby restore");
    let before = inodes(pair, "n1");
    begin_adoption(pair, "n1");
    pair.until_reported("n1", "activity", "to check its files");
    pair.bench.lab.power_off("n1").unwrap();
    let end_job = "SELECT pg_terminate_backend(pid) FROM pg_stat_activity WHERE wait_event = 'PgSleep'";
    pair.sql("n2", &format!("{end_job}; CHECKPOINT")).unwrap();
    pair.bench.lab.power_on("n1").unwrap();

    pair.is_whole_with("n2");
    pair.move_to("n1");
    assert_eq!(pair.sql("n1", "TABLE orders").as_deref(), Ok("1"));
    assert_eq!(inodes(pair, "n1"), before);
}

#[lab]
fn the_guides_verification_tells_a_damaged_backup_from_a_good_one() {
    let Some(reader) = Reader::new() else { return };
    reader.set_up_archiving();
    reader.pair.is_whole_with("n2");
    assert_eq!(reader.back_up(), 1);
    let guide = include_str!("../../../docs/guides/postgresql-add-replica.md");
    let verify = guide.lines().find_map(|line| line.strip_prefix("n3# ").filter(|it| it.contains(" verify "))).unwrap();
    let output = reader.run("n3", verify);
    assert!(output.contains("status: ok"), "{output}");

    reader.run("n3", "echo damage >$(find repository/backup -path '*/pg_data/*' -type f -size +0 | head -n 1)");
    let output = reader.run("n3", verify);
    assert!(output.contains("status: error"), "{output}");
}
