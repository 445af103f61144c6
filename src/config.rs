//! Parses the agent's configuration, reporting all errors together, and defines the locations of its files.

use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};

pub(crate) mod http;
pub mod notify;

use self::http::HttpOptions;
use self::notify::Target;
use crate::bounded::Limit;
use crate::package::file::sheet::FILE_MAX_BYTES;
use crate::package::file::suggest::choice;
use crate::package::file::{At, Diagnostics, Keys, Sheet};
use crate::package::{Millis, NodeName, PackageName, Problems};

/// The size limit for agent, client and package configuration files.
pub(crate) const FILE_LIMIT: Limit = Limit { of: "the file", bytes: FILE_MAX_BYTES };
/// The cluster port: TCP for Raft and the API, UDP for leases.
pub(crate) const PORT_DEFAULT: u16 = 7420;
pub(crate) const AGENT_GRACE_DEFAULT: Millis = Millis::from_secs(15);
/// The file in the state directory that records this node's removal.
pub(crate) const REMOVAL_FILE: &str = "removed.json";
/// The file in the state directory that marks a witness. Agent and keeper need this before they have read the log.
pub(crate) const WITNESS_FILE: &str = "witness";
const AGENT_GRACE: RangeInclusive<Millis> = Millis::from_secs(5)..=Millis::from_secs(300);
pub const SNAPSHOT_PERIOD_DEFAULT: u32 = 4000;
/// Smaller values would cause constant snapshots. With larger ones, the log's size triggers a snapshot first
/// (docs/internals/storage.md).
pub(crate) const SNAPSHOT_PERIOD: RangeInclusive<u32> = 100..=1_000_000;
/// The default watchdog timeout, unless the profile requires a longer one.
pub(crate) const WATCHDOG_TIMEOUT_DEFAULT: Millis = Millis::from_secs(10);
/// A shorter timeout would reset healthy machines, and a longer one would be useless.
pub(crate) const WATCHDOG_TIMEOUT: RangeInclusive<Millis> = Millis::from_secs(2)..=Millis::from_secs(600);
pub(crate) const HISTORY_AGE_DEFAULT: Millis = Millis::from_secs(90 * DAY_S);
const HISTORY_AGE: RangeInclusive<Millis> = Millis::from_secs(DAY_S)..=Millis::from_secs(3650 * DAY_S);
const DAY_S: u64 = 24 * 60 * 60;
pub(crate) const HISTORY_MIB_DEFAULT: u32 = 64;
const HISTORY_MIB: RangeInclusive<u32> = 4..=100_000;
/// The top-level keys of `agent.toml`.
pub const KEYS: &[&str] = &[
    "name",
    "listen",
    "links",
    "http_listen",
    "status_listen",
    "http_hosts",
    "scheduling",
    "agent_grace",
    "watchdog",
    "watchdog_timeout",
    "snapshot_period",
    "history_age",
    "history_mib",
    "notify",
    "log",
];
const LISTEN: &str = "listen = \"10.0.0.1:7420\"";
const LINKS: &str = "links = [\"10.1.0.1:7420\"]";
const HTTP_LISTEN: &str = "http_listen = \"127.0.0.1:8091\"";
const WATCHDOG: &str = "watchdog = \"/dev/watchdog\"";
const LEVELS: &[&str] = &["error", "warn", "info", "debug", "trace"];
const SCHEDULING: &[&str] = &["auto", "fifo", "best-effort"];

/// Whether real-time scheduling is used.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, strum::IntoStaticStr)]
#[strum(serialize_all = "kebab-case")]
pub enum Scheduling {
    /// SCHED_FIFO if permitted.
    #[default]
    Auto,
    /// SCHED_FIFO, or the keeper does not start.
    Fifo,
    /// Normal scheduling.
    BestEffort,
}

impl Scheduling {
    /// The word used in files and on the keeper's command line.
    pub fn word(self) -> &'static str {
        self.into()
    }
}

