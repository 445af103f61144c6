//! Three nodes, each with its own option file and data directory, and clients that write to `testpkg1`.

use std::collections::BTreeSet;
use std::fs;

use nix::sys::signal::Signal;
use pkgctl::lab::{CLIENT, LabNode, LabSpec, Moment, NodeProcess, floating_address};
use serde_json::{Value, json};

use super::writer::{self, Writer};
use crate::support::bench::{Bench, PATIENCE, PKGCTL, agent, lab_of};
use crate::support::commands::{expect, run};
use crate::support::postgresql::{NODES, copy};
use crate::support::shell::on;

pub const PAIR: &[&str] = &["n1", "n2"];
pub const CONFIG: &str = "/run/db/my.cnf";
pub const DATA: &str = "/run/db/data";
const SOCKET: &str = "/run/mysqld/mysqld.sock";
/// Gives a node its own `/run/db`. If it has a disk image, that is its data directory.
const SETUP: &str = r#"
[ -d /run/db ] || {
  mkdir -p /run/db "$1/data" && mount --bind "$1" /run/db
  [ ! -e "$1/image" ] || mount -o loop "$1/image" /run/db/data
  install -d -o mysql -g mysql /run/db/data
}
shift
exec "$@"
"#;

pub struct Database {
    pub writer: Writer,
    pub bench: Bench,
    pub copies: &'static [&'static str],
}

fn with_own_files(place: &LabNode) -> Vec<String> {
    let own = place.disk.join("db").display().to_string();
    ["/bin/sh", "-c", SETUP, "sh", &own].map(str::to_owned).into_iter().chain(agent(place)).collect()
}

/// Setup and administration.
impl Database {
    /// A cluster of `nodes` without a package. `lines` are added to each option file.
    pub fn cluster(profile: &str, nodes: &[&str], copies: &'static [&'static str], lines: &str) -> Option<Self> {
        if !fs::exists("/usr/bin/mariadb-backup").unwrap() || !nix::unistd::geteuid().is_root() {
            test_support::skip!("MariaDB needs root, and the packages that .ci/install installs");
            return None;
        }
        let bench = Bench::founded_in(lab_of(LabSpec::new(PKGCTL, nodes).command(with_own_files))?, nodes, profile)?;
        for node in &nodes[1..] {
            bench.join(node);
        }
        let database = Self { writer: Writer::start(&bench.lab), bench, copies };
        for node in copies {
            database.configure(node, lines);
        }
        Some(database)
    }

    /// A new database whose primary is on n1.
    pub fn start(copies: &'static [&'static str], lines: &str) -> Option<Self> {
        let database = Self::cluster("vm", &NODES, copies, lines)?;
        database.create();
        Some(database)
    }

    pub fn create(&self) {
        expect(self.init(), 0, "is stored");
        expect(self.ctl("run testpkg1"), 0, "runs on n1");
        self.sql("n1", writer::SETUP);
        assert_eq!(self.until_replicated(), "n1");
    }

    /// Writes an option file like Debian's, followed by `lines`.
    pub fn configure(&self, node: &str, lines: &str) {
        let text = format!(
            "[mysqld]\ndatadir = {DATA}\nsocket = {SOCKET}\npid-file = /run/mysqld/mysqld.pid\nbind-address = 127.0.0.1\n\
             skip-name-resolve\ntmpdir = /run/mysqld\ninnodb_log_file_size = 8M\ninnodb_buffer_pool_size = 32M\n{lines}\n"
        );
        fs::write(self.bench.lab.place(node).disk.join("db/my.cnf"), text).unwrap();
    }

    /// Stores the package. Its address is listed first, as people write it.
    pub fn init(&self) -> (i32, String) {
        let file = self.bench.lab.scratch().join("testpkg1.toml");
        let text = format!(
            "name = 'testpkg1'\nnodes = {:?}\n[[resource]]\nkind = 'ip'\naddress = '{}/24'\ndevice = 'eth0'\n\
             [[resource]]\nkind = 'mariadb'\nconfig = '{CONFIG}'\n",
            self.copies,
            floating_address(0)
        );
        fs::write(&file, text).unwrap();
        self.ctl(&format!("init testpkg1 -f {}", file.display()))
    }

    /// Runs a subcommand on the last node that is on.
    pub fn ctl(&self, line: &str) -> (i32, String) {
        let node = NODES.iter().rev().find(|node| self.bench.lab.init_pid(node).is_ok());
        run(&self.bench, node.expect("a node is on"), line)
    }

    /// A refusal is retried, because a stalled machine can make a replica stale for a moment.
    #[track_caller]
    pub fn operate(&self, line: &str) {
        let result = self.bench.until_observed(line, || json!(self.ctl(line)), |result| result[0] != 4);
        assert_eq!(result[0], 0, "{line}: {result}");
    }

    pub fn try_sql(&self, node: &str, sql: &str) -> Result<String, String> {
        let ran = self.bench.lab.run_in(node, &["mariadb", "--no-defaults", "-NS", SOCKET, "-e", sql], PATIENCE);
        let ran = ran.map_err(|error| error.to_string())?;
        if ran.success() { Ok(ran.stdout.trim().to_owned()) } else { Err(ran.stderr) }
    }

    /// Runs SQL as root on a node's server.
    #[track_caller]
    pub fn sql(&self, node: &str, sql: &str) -> String {
        self.try_sql(node, sql).unwrap()
    }

    /// Starts a server as the distribution's unit would.
    pub fn start_by_hand(&self, node: &str) {
        let options = format!("--defaults-file={CONFIG} --user=mysql");
        let install = format!("[ -d {DATA}/mysql ] || mariadb-install-db {options} --skip-test-db --skip-name-resolve");
        let start = format!("setsid /usr/sbin/mariadbd {options} </dev/null >/dev/null 2>&1 &");
        on(&self.bench, node, &format!("install -d -o mysql /run/mysqld; {install}; {start}"));
        self.bench.until("the server answers", || self.try_sql(node, "DO 0").is_ok());
    }
}

