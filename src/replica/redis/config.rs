//! Reads the few settings that the controller needs from Redis's configuration file. Redis itself judges the syntax.
//!
//! `CONFIG GET` would not do: the settings are needed before the start, and hardened servers rename that command.

use std::collections::BTreeMap;
use std::fmt::Write;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail};

use super::connection::{Endpoint, Login};
use crate::engine::replication::ServerAddress;

const INCLUDE_DEPTH_MAX: usize = 16;
const SNAPSHOT_DEFAULT: &str = "dump.rdb";
const PORT_DEFAULT: u16 = 6379;
/// The interval of a primary's pings in seconds, unless the file sets one. Redis's own 10 s would hide a broken link.
const PING_PERIOD_DEFAULT: u64 = 1;

/// Other names of a directive, in older releases of Redis or in Valkey, and the name that is used here.
const ALIASES: [(&str, &str); 4] = [
    ("min-slaves-to-write", "min-replicas-to-write"),
    ("primaryauth", "masterauth"),
    ("primaryuser", "masteruser"),
    ("repl-ping-slave-period", "repl-ping-replica-period"),
];

/// The last arguments of each directive. It has no `Debug`, because they include passwords.
#[derive(Default)]
pub(super) struct Config {
    directives: BTreeMap<String, Vec<String>>,
    /// The directives that pkgctl has added, which the server gets after the file.
    added: BTreeMap<&'static str, String>,
}

/// An argument of `bind`.
struct BoundAddress {
    ip: IpAddr,
    /// A dash marks an address that Redis skips if the host lacks it.
    is_optional: bool,
}

impl BoundAddress {
    /// None for a host name.
    fn parse(word: &str) -> Option<Self> {
        let ip = match word.trim_prefix('-') {
            "*" => Ipv4Addr::UNSPECIFIED.into(),
            "::*" => Ipv6Addr::UNSPECIFIED.into(),
            "localhost" => Ipv4Addr::LOCALHOST.into(),
            literal => literal.parse().ok()?,
        };
        Some(Self { ip, is_optional: word.starts_with('-') })
    }
}

/// The address at which this node reaches a socket that is bound to `bound`.
pub(super) fn local_address(bound: IpAddr) -> IpAddr {
    match bound {
        IpAddr::V4(Ipv4Addr::UNSPECIFIED) => Ipv4Addr::LOCALHOST.into(),
        IpAddr::V6(Ipv6Addr::UNSPECIFIED) => Ipv6Addr::LOCALHOST.into(),
        ip => ip,
    }
}

impl Config {
    pub(super) fn read(path: &Path) -> Result<Self> {
        let mut config = Self::default();
        config.add_file(path, 0)?;
        Ok(config)
    }

    fn add_file(&mut self, path: &Path, depth: usize) -> Result<()> {
        if depth > INCLUDE_DEPTH_MAX {
            bail!("{} includes itself", path.display());
        }
        let bytes = std::fs::read(path).with_context(|| format!("cannot read {}", path.display()))?;
        for line in String::from_utf8_lossy(&bytes).lines().map(str::trim).filter(|line| !line.starts_with('#')) {
            let mut words = split_words(line).into_iter();
            let Some(name) = words.next().map(|name| name.to_ascii_lowercase()) else { continue };
            if name == "include" {
                self.include(&words.next().unwrap_or_default(), depth + 1)?;
                continue;
            }
            // These directives apply to the command or user that their first argument names.
            if name == "rename-command" || name == "user" {
                let subject = words.next().unwrap_or_default().to_ascii_lowercase();
                self.directives.insert(format!("{name} {subject}"), words.collect());
                continue;
            }
            let alias = ALIASES.iter().find(|(alias, _)| *alias == name);
            self.directives.insert(alias.map_or(name, |(_, usual)| (*usual).to_owned()), words.collect());
        }
        Ok(())
    }

    fn include(&mut self, pattern: &str, depth: usize) -> Result<()> {
        // Redis changes its working directory as soon as it has read `dir`.
        let pattern = self.directory().join(pattern).to_string_lossy().into_owned();
        if !pattern.contains(['*', '?', '[']) {
            return self.add_file(Path::new(&pattern), depth);
        }
        let options = glob::MatchOptions { require_literal_leading_dot: true, ..glob::MatchOptions::new() };
        for path in glob::glob_with(&pattern, options).with_context(|| format!("cannot include {pattern}"))? {
            self.add_file(&path?, depth)?;
        }
        Ok(())
    }

    /// Overrides the file for the next start.
    pub(super) fn add(&mut self, name: &'static str, value: &str) {
        self.directives.insert(name.to_owned(), vec![value.to_owned()]);
        self.added.insert(name, value.to_owned());
    }