/// The agent's configuration.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Config {
    /// This node's name; the host name when none is given.
    pub name: Option<NodeName>,
    /// Address and port that other nodes reach this one at.
    pub listen: Option<SocketAddr>,
    /// Further addresses for lease datagrams, one per extra network.
    pub links: Vec<SocketAddr>,
    /// The address of the plain HTTP listener.
    pub http_listen: Option<SocketAddr>,
    pub scheduling: Scheduling,
    /// How long the keeper renews the lease without contact from its agent.
    pub agent_grace: Millis,
    /// The watchdog device that the keeper pets.
    pub watchdog: Option<PathBuf>,
    /// How long the watchdog tolerates a stalled keeper. The default depends on the profile.
    pub watchdog_timeout: Option<Millis>,
    /// Log entries between snapshots.
    pub snapshot_period: u32,
    /// How long events are kept on this node's disk.
    pub history_age: Millis,
    /// The maximum size of the event history.
    pub history_mib: u32,
    /// The notification targets, used while this node is the leader.
    pub notify: Vec<Target>,
    /// The minimum log level.
    pub log: String,
}

impl Default for Config {
    fn default() -> Self {
        Self {
            name: None,
            listen: None,
            links: Vec::new(),
            http_listen: None,
            scheduling: Scheduling::Auto,
            agent_grace: AGENT_GRACE_DEFAULT,
            watchdog: None,
            watchdog_timeout: None,
            snapshot_period: SNAPSHOT_PERIOD_DEFAULT,
            history_age: HISTORY_AGE_DEFAULT,
            history_mib: HISTORY_MIB_DEFAULT,
            notify: Vec::new(),
            log: "info".to_owned(),
        }
    }
}

impl Config {
    /// Parses a configuration file. `file_name` is used in error messages.
    ///
    /// # Errors
    /// Everything that is wrong with the file.
    pub fn parse(file_name: &str, text: &str) -> Result<Self, Problems> {
        Self::parse_with_http(file_name, text).map(|(config, _)| config)
    }

    /// Like [`Self::parse`], and also returns the options that only the agent's listeners use.
    pub(crate) fn parse_with_http(file_name: &str, text: &str) -> Result<(Self, HttpOptions), Problems> {
        let sheet = Sheet::read(file_name, text)?;
        let table = sheet.table();
        let mut report = Diagnostics::default();
        let keys = Keys::new(table.get_ref(), 0..0, "the configuration");
        keys.check(KEYS, |_| None, &mut report);
        let config = read(&keys, &mut report);
        let http = HttpOptions::read(&keys, &config, &mut report);
        report.finish(&sheet).map_or(Ok((config, http)), Err)
    }
}

fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Config {
    let name = keys.text("name", "name = \"n1\"", report);
    let listen = keys.text("listen", LISTEN, report).and_then(|given| socket(&given, "listen", LISTEN, report));
    Config {
        name: name.and_then(|given| crate::package::file::keys::name(&given, report)),
        listen,
        links: links(keys, listen, report),
        http_listen: http::address(keys, "http_listen", HTTP_LISTEN, &[("listen", listen)], report),
        scheduling: word(keys, "scheduling", SCHEDULING, report).map_or(Scheduling::Auto, |word| match word.as_str() {
            "fifo" => Scheduling::Fifo,
            "best-effort" => Scheduling::BestEffort,
            _ => Scheduling::Auto,
        }),
        agent_grace: keys.duration("agent_grace", AGENT_GRACE_DEFAULT, AGENT_GRACE, report),
        watchdog: watchdog(keys, report),
        watchdog_timeout: keys
            .get("watchdog_timeout")
            .map(|_| keys.duration("watchdog_timeout", WATCHDOG_TIMEOUT_DEFAULT, WATCHDOG_TIMEOUT, report)),
        snapshot_period: keys.number("snapshot_period", SNAPSHOT_PERIOD_DEFAULT, SNAPSHOT_PERIOD, report),
        history_age: keys.duration("history_age", HISTORY_AGE_DEFAULT, HISTORY_AGE, report),
        history_mib: keys.number("history_mib", HISTORY_MIB_DEFAULT, HISTORY_MIB, report),
        notify: notify::targets(keys, report),
        log: word(keys, "log", LEVELS, report).unwrap_or_else(|| "info".to_owned()),
    }
}

