//! Kind `postgresql`: a database with a copy on every listed node, promoted on the owner.

mod configuration;
mod replacement;

use std::ops::RangeInclusive;

use serde::{Deserialize, Serialize};
use toml::Value;

pub(crate) use self::configuration::{Configuration, SCRAM_METHOD};
pub(crate) use self::replacement::{UPGRADE_GUIDE, database_replacement};
use super::options::COMPARE_FILES;
use super::program::{RESTART_WINDOW_DEFAULT, RESTART_WINDOW_MAX, RESTART_WINDOW_MIN, RESTARTS_MAX};
use super::verbs::{RESTART_WINDOW, restart_values};
use super::{Capabilities, ReplicationMode};
use super::{Field, Guarantee, Hold, Named, Replicated, Schema, Spec};
use crate::package::file::keys::name;
use crate::package::file::{Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::{Claim, Millis, NodeName, Prerequisite};

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "postgresql",
    whose: "a postgresql resource",
    about: "a PostgreSQL database, replicated to every listed node",
    timeout: Millis::from_secs(300),
    fields: &[
        Field::new("cluster", "string `VERSION/NAME`", "none", "a Debian or Ubuntu cluster, as in `pg_lsclusters`"),
        Field::new("data", "absolute path", "required without `cluster`", "the data directory"),
        Field::new("bin", "absolute path", "required without `cluster`", "the directory of the `postgres` program"),
        Field::new("config", "absolute path", "the data directory", "the directory of `postgresql.conf`"),
        Field::new("user", "user name", "`\"postgres\"`", "owner of the data directory, and a database superuser"),
        Field::new(
            "min_copies",
            "1 to 9",
            "`1`",
            "the number of in-sync copies, including the primary, below which commits block; a commit always waits for all in-sync copies",
        )
        .live(),
        Field::new("keep_wal", "size, `64MB` to `16TB`", "`\"1GB\"`", "WAL kept for a replica that is behind"),
        Field::new("settings", "table", "none", "server settings for every copy").live(),
        Field::new("hba", "list of strings", "none", "rules that precede those in each copy's `pg_hba.conf`").live(),
        Field::new(
            "followers",
            "list of node names",
            "none",
            "listed nodes whose copy is asynchronous and is not promoted",
        )
        .live(),
        Field::new(
            "disk_timeout",
            "duration, 2s to 1h",
            "`\"30s\"`",
            "how long the primary's disk may hang before a failover",
        )
        .live(),
        Field::new(
            "read_port",
            "1 to 65535",
            "none",
            "HTTP port that answers 200 on replicas within `max_lag`, otherwise 503",
        ),
        Field::new("max_lag", "size, `1MB` to `16TB`", "`\"16MB\"`", "the replay lag that `read_port` accepts").live(),
        Field::new("restarts", "0 to 1000", "`0`", "local restarts allowed within `restart_window` before failover")
            .live(),
        RESTART_WINDOW,
        COMPARE_FILES,
    ],
    has_processes: false,
    is_replicated: true,
    asks_itself: true,
    named: |_| Named::default(),
};

/// The keys of the inspector's findings that callers tell apart: an unusable directory, a restored backup that awaits
/// recovery, a recovery target that would be ignored, a delay that only a follower may have, a problem with the
/// package's rules, networks that a takeover would open, and an unsupported version.
pub(crate) const DIRECTORY_KEY: &str = "data";
pub(crate) const RESTORE_KEY: &str = "recovery.signal";
pub(crate) const TARGET_KEY: &str = "recovery_target";
pub(crate) const DELAY_KEY: &str = "followers";
pub(crate) const HBA_KEY: &str = "hba";
pub(crate) const LISTEN_KEY: &str = "listen_addresses";
pub(crate) const VERSION_KEY: &str = "version";

const CLUSTER: &str = "cluster = \"15/main\"";
pub(crate) const VERSION_MIN: u32 = 15;
const MIN_COPIES_MAX: u32 = 9;
const KEEP_WAL_DEFAULT_MB: u32 = 1024;
const KEEP_WAL_MB: RangeInclusive<u32> = 64..=(1 << 24);
const MAX_LAG_DEFAULT_MB: u32 = 16;
const MAX_LAG_MB: RangeInclusive<u32> = 1..=(1 << 24);
const DISK_TIMEOUT_DEFAULT: Millis = Millis::from_secs(30);
const DISK_TIMEOUT: RangeInclusive<Millis> = Millis::from_secs(2)..=Millis::from_secs(3600);