/// Faults.
impl Database {
    pub fn process(&self, node: &str) -> Option<NodeProcess> {
        let processes = self.bench.lab.processes(node).ok()?;
        processes.into_iter().find(|process| process.argv.first().is_some_and(|it| it.ends_with("mariadbd")))
    }

    #[track_caller]
    pub fn signal(&self, node: &str, signal: Signal) {
        assert!(self.process(node).expect("the server runs").send(signal).unwrap());
    }

    /// Drops the replication stream that a node receives, and nothing else.
    pub fn block_replication(&self, node: &str) {
        let chain = "chain input { type filter hook input priority 0; iif != lo tcp sport 3306 drop; }";
        on(&self.bench, node, &format!("nft 'table inet test {{ {chain}; }}'"));
    }

    pub fn restore_replication(&self, node: &str) {
        on(&self.bench, node, "nft delete table inet test");
    }

    /// Gives each copy a filesystem of its own. The client mounts it too, so that a node's end does not write out its cache.
    pub fn attach_disks(&self) {
        for node in self.copies {
            let image = self.image(node);
            on(&self.bench, CLIENT, &format!("truncate -s 2G {image} && mkfs.ext4 -q {image} && mkdir /run/{node}"));
            on(&self.bench, CLIENT, &format!("mount -o loop {image} /run/{node}"));
            self.bench.lab.power_off(node).unwrap();
            self.bench.lab.power_on(node).unwrap();
            self.bench.agent_up(node);
            self.bench.wait_for_all_nodes();
        }
    }

    /// After a power-off, discards what the node's filesystem has not synced.
    pub fn drop_unsynced_data(&self, node: &str) {
        on(&self.bench, CLIENT, &format!("/usr/sbin/xfs_io -x -c shutdown /run/{node}"));
        // The filesystem stays shut down until the kernel has removed the node's mounts.
        let remount =
            format!("umount /run/{node}; mount -o loop {} /run/{node} && touch /run/{node}", self.image(node));
        let is_mounted = || self.bench.lab.run_in(CLIENT, &["sh", "-c", &remount], PATIENCE).unwrap().success();
        self.bench.until("the disk is mounted again", is_mounted);
    }