/// Reads the watchdog device. A timeout without a device is an error, because it suggests that a watchdog is active.
fn watchdog(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<PathBuf> {
    let given = keys.text("watchdog", WATCHDOG, report);
    if let (None, Some(timeout)) = (keys.get("watchdog"), keys.get("watchdog_timeout")) {
        report.add(timeout.span(), "'watchdog_timeout' is set without 'watchdog'", format!("write {WATCHDOG} too"));
    }
    let given = given?;
    let path = PathBuf::from(*given.get_ref());
    if !path.is_absolute() {
        report.add(given.span(), "'watchdog' must be the path of a device", format!("write {WATCHDOG}"));
    }
    Some(path)
}

/// Reads the additional addresses. A duplicate is an error, because it suggests redundancy that does not exist.
fn links(keys: &Keys<'_>, listen: Option<SocketAddr>, report: &mut Diagnostics) -> Vec<SocketAddr> {
    let given = keys.texts("links", LINKS, report).map_or_default(At::into_inner);
    let mut links: Vec<SocketAddr> = Vec::new();
    for one in &given {
        let Some(link) = socket(one, "links", LINKS, report) else { continue };
        if Some(link) == listen || links.contains(&link) {
            let remedy = "use this node's address on a different network, or remove the duplicate";
            report.add(one.span(), format!("{link} is already listed for this node"), remedy);
        }
        links.push(link);
    }
    links
}

/// Parses an address that other nodes can reach. The port is optional.
fn socket(given: &At<&str>, key: &str, example: &str, report: &mut Diagnostics) -> Option<SocketAddr> {
    let text = *given.get_ref();
    let alone = || text.parse::<IpAddr>().map(|ip| SocketAddr::new(ip, PORT_DEFAULT));
    let Ok(address) = text.parse::<SocketAddr>().or_else(|_| alone()) else {
        report.add(
            given.span(),
            format!("'{key}' must be an IP address with an optional port"),
            format!("write {example}"),
        );
        return None;
    };
    if address.ip().is_unspecified() || address.ip().is_multicast() || address.port() == 0 {
        let what = format!("{address} is not an address that another node can reach");
        report.add(given.span(), what, format!("write this node's own address on that network: {example}"));
        return None;
    }
    Some(address)
}

fn word(keys: &Keys<'_>, key: &str, known: &[&str], report: &mut Diagnostics) -> Option<String> {
    let example = format!("{key} = \"{}\"", known[0]);
    let given = keys.text(key, &example, report)?;
    let text = *given.get_ref();
    if known.contains(&text) {
        return Some(text.to_owned());
    }
    report.add(
        given.span(),
        format!("'{key}' cannot be '{}'", text.escape_debug()),
        format!("write one of {}", choice(known)),
    );
    None
}

/// The locations of pkgctl's files. `--root DIR` relocates all of them.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Places {
    root: PathBuf,
}

impl Places {
    /// The locations below `root`, which defaults to `/`.
    pub fn under(root: Option<&Path>) -> Self {
        Self { root: root.unwrap_or(Path::new("/")).to_owned() }
    }

    pub fn root(&self) -> &Path {
        &self.root
    }

    pub fn config_file(&self) -> PathBuf {
        self.root.join("etc/pkgctl/agent.toml")
    }

    /// The shared secret with which nodes can join.
    pub(crate) fn secret_file(&self) -> PathBuf {
        self.root.join("etc/pkgctl/secret")
    }

    /// The path where `init` looks for a package file that is not in the working directory.
    pub(crate) fn package_file(&self, package: &PackageName) -> PathBuf {
        self.root.join("etc/pkgctl/packages").join(format!("{package}.toml"))
    }

    /// The template for new package files: the installed copy, or else its path in the source tree.
    pub fn template(&self) -> PathBuf {
        const IN_THE_SOURCES: &str = "pkg-templates/template.toml";
        let installed = self.root.join("usr/share/pkgctl").join(IN_THE_SOURCES);
        if installed.exists() { installed } else { IN_THE_SOURCES.into() }
    }