    /// Names the append-only files after the snapshot, unless the file turns them on itself. Several servers may share the
    /// directory, and another one may use the default names.
    pub(super) fn separate_append_only_files(&mut self) {
        let snapshot = self.value("dbfilename").unwrap_or(SNAPSHOT_DEFAULT);
        let file = format!("{snapshot}.aof").replace(char::is_whitespace, "_");
        let directory = format!("{snapshot}.appendonlydir");
        if !self.is_on("appendonly") || self.directory().join(&directory).exists() {
            self.add("appendfilename", &file);
            self.add("appenddirname", &directory);
        }
    }

    /// The first argument. An empty one unsets a directive.
    fn value(&self, name: &str) -> Option<&str> {
        self.directives.get(name)?.first().map(String::as_str).filter(|value| !value.is_empty())
    }

    pub(super) fn is_on(&self, name: &str) -> bool {
        self.value(name).is_some_and(|value| value.eq_ignore_ascii_case("yes"))
    }

    pub(super) fn port(&self) -> u16 {
        self.value("port").and_then(|port| port.parse().ok()).unwrap_or(PORT_DEFAULT)
    }

    pub(super) fn ping_period_seconds(&self) -> u64 {
        self.value("repl-ping-replica-period").and_then(|period| period.parse().ok()).unwrap_or(PING_PERIOD_DEFAULT)
    }

    pub(super) fn min_replicas(&self) -> u64 {
        self.value("min-replicas-to-write").and_then(|count| count.parse().ok()).unwrap_or_default()
    }

    pub(super) fn is_renamed(&self, command: &str) -> bool {
        self.directives.contains_key(&format!("rename-command {}", command.to_ascii_lowercase()))
    }

    /// The data directory. The server is started in the root directory.
    pub(super) fn directory(&self) -> PathBuf {
        Path::new("/").join(self.value("dir").unwrap_or_default())
    }

    pub(super) fn snapshot(&self) -> PathBuf {
        self.directory().join(self.value("dbfilename").unwrap_or(SNAPSHOT_DEFAULT))
    }

    /// Where Redis 6 kept its append-only file. Later releases still convert such a file.
    pub(super) fn single_append_only_file(&self) -> PathBuf {
        self.directory().join(self.append_only_name())
    }

    pub(super) fn append_only_directory(&self) -> PathBuf {
        self.directory().join(self.value("appenddirname").unwrap_or("appendonlydir"))
    }

    pub(super) fn has_append_only_files(&self) -> bool {
        let manifest = self.append_only_directory().join(format!("{}.manifest", self.append_only_name()));
        manifest.exists() || self.single_append_only_file().exists()
    }

    fn append_only_name(&self) -> &str {
        self.value("appendfilename").unwrap_or("appendonly.aof")
    }

    pub(super) fn unix_socket(&self) -> Option<&Path> {
        self.value("unixsocket").map(Path::new)
    }

    /// The arguments of `bind`. Redis splits a single one, so that a quoted list works too.
    fn bind_arguments(&self) -> Option<Vec<String>> {
        match self.directives.get("bind")?.as_slice() {
            [list] => Some(split_words(list)),
            words => Some(words.to_vec()),
        }
    }

    /// The addresses that the server listens on, the required ones first. A host name is skipped.
    fn bound_addresses(&self) -> Vec<BoundAddress> {
        let words = self.bind_arguments().unwrap_or_else(|| vec!["*".to_owned(), "-::*".to_owned()]);
        let mut addresses: Vec<BoundAddress> = words.iter().filter_map(|word| BoundAddress::parse(word)).collect();
        addresses.sort_by_key(|bound| bound.is_optional);
        addresses
    }

    pub(super) fn listens_only_on_loopback(&self) -> bool {
        let addresses = self.bound_addresses();
        self.bind_arguments().is_some_and(|words| words.len() == addresses.len())
            && addresses.iter().all(|bound| bound.ip.is_loopback())
    }

    /// Whether clients can connect to this floating IP once the node has it. Redis binds only at its start, when a replica lacks
    /// the address, and then skips an optional one.
    pub(super) fn listens_on(&self, address: IpAddr) -> bool {
        self.bound_addresses().iter().any(|bound| {
            let is_wildcard = bound.ip.is_unspecified() && bound.ip.is_ipv4() == address.is_ipv4();
            is_wildcard || (bound.ip == address && !bound.is_optional)
        })
    }

    /// Whether protected mode rejects other hosts. It does unless the default user has a password.
    pub(super) fn is_protected(&self) -> bool {
        (self.value("protected-mode").is_none() || self.is_on("protected-mode")) && !self.has_default_password()
    }