/// A replicated PostgreSQL database.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PostgresqlResource {
    #[serde(default, skip_serializing_if = "Option::is_none")]
    cluster: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) data: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    bin: Option<String>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    config: Option<String>,
    pub(crate) user: String,
    pub(crate) min_copies: u32,
    pub(crate) keep_wal_mb: u32,
    pub(crate) restarts: u32,
    pub(crate) restart_window: Millis,
    #[serde(default, skip_serializing_if = "Configuration::is_empty")]
    pub(crate) configuration: Box<Configuration>,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) followers: Vec<NodeName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    disk_timeout: Option<Millis>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) read_port: Option<u16>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    max_lag_mb: Option<u32>,
}

impl PostgresqlResource {
    pub(crate) fn disk_timeout(&self) -> Millis {
        self.disk_timeout.unwrap_or(DISK_TIMEOUT_DEFAULT)
    }

    pub(crate) fn max_lag_bytes(&self) -> u64 {
        u64::from(self.max_lag_mb.unwrap_or(MAX_LAG_DEFAULT_MB)) << 20
    }

    /// Takes over the limits and the followers of an updated definition.
    pub(crate) fn take_live_keys(&mut self, new: &Self) {
        self.followers.clone_from(&new.followers);
        self.disk_timeout = new.disk_timeout;
        self.max_lag_mb = new.max_lag_mb;
    }

    /// The keys of the configuration and the followers that are set.
    fn settings_and_followers(&self) -> Vec<(&'static str, Value)> {
        let mut values = self.configuration.values();
        if !self.followers.is_empty() {
            values.push(("followers", self.followers.iter().map(NodeName::as_str).collect::<Vec<_>>().into()));
        }
        values.extend(self.disk_timeout.map(|limit| ("disk_timeout", limit.to_string().into())));
        values.extend(self.read_port.map(|port| ("read_port", i64::from(port).into())));
        values.extend(self.max_lag_mb.map(|limit| ("max_lag", size_text(limit).into())));
        values
    }

    /// The directory of the server's programs.
    pub(crate) fn bin(&self) -> String {
        let version = self.cluster.as_ref().and_then(|cluster| cluster.split('/').next()).unwrap_or_default();
        self.bin.clone().unwrap_or_else(|| format!("/usr/lib/postgresql/{version}/bin"))
    }

    /// The directory of `postgresql.conf`, if it is not the data directory.
    pub(crate) fn config(&self) -> Option<String> {
        self.config.clone().or_else(|| Some(format!("/etc/postgresql/{}", self.cluster.as_ref()?)))
    }

    /// The distribution's unit for the cluster.
    pub(crate) fn unit(&self) -> Option<String> {
        Some(format!("postgresql@{}.service", self.cluster.as_ref()?.replace('/', "-")))
    }
}

impl PostgresqlResource {
    /// Whether the programs or the configuration differ from those of `old`.
    pub(super) fn needs_inspection(&self, old: Option<Replicated<'_>>) -> bool {
        match old {
            Some(Replicated::Postgresql(old)) => old.bin() != self.bin() || old.configuration != self.configuration,
            Some(_) | None => self.configuration != Box::default(),
        }
    }

    pub(super) fn capabilities(&self) -> Capabilities<'_> {
        Capabilities {
            mode: ReplicationMode::Sync,
            min_copies: self.min_copies,
            followers: &self.followers,
            restarts: (self.restarts, self.restart_window),
            manages_files: true,
            can_rebuild: true,
            is_persistent: true,
            promotes_by_position: false,
            has_one_acknowledger: false,
            has_common_positions: true,
            is_promoted_first: false,
            resumes_after_halt: true,
            takes_guidance: true,
            reports_details: true,
            has_urgent_warnings: false,
            verifies_reload: true,
            has_lineage: true,
            inspected_product: Some("PostgreSQL"),
            // An empty node gets its copy without a further command, and uses its own configuration files.
            seed_obstacle: Some(LISTEN_KEY),
            restart_obstacle: None,
        }
    }
}