    /// Holds the node's identity and store, which survive reboots.
    pub(crate) fn state_dir(&self) -> PathBuf {
        self.root.join("var/lib/pkgctl")
    }

    /// The versions of files that `pkgctl sync` has replaced.
    pub(crate) fn replaced_files(&self) -> PathBuf {
        self.state_dir().join("replaced")
    }

    /// Whether this node joined its cluster as a witness.
    pub(crate) fn is_witness(&self) -> bool {
        self.state_dir().join(WITNESS_FILE).exists()
    }

    /// Holds sockets and records that last until the next boot.
    pub fn run_dir(&self) -> PathBuf {
        self.root.join("run/pkgctl")
    }

    /// A private copy of the last valid agent.toml. It is in the run directory, so that it ends with the boot, like the keeper.
    pub(crate) fn last_valid_config(&self) -> PathBuf {
        self.run_dir().join("last-valid.toml")
    }

    /// The local API's socket.
    pub fn api_socket(&self) -> PathBuf {
        self.run_dir().join("api.sock")
    }

    /// The socket between agent and keeper.
    pub fn keeper_socket(&self) -> PathBuf {
        self.run_dir().join("keeper.sock")
    }

    /// The socket of the process that shares one port between this node and others. It exists only if the port is
    /// shared.
    pub(crate) fn shared_port(&self) -> PathBuf {
        self.run_dir().join("shared-port")
    }

    /// The file in which a keeper that is not ready describes what it is waiting for.
    pub fn keeper_waits(&self) -> PathBuf {
        self.run_dir().join("keeper.waits")
    }

    /// pkgctl's own directories, which must not be mounted over.
    pub(crate) fn own_dirs(&self) -> Vec<PathBuf> {
        vec![self.state_dir(), self.run_dir(), self.log_dir(), self.root.join("etc/pkgctl")]
    }

    pub fn log_dir(&self) -> PathBuf {
        self.root.join("var/log/pkgctl")
    }

    /// A package's log on this node.
    pub(crate) fn package_log(&self, package: &PackageName) -> PathBuf {
        self.package_log_dir().join(format!("{package}.log"))
    }