    fn has_default_password(&self) -> bool {
        let has_password = |rules: &Vec<String>| !rules.iter().any(|rule| rule == "nopass");
        if let Some(file) = self.value("aclfile") {
            // Its lines have the form of the directive. If it cannot be read, Redis reports that.
            let Ok(users) = Self::read(&self.directory().join(file)) else { return true };
            return users.directives.get("user default").is_some_and(has_password);
        }
        self.directives.get("user default").map_or(self.value("requirepass").is_some(), has_password)
    }

    /// How the controller reaches the server on its own node, whose address is `node`. `own` are the node's permanent addresses.
    /// Any other would lead to another node's server, for example if the file was copied from there.
    pub(super) fn endpoint(&self, node: IpAddr, own: &[IpAddr]) -> Endpoint {
        let mut candidates = self.bound_addresses().into_iter().map(|bound| local_address(bound.ip));
        let address = candidates.find(|ip| ip.is_loopback() || own.contains(ip)).unwrap_or(node);
        self.endpoint_at(ServerAddress::Tcp(SocketAddr::new(address, self.port())))
    }

    pub(super) fn endpoint_at(&self, address: ServerAddress) -> Endpoint {
        Endpoint { address, login: self.login() }
    }

    /// The default user is preferred, because the replicas' user often may only replicate.
    fn login(&self) -> Option<Login> {
        // Redis ignores `requirepass` if it has an ACL file.
        if let Some(password) = self.value("requirepass")
            && (self.value("aclfile").is_none() || self.value("masterauth").is_none())
        {
            return Some(Login { user: None, password: password.to_owned() });
        }
        let password = self.value("masterauth")?.to_owned();
        Some(Login { user: self.value("masteruser").map(str::to_owned), password })
    }

    pub(super) fn passwords(&self) -> Vec<String> {
        let names = ["requirepass", "masterauth", "tls-key-file-pass", "tls-client-key-file-pass"];
        names.iter().filter_map(|name| self.value(name)).map(str::to_owned).collect()
    }

    /// The lines that follow the file when the server starts on the node with this address.
    pub(super) fn overrides(&self, node: IpAddr) -> String {
        let mut lines = format!(
            "daemonize no\nsupervised no\npidfile \"\"\nlogfile \"\"\nreplica-read-only yes\nreplicaof {} {}\n\
             replica-announce-ip {node}\nshutdown-on-sigterm save force\n",
            super::NO_PRIMARY.ip(),
            super::NO_PRIMARY.port(),
        );
        let ping_period = PING_PERIOD_DEFAULT.to_string();
        let defaults = [
            ("masterauth", self.value("requirepass")),
            ("repl-ping-replica-period", Some(ping_period.as_str())),
            // Otherwise a replica with a full disk exits, although its memory may hold the only other copy.
            ("replica-ignore-disk-write-errors", Some("yes")),
        ];
        for (name, value) in defaults {
            if let (None, Some(value)) = (self.value(name), value) {
                let _ = writeln!(lines, "{name} {}", quote(value));
            }
        }
        for (name, value) in &self.added {
            let _ = writeln!(lines, "{name} {}", quote(value));
        }
        lines
    }
}

fn quote(value: &str) -> String {
    let escaped: String = value.bytes().map(|byte| format!("\\x{byte:02x}")).collect();
    format!("\"{escaped}\"")
}

/// Splits a line as Redis does: at spaces, with escapes between double quotes, and only `\'` between single quotes.
fn split_words(line: &str) -> Vec<String> {
    let mut words = Vec::new();
    let mut rest = line.as_bytes().trim_ascii_start();
    while !rest.is_empty() {
        let (word, after) = first_word(rest);
        words.push(String::from_utf8_lossy_owned(word));
        rest = after.trim_ascii_start();
    }
    words
}

fn first_word(mut text: &[u8]) -> (Vec<u8>, &[u8]) {
    let mut word = Vec::new();
    let mut quote = None;
    loop {
        text = match (quote, text) {
            (_, []) => return (word, text),
            (None, [space, rest @ ..]) if space.is_ascii_whitespace() => return (word, rest),
            (None, [opening @ (b'"' | b'\''), rest @ ..]) => {
                quote = Some(*opening);
                rest
            }
            (Some(opening), [closing, rest @ ..]) if *closing == opening => return (word, rest),
            (Some(b'"'), [b'\\', b'x', high, low, rest @ ..]) if let Ok(byte) = hex::decode([*high, *low]) => {
                word.extend(byte);
                rest
            }
            (Some(b'"'), [b'\\', escaped, rest @ ..]) => {
                word.push(unescape(*escaped));
                rest
            }
            (Some(b'\''), [b'\\', byte @ b'\'', rest @ ..]) | (_, [byte, rest @ ..]) => {
                word.push(*byte);
                rest
            }
        };
    }
}

fn unescape(letter: u8) -> u8 {
    match letter {
        b'n' => b'\n',
        b'r' => b'\r',
        b't' => b'\t',
        b'b' => 0x08,
        b'a' => 0x07,
        other => other,
    }
}

