//! The server's options: those in the administrator's files, and those that pkgctl adds.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};
use std::process::Command;

use anyhow::{Context, Result, ensure};

use crate::package::kind::MariadbResource;

/// Where Debian and RHEL install the programs.
const PATH: &str = "/usr/sbin:/usr/bin:/usr/libexec:/usr/local/sbin:/usr/local/bin";

/// They override the files.
const FORCED: [&str; 16] = [
    "--read-only=ON",
    "--skip-slave-start",
    "--skip-networking=OFF",
    "--log-slave-updates=ON",
    "--gtid-strict-mode=ON",
    "--sync-binlog=1",
    "--innodb-flush-log-at-trx-commit=1",
    "--rpl-semi-sync-master-enabled=OFF",
    "--rpl-semi-sync-master-wait-point=AFTER_SYNC",
    "--rpl-semi-sync-master-wait-no-slave=ON",
    // 31 years, after which the primary would stop waiting.
    "--rpl-semi-sync-master-timeout=1000000000000",
    // Before 10.11.9, it would select the recovery that truncates the binary log.
    "--rpl-semi-sync-slave-enabled=OFF",
    "--rpl-semi-sync-slave-kill-conn-timeout=1",
    "--slave-net-timeout=5",
    "--ignore-db-dirs=.pkgctl",
    "--ignore-db-dirs=lost+found",
];

/// They apply unless the files have one of the named options.
const DEFAULTS: [(&[&str], &str); 4] = [
    (&["log_bin", "log_basename"], "--log-bin=mariadb-bin"),
    (&["relay_log", "log_basename"], "--relay-log=mariadb-relay-bin"),
    (&["expire_logs_days", "binlog_expire_logs_seconds"], "--expire-logs-days=10"),
    // A single thread syncs each commit on its own, and falls behind a primary that commits in groups.
    (&["slave_parallel_threads", "slave_parallel_workers"], "--slave-parallel-threads=8"),
];

const FILTERS: [&str; 10] = [
    "binlog_do_db",
    "binlog_ignore_db",
    "replicate_do_db",
    "replicate_do_table",
    "replicate_ignore_db",
    "replicate_ignore_table",
    "replicate_rewrite_db",
    "replicate_wild_do_table",
    "replicate_wild_ignore_table",
    "slave_skip_errors",
];

/// A clone has these files in the data directory.
const STORAGE_DIRECTORIES: [&str; 4] =
    ["innodb_data_home_dir", "innodb_log_group_home_dir", "innodb_undo_directory", "aria_log_dir_path"];

pub(super) struct Options {
    /// The last value of each option in the files, by its name with underscores.
    given: BTreeMap<String, String>,
    config: Option<String>,
    pub data: PathBuf,
    pub socket: PathBuf,
    pub port: u16,
}

/// An option that cannot be made safe.
#[derive(Debug)]
pub(super) struct Obstacle {
    pub what: String,
    pub remedy: &'static str,
    /// pkgctl overrides it, so a copy can start nevertheless.
    pub is_overridden: bool,
}

/// One of MariaDB's programs. Without a home directory, it reads no personal option file.
pub(super) fn program(name: &str) -> Command {
    let mut command = Command::new(name);
    command.env("PATH", PATH).env("HOME", "/nonexistent").current_dir("/");
    command
}

pub(super) fn is_installed(name: &str) -> bool {
    PATH.split(':').any(|directory| Path::new(directory).join(name).exists())
}

impl Options {
    pub(super) fn read(database: &MariadbResource) -> Result<Self> {
        let mut command = program("my_print_defaults");
        command.args(defaults_file(database.config.as_deref())).arg("--mysqld");
        let output = command.output().context("cannot run my_print_defaults; install MariaDB's server")?;
        let message = String::from_utf8_lossy(&output.stderr);
        ensure!(output.status.success(), "cannot read the option files: {}", message.trim());
        Self::parse(database, &String::from_utf8_lossy(&output.stdout))
    }