    pub(crate) fn package_log_dir(&self) -> PathBuf {
        self.log_dir().join("packages")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_example_configuration_is_read() {
        let text = include_str!("../conf/agent.toml");
        let config = Config::parse("conf/agent.toml", text).unwrap();
        assert_eq!(config.listen, Some("10.0.0.1:7420".parse().unwrap()));
        let commented: String = text.lines().map(|l| l.trim_prefix("#= ").to_owned() + "\n").collect();
        let all = Config::parse("conf/agent.toml", &commented).unwrap();
        assert_eq!(all.links.len(), 1);
        assert_eq!(all.scheduling, Scheduling::Auto);
        assert_eq!(all.watchdog.as_deref(), Some(Path::new("/dev/watchdog")));
        assert_eq!(config.watchdog, None, "it is only an example");
    }

    #[test]
    fn an_empty_file_is_the_default() {
        assert_eq!(Config::parse("agent.toml", "").unwrap(), Config::default());
    }

    #[test]
    fn every_problem_is_reported_at_once() {
        let bad = "name = \"a b\"\nlisten = \"0.0.0.0:7420\"\nlinks = [\"x\"]\nscheduling = \"rt\"\nagent_grace = \"1s\"\nwatchdog = \"on\"\nwatchdog_timeout = \"1s\"\nport = 1\n";
        let problems = Config::parse("agent.toml", bad).unwrap_err();
        let lines: Vec<_> = problems.problems.iter().map(|p| p.line).collect();
        assert_eq!(lines, [1, 2, 3, 4, 5, 6, 7, 8], "{problems}");
    }

    #[test]
    fn an_address_without_a_port_gets_the_default_one() {
        let config = Config::parse("agent.toml", "listen = \"fd00::1\"").unwrap();
        assert_eq!(config.listen, Some("[fd00::1]:7420".parse().unwrap()));
    }

    #[test]
    fn plain_http_is_off_by_default_and_a_bare_port_listens_on_loopback() {
        let of = |text: &str| Config::parse("agent.toml", text).map(|config| config.http_listen);
        assert_eq!(of("").unwrap(), None);
        for (text, address) in [
            ("8091", "127.0.0.1:8091"),
            (":8091", "127.0.0.1:8091"),
            ("10.0.0.1:8091", "10.0.0.1:8091"),
            ("[::]:80", "[::]:80"),
        ] {
            assert_eq!(of(&format!("http_listen = \"{text}\"")).unwrap(), Some(address.parse().unwrap()));
        }
        for (text, words) in [
            ("http_listen = \"localhost:80\"", "must be an IP address with a port"),
            ("http_listen = \"10.0.0.1\"", "must be an IP address with a port"),
            ("http_listen = \":0\"", "not an address that a client can reach"),
            ("http_listen = 8091", "must be a string"),
            ("listen = \"10.0.0.1\"\nhttp_listen = \"0.0.0.0:7420\"", "already used by 'listen'"),
        ] {
            let problems = of(text).unwrap_err();
            assert!(problems.count() == 1 && problems.to_string().contains(words), "{text}: {problems}");
        }
    }

    #[test]
    fn a_link_must_be_another_network() {
        let text = "listen = \"10.0.0.1\"\nlinks = [\"10.1.0.1\",\n\"10.0.0.1:7420\",\n\"10.1.0.1:7420\"]\n";
        let problems = Config::parse("agent.toml", text).unwrap_err();
        assert_eq!(problems.problems.iter().map(|p| p.line).collect::<Vec<_>>(), [3, 4], "{problems}");
    }

    #[test]
    fn invalid_values_and_keys_are_reported() {
        for (text, words) in [
            ("listen = 7420", "must be a string, not an integer"),
            ("listen = \"host:7420\"", "must be an IP address with an optional port"),
            ("listen = \"10.0.0.1:0\"", "not an address that another node can reach"),
            ("links = \"10.1.0.1\"", "must be a list of strings"),
            ("agent_grace = 15", "write agent_grace = \"15s\""),
            ("watchdog_timeout = \"10s\"", "is set without 'watchdog'"),
            ("watchdog = true", "must be a string, not a boolean"),
            ("log = \"loud\"", "write one of error, warn, info, debug or trace"),
            ("nmae = \"n1\"", "did you mean 'name'?"),
            ("listen: 10.0.0.1", "write listen = \"10.0.0.1\""),
        ] {
            let problems = Config::parse("agent.toml", text).unwrap_err();
            assert_eq!(problems.count(), 1, "{text}: {problems}");
            assert!(problems.to_string().contains(words), "'{words}' is not in\n{problems}");
        }
    }

    #[test]
    fn the_root_relocates_every_path() {
        let package = PackageName::new("web").unwrap();
        let all = |places: &Places| {
            [
                places.config_file(),
                places.package_file(&package),
                places.secret_file(),
                places.state_dir(),
                places.run_dir(),
                places.api_socket(),
                places.keeper_socket(),
                places.log_dir(),
                places.package_log(&package),
            ]
        };
        let usual = all(&Places::under(None));
        assert_eq!(usual[0], Path::new("/etc/pkgctl/agent.toml"));
        assert_eq!(usual[1], Path::new("/etc/pkgctl/packages/web.toml"));
        assert_eq!(usual[8], Path::new("/var/log/pkgctl/packages/web.log"));
        let moved = all(&Places::under(Some(Path::new("/tmp/n1"))));
        for (usual, moved) in usual.iter().zip(&moved) {
            assert_eq!(moved, &Path::new("/tmp/n1").join(usual.strip_prefix("/").unwrap()));
        }
    }

    #[test]
    fn an_installed_template_is_preferred() {
        let dir = tempfile::tempdir().unwrap();
        let places = Places::under(Some(dir.path()));
        assert_eq!(places.template(), Path::new("pkg-templates/template.toml"));
        let installed = dir.path().join("usr/share/pkgctl/pkg-templates/template.toml");
        std::fs::create_dir_all(installed.parent().unwrap()).unwrap();
        std::fs::write(&installed, "").unwrap();
        assert_eq!(places.template(), installed);
    }
}