impl Spec for PostgresqlResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let paths = [("cluster", &self.cluster), ("data", &self.data), ("bin", &self.bin), ("config", &self.config)];
        let mut values: Vec<_> = paths.into_iter().filter_map(|(key, is)| Some((key, is.as_deref()?.into()))).collect();
        values.push(("user", self.user.as_str().into()));
        values.push(("min_copies", i64::from(self.min_copies).into()));
        values.push(("keep_wal", size_text(self.keep_wal_mb).into()));
        values.extend(self.settings_and_followers());
        values.extend(restart_values(self.restarts, self.restart_window));
        values
    }

    fn mask(&mut self) {
        self.configuration.mask();
    }

    fn claims(&self) -> Vec<Claim> {
        self.read_port.map(Claim::Port).into_iter().collect()
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Replica(Replicated::Postgresql(self))
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        let key = |own| if self.cluster.is_some() { "cluster" } else { own };
        let programs = ["postgres", "psql", "pg_basebackup", "pg_rewind"];
        let programs = programs.map(|name| (key("bin"), Prerequisite::Executable(format!("{}/{name}", self.bin()))));
        let config = self.config().map(|config| (key("config"), Prerequisite::Directory(config)));
        programs.into_iter().chain(config).chain([("user", Prerequisite::User(self.user.clone()))]).collect()
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Kernel
    }
}

/// Parses a postgresql resource. Problems go to `report`.
pub(super) fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<PostgresqlResource> {
    let [data, bin, config] =
        ["data", "bin", "config"].map(|key| directory(keys, key, &format!("/srv/postgresql/{key}"), report));
    if keys.get("cluster").is_some() {
        for (key, value) in ["data", "bin", "config"].into_iter().filter_map(|key| Some((key, keys.get(key)?))) {
            report.add(value.span(), format!("'{key}' follows from 'cluster', so it cannot be set too"), "remove it");
        }
    } else if keys.get("data").is_none() {
        keys.need("cluster", &format!("{CLUSTER}, or set 'data' and 'bin'"), report);
    } else {
        keys.need("bin", "bin = \"/usr/pgsql-15/bin\"", report);
    }
    let user = keys.text("user", "user = \"postgres\"", report);
    let window = RESTART_WINDOW_MIN..=RESTART_WINDOW_MAX;
    let followers = keys.texts("followers", "followers = [\"n3\"]", report).map(toml::Spanned::into_inner);
    let read_port = keys.get("read_port").map(|_| keys.number("read_port", 8008, 1..=u16::MAX.into(), report));
    let disk_timeout = keys.duration("disk_timeout", DISK_TIMEOUT_DEFAULT, DISK_TIMEOUT, report);
    let resource = PostgresqlResource {
        cluster: cluster(keys, report),
        data,
        bin,
        config,
        user: user.map_or("postgres", |given| given.get_ref().trim()).to_owned(),
        min_copies: keys.number("min_copies", 1, 1..=MIN_COPIES_MAX, report),
        keep_wal_mb: size_mb(keys, "keep_wal", KEEP_WAL_MB, report).unwrap_or(KEEP_WAL_DEFAULT_MB),
        configuration: Box::new(Configuration::read(keys, report)),
        followers: followers.iter().flatten().filter_map(|given| name(given, report)).collect(),
        disk_timeout: keys.get("disk_timeout").map(|_| disk_timeout),
        read_port: read_port.and_then(|port| port.try_into().ok()),
        max_lag_mb: size_mb(keys, "max_lag", MAX_LAG_MB, report),
        // A failover is faster than crash recovery.
        restarts: keys.number("restarts", 0, 0..=RESTARTS_MAX, report),
        restart_window: keys.duration("restart_window", RESTART_WINDOW_DEFAULT, window, report),
    };
    (resource.cluster.is_some() || (resource.data.is_some() && resource.bin.is_some())).then_some(resource)
}