    fn parse(database: &MariadbResource, arguments: &str) -> Result<Self> {
        let mut given = BTreeMap::new();
        for argument in arguments.lines().filter_map(|line| line.strip_prefix("--")) {
            let (name, value) = argument.split_once('=').unwrap_or((argument, ""));
            let name = name.to_ascii_lowercase().replace('-', "_");
            given.insert(name.strip_prefix("loose_").unwrap_or(&name).to_owned(), value.to_owned());
        }
        let data = database.data.as_ref().or(given.get("datadir")).map_or("/var/lib/mysql", String::as_str);
        let data = PathBuf::from(data.trim_end_matches('/'));
        ensure!(data.is_absolute(), "datadir must be an absolute path");
        let socket = data.join(given.get("socket").map_or("mysql.sock", String::as_str));
        let port = given.get("port").map_or(Ok(3306), |port| port.parse()).context("port must be a number")?;
        Ok(Self { given, config: database.config.clone(), data, socket, port })
    }

    pub(super) fn get(&self, name: &str) -> Option<&str> {
        self.given.get(name).map(String::as_str)
    }

    /// An option without a value is on.
    pub(super) fn is_on(&self, name: &str) -> bool {
        self.is_one_of(name, &["", "1", "on", "true"])
    }

    pub(super) fn is_one_of(&self, name: &str, values: &[&str]) -> bool {
        self.get(name).is_some_and(|value| values.iter().any(|it| value.eq_ignore_ascii_case(it)))
    }

    /// Whether `bind_address` names all addresses of at least one family.
    pub(super) fn listens_everywhere(&self) -> bool {
        self.get("bind_address").is_none() || self.is_one_of("bind_address", &["*", "0.0.0.0", "::"])
    }

    /// The directories that the server needs, but cannot create.
    pub(super) fn own_directories(&self) -> Vec<PathBuf> {
        let files = [Some(self.socket.clone()), self.get("pid_file").map(|file| self.data.join(file))];
        let parents = files.into_iter().flatten().filter_map(|file| Some(file.parent()?.to_owned()));
        [self.data.clone()].into_iter().chain(parents).collect()
    }

    /// The path of the binary log without its number, if it is outside the data directory.
    pub(super) fn outside_binlog(&self) -> Option<PathBuf> {
        let base = self.data.join(self.get("log_bin").filter(|path| !path.is_empty())?).with_extension("");
        (base.parent() != Some(&self.data)).then_some(base)
    }

    /// The arguments that select the configuration and the data.
    pub(super) fn location(&self, data: &Path) -> Vec<String> {
        defaults_file(self.config.as_deref()).into_iter().chain([format!("--datadir={}", data.display())]).collect()
    }

    pub(super) fn server_arguments(&self) -> Vec<String> {
        let mut arguments = self.location(&self.data);
        arguments.push(format!("--socket={}", self.socket.display()));
        let defaults = DEFAULTS.iter().filter(|(names, _)| names.iter().all(|name| self.get(name).is_none()));
        arguments.extend(defaults.map(|(_, argument)| argument).chain(&FORCED).map(|it| (*it).to_owned()));
        // A floating address can arrive after the start.
        if !self.listens_everywhere() {
            arguments.push("--bind-address=*".to_owned());
        }
        if self.is_on("event_scheduler") {
            arguments.push("--event-scheduler=OFF".to_owned());
        }
        arguments
    }