#[cfg(test)]
pub(super) mod tests {
    use std::fs;

    use super::*;

    const NODE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 0, 0, 1));

    pub(in crate::replica::redis) fn config(text: &str) -> Config {
        let file = tempfile::NamedTempFile::new().unwrap();
        fs::write(file.path(), text).unwrap();
        Config::read(file.path()).unwrap()
    }

    #[test]
    fn passwords_are_unquoted_as_redis_does() {
        for (written, password) in [
            ("sesame\r", "sesame"),
            ("a#b", "a#b"),
            (r#""open \"sesame\"\x21\n""#, "open \"sesame\"!\n"),
            (r"'it\'s \n'", r"it's \n"),
            ("\"pässword\"", "pässword"),
        ] {
            let config = config(&format!("# requirepass other\n  RequirePass\t{written}\n"));
            assert_eq!(config.login().unwrap().password, password);
            assert_eq!(self::config(&config.overrides(NODE)).value("masterauth"), Some(password));
        }
    }

    #[test]
    fn the_last_directive_counts_and_includes_are_read_in_place() {
        let directory = tempfile::tempdir().unwrap();
        let path = directory.path().display();
        fs::write(directory.path().join("a.conf"), "port 2\ndbfilename a.rdb\nprimaryauth x").unwrap();
        fs::write(directory.path().join("b.conf"), "port 3").unwrap();
        let config = config(&format!("port 1\ndir {path}\ninclude *.conf\ninclude none/*\ndbfilename last.rdb"));
        assert_eq!((config.port(), config.snapshot()), (3, directory.path().join("last.rdb")));
        assert!(!config.overrides(NODE).contains("masterauth"));

        let looping = directory.path().join("loop");
        fs::write(&looping, format!("include {path}/loop")).unwrap();
        assert!(Config::read(&looping).err().unwrap().to_string().contains("includes itself"));
    }

    #[test]
    fn the_controller_connects_to_an_address_that_the_server_binds_on_this_node() {
        for (bind, address, is_local) in [
            ("", "127.0.0.1:6379", false),
            ("bind 127.0.0.1 -::1", "127.0.0.1:6379", true),
            ("bind -::* *", "127.0.0.1:6379", false),
            ("bind ::*", "[::1]:6379", false),
            ("bind 10.0.0.7 127.0.0.1", "10.0.0.7:6379", false),
            ("bind \"10.0.0.7 127.0.0.1\"", "10.0.0.7:6379", false),
            ("bind 10.0.0.2 127.0.0.1", "127.0.0.1:6379", false),
            ("bind 10.0.0.2", "10.0.0.1:6379", false),
            ("bind db1.example", "10.0.0.1:6379", false),
        ] {
            let config = config(bind);
            assert_eq!(config.endpoint(NODE, &[NODE, "10.0.0.7".parse().unwrap()]).address.to_string(), address);
            assert_eq!(config.listens_only_on_loopback(), is_local, "{bind}");
        }
    }

    #[test]
    fn only_a_wildcard_of_its_family_or_the_required_address_itself_covers_a_floating_ip() {
        for (bind, listens) in [
            ("", true),
            ("bind * -::*", true),
            ("bind \"* -::*\"", true),
            ("bind 10.0.0.9", true),
            ("bind -10.0.0.9", false),
            ("bind ::*", false),
            ("bind 127.0.0.1 10.0.0.1", false),
        ] {
            assert_eq!(config(bind).listens_on("10.0.0.9".parse().unwrap()), listens, "{bind}");
        }
    }

    #[test]
    fn servers_that_share_a_directory_get_their_own_append_only_files() {
        for (lines, directory) in [
            ("dbfilename dump.rdb", "/none/dump.rdb.appendonlydir"),
            ("dbfilename jobs.rdb", "/none/jobs.rdb.appendonlydir"),
            ("dbfilename jobs.rdb\nappendonly yes", "/none/appendonlydir"),
        ] {
            let mut config = config(&format!("dir /none\n{lines}"));
            config.separate_append_only_files();
            assert_eq!(config.append_only_directory(), Path::new(directory), "{lines}");
            let passed = self::config(&format!("dir /none\n{}", config.overrides(NODE)));
            assert_eq!(passed.append_only_directory(), Path::new(directory), "{lines}");
        }
    }

    #[test]
    fn an_acl_file_makes_the_controller_use_the_replicas_login() {
        let lines = "requirepass a\nmasteruser replica\nmasterauth b\n";
        assert_eq!(config(lines).login().unwrap().user, None);
        assert_eq!(config(&format!("{lines}aclfile /x")).login().unwrap().user.as_deref(), Some("replica"));
        assert!(config("requirepass \"\"").login().is_none());
    }
}