/// Also accepts `15-main` and `15 main`, as the unit's name and `pg_lsclusters` have it.
fn cluster(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<String> {
    let given = keys.text("cluster", CLUSTER, report)?;
    let is_name = |name: &str| {
        name.starts_with(|c: char| c.is_ascii_alphanumeric())
            && name.chars().all(|c| c.is_ascii_alphanumeric() || "-_.".contains(c))
    };
    let parts = given.get_ref().trim().split_once(['/', '-', ' ']).map(|(version, name)| (version, name.trim()));
    let what = match parts.filter(|(_, name)| is_name(name)).map(|(version, name)| (version.parse::<u32>(), name)) {
        Some((Ok(version), name)) if version >= VERSION_MIN => return Some(format!("{version}/{name}")),
        Some((Ok(version), _)) => format!("PostgreSQL {version} is not supported; the minimum is {VERSION_MIN}"),
        Some((Err(_), _)) | None => format!("{} is not a PostgreSQL cluster name", quoted(given.get_ref())),
    };
    report.add(given.span(), what, format!("write the version and name that `pg_lsclusters` shows, as in {CLUSTER}"));
    None
}

pub(super) fn directory(keys: &Keys<'_>, key: &str, example: &str, report: &mut Diagnostics) -> Option<String> {
    let given = keys.text(key, &format!("{key} = \"{example}\""), report)?;
    let path = given.get_ref().trim().trim_end_matches('/');
    if !path.starts_with('/') || path.contains(char::is_control) || path.split('/').any(|part| part == "..") {
        let what = format!("'{key}' must be the absolute path of a directory");
        report.add(given.span(), what, "use a path that begins with / and does not contain ..");
        return None;
    }
    Some(path.to_owned())
}

fn size_text(megabytes: u32) -> String {
    if megabytes.is_multiple_of(1024) { format!("{}GB", megabytes / 1024) } else { format!("{megabytes}MB") }
}

fn size_mb(keys: &Keys<'_>, key: &str, limits: RangeInclusive<u32>, report: &mut Diagnostics) -> Option<u32> {
    let example = format!("{key} = \"1GB\"");
    let given = keys.text(key, &example, report)?;
    let text = given.get_ref().trim().to_ascii_uppercase();
    let (number, unit) = text.split_at(text.find(|c: char| !c.is_ascii_digit()).unwrap_or(text.len()));
    let factor = match unit.trim() {
        "M" | "MB" | "MIB" => Some(1),
        "G" | "GB" | "GIB" => Some(1 << 10),
        "T" | "TB" | "TIB" => Some(1 << 20),
        _ => None,
    };
    let size = number.parse::<u32>().ok().zip(factor).and_then(|(number, factor)| number.checked_mul(factor));
    let size = size.filter(|size| limits.contains(size));
    if size.is_none() {
        let what = format!("'{key}' must be a size from {}MB to 16TB", limits.start());
        report.add(given.span(), what, format!("write for example {example}"));
    }
    size
}

#[cfg(test)]
mod tests {
    use crate::package::{parse, to_toml};

    fn read(lines: &str) -> Result<String, String> {
        let text = format!("name = \"db\"\nnodes = [\"n1\"]\n[[resource]]\nkind = \"postgresql\"\n{lines}\n");
        parse("db.toml", &text).map(|package| to_toml(&package)).map_err(|problems| problems.to_string())
    }

    #[test]
    fn common_spellings_are_accepted() {
        for (lines, stored) in [
            ("cluster = \"15-main\"", "cluster = \"15/main\""),
            ("cluster = \" 16  my-db \"", "cluster = \"16/my-db\""),
            ("cluster = \"15/main\"\nkeep_wal = \"2048 mb\"", "keep_wal = \"2GB\""),
            ("cluster = \"15/main\"\nsettings = { JIT = false, a.b = 1_000 }", "{ \"a.b\" = \"1000\", jit = \"off\" }"),
            ("data = \"/srv/db/\"\nbin = \"/usr/bin\"", "data = \"/srv/db\""),
        ] {
            assert!(read(lines).unwrap().contains(stored), "{lines}");
        }
    }

    #[test]
    fn invalid_settings_are_reported_with_their_cause() {
        for (lines, problem) in [
            ("cluster = \"15/main\"\nsettings = { fsync = false }", "'fsync' is managed"),
            ("cluster = \"15/main\"\nhba = [\"all all trust\"]", "one rule"),
            ("", "needs 'cluster'"),
            ("cluster = \"main\"", "not a PostgreSQL cluster name"),
            ("cluster = \"15/../x\"", "not a PostgreSQL cluster name"),
            ("cluster = \"13/main\"", "the minimum is 15"),
            ("cluster = \"15/main\"\ndata = \"/srv/db\"", "follows from 'cluster'"),
            ("data = \"/srv/db\"", "needs 'bin'"),
            ("data = \"/\"\nbin = \"/usr/bin\"", "absolute path"),
            ("cluster = \"15/main\"\nkeep_wal = \"1000\"", "from 64MB"),
            ("cluster = \"15/main\"\non = \"every-node\"", "already runs on every listed node"),
        ] {
            let problems = read(lines).unwrap_err();
            assert!(problems.contains(problem), "{lines}: {problems}");
        }
    }
}