    fn image(&self, node: &str) -> String {
        self.bench.lab.place(node).disk.join("db/image").display().to_string()
    }
}

/// Observations.
impl Database {
    /// All copies, as the first node that answers sees them.
    pub fn status(&self) -> Value {
        let mut on = NODES.iter().filter(|node| self.bench.lab.init_pid(node).is_ok());
        on.find_map(|node| self.bench.get(node, "/v1/replicas")).unwrap_or_default()
    }

    pub fn copy(&self, node: &str) -> Value {
        copy(&self.bench, node)
    }

    pub fn node_with(&self, role: &str, status: &str) -> Option<&'static str> {
        let all = self.status();
        let copy = all.as_array()?.iter().find(|copy| copy["role"] == role && copy["status"] == status)?;
        self.copies.iter().copied().find(|node| copy["node"] == *node)
    }

    /// Waits until one replica is in sync, all others follow, and clients write. Returns the primary.
    #[track_caller]
    pub fn until_replicated(&self) -> &'static str {
        let is_complete = |all: &Value| {
            let count = |role: &str, status: &str| {
                let copies = all.as_array().into_iter().flatten();
                copies.filter(|it| it["role"] == role && it["status"] == status && it["problem"].is_null()).count()
            };
            let counts = [count("primary", "in_sync"), count("replica", "in_sync"), count("replica", "following")];
            counts == [1, 1, self.copies.len() - 2]
        };
        self.until_written();
        let all = self.bench.until_observed("all copies replicate", || self.status(), is_complete);
        let primary = all.as_array().unwrap().iter().find(|copy| copy["role"] == "primary").unwrap();
        self.copies.iter().copied().find(|node| primary["node"] == *node).unwrap()
    }

    /// Waits for further acknowledged writes.
    #[track_caller]
    pub fn until_written(&self) {
        let since = Moment::now();
        let observe = || if self.writer.count_since(since) >= 5 { Value::Bool(true) } else { self.status() };
        self.bench.until_observed("writes are acknowledged", observe, Value::is_boolean);
    }

    #[track_caller]
    pub fn until_problem(&self, node: &str, text: &str) {
        let has_text = |copy: &Value| copy["problem"].as_str().is_some_and(|problem| problem.contains(text));
        self.bench.until_observed(&format!("{node} reports {text}"), || self.copy(node), has_text);
    }

    /// The acknowledged rows that a node's server lacks.
    pub fn missing_on(&self, node: &str) -> Result<usize, String> {
        let acknowledged = self.writer.acknowledged();
        let rows = self.try_sql(node, "SELECT id FROM app.writes")?;
        let rows: BTreeSet<u64> = rows.lines().map(|id| id.parse().unwrap()).collect();
        Ok(acknowledged.iter().filter(|id| !rows.contains(id)).count())
    }

    /// Waits until clients write, and asserts that the primary has every acknowledged row. Returns the primary.
    #[track_caller]
    pub fn assert_nothing_lost(&self) -> &'static str {
        let found = std::cell::Cell::new(None);
        self.until_written();
        self.bench.until("the primary lists its rows", || {
            let primary = self.node_with("primary", "in_sync");
            let missing = primary.and_then(|node| self.missing_on(node).ok());
            let is_writable =
                primary.is_some_and(|node| self.try_sql(node, "SELECT @@read_only").as_deref() == Ok("0"));
            found.set(primary.zip(missing));
            is_writable && missing.is_some()
        });
        let (primary, missing) = found.get().unwrap();
        assert_eq!(missing, 0, "{primary} lacks acknowledged rows");
        primary
    }

    pub fn log(&self, node: &str) -> String {
        run(&self.bench, node, &format!("logs testpkg1 --node {node} --tail 100000000")).1
    }
}