    pub(super) fn obstacles(&self) -> Vec<Obstacle> {
        let mut all = Vec::new();
        let mut add = |what: String, remedy, is_overridden| all.push(Obstacle { what, remedy, is_overridden });
        if self.is_on("wsrep_on") {
            add("wsrep_on enables Galera".to_owned(), "leave the Galera cluster, and remove that option", false);
        }
        // The filter of a named connection has that name as its prefix.
        let is_filter = |name: &&String| FILTERS.contains(&name.rsplit('.').next().unwrap_or_default());
        for name in self.given.keys().filter(is_filter).filter(|name| !self.is_one_of(name, &["", "off"])) {
            add(format!("{name} would let replicas miss writes"), "remove that option", false);
        }
        for name in ["sync_binlog", "innodb_flush_log_at_trx_commit"] {
            if let Some(value) = self.get(name).filter(|value| *value != "1" && *value != "3") {
                add(format!("{name} = {value} loses commits in a power loss"), "set it to 1, or remove it", true);
            }
        }
        if self.is_one_of("innodb_flush_method", &["nosync", "littlesync"]) || self.is_on("debug_no_sync") {
            add(
                "the server is set not to sync its files".to_owned(),
                "remove innodb_flush_method and debug_no_sync",
                false,
            );
        }
        for name in ["skip_log_bin", "disable_log_bin"].into_iter().filter(|name| self.is_on(name)) {
            add(format!("{name} disables the binary log"), "remove that option", false);
        }
        if self.is_one_of("binlog_format", &["statement"]) {
            add("binlog_format = STATEMENT lets replicas get other data".to_owned(), "set it to MIXED or ROW", false);
        }
        for name in ["init_file", "init_rpl_role", "skip_grant_tables", "require_secure_transport"] {
            if self.get(name).is_some() && !self.is_one_of(name, &["0", "off", "false"]) {
                add(format!("{name} is not supported"), "remove that option", false);
            }
        }
        for name in STORAGE_DIRECTORIES {
            if self.get(name).is_some_and(|path| self.data.join(path) != self.data) {
                let remedy = "move those files into the data directory, and remove that option";
                add(format!("{name} is not the data directory"), remedy, false);
            }
        }
        all
    }
}

fn defaults_file(config: Option<&str>) -> Option<String> {
    Some(format!("--defaults-file={}", config?))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::kind::Kind;
    use crate::package::parse;

    fn options(arguments: &str) -> Options {
        let package = parse("db", "name = 'db'\nnodes = ['n1']\n[[resource]]\nkind = 'mariadb'").unwrap();
        let Kind::Mariadb(database) = &package.resources[0].kind else { panic!("{package:?}") };
        Options::parse(database, &arguments.replace(' ', "\n")).unwrap()
    }

    #[test]
    fn unsafe_options_are_named_in_any_spelling() {
        for (arguments, expected) in [
            ("--wsrep_on=ON", "Galera"),
            ("--loose-wsrep-on", "Galera"),
            ("--replicate-wild-ignore-table=tmp.%", "replicate_wild_ignore_table"),
            ("--east.replicate_do_db=shop", "east.replicate_do_db"),
            ("--sync_binlog=1 --sync-binlog=0", "sync_binlog = 0"),
            ("--innodb_flush_log_at_trx_commit=2", "power loss"),
            ("--skip-log-bin", "disables the binary log"),
            ("--binlog_format=Statement", "STATEMENT"),
            ("--innodb_log_group_home_dir=/fast", "not the data directory"),
        ] {
            let found = options(arguments).obstacles();
            assert!(found.len() == 1 && found[0].what.contains(expected), "{arguments}: {found:?}");
        }
    }

    #[test]
    fn safe_options_are_accepted_and_kept() {
        let options = options(
            "--datadir=/srv/db/ --wsrep_on=OFF --sync_binlog=1 --slave_skip_errors=OFF --innodb_undo_directory=./ \
             --innodb_data_home_dir=/srv/db --log_bin=/var/log/mysql/mysql-bin.log --require_secure_transport=0",
        );
        assert!(options.obstacles().is_empty(), "{:?}", options.obstacles());
        assert_eq!(options.outside_binlog(), Some("/var/log/mysql/mysql-bin".into()));
        assert!(!options.server_arguments().iter().any(|argument| argument.starts_with("--log-bin")));
    }
}
