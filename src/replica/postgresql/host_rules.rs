//! Reads the rules of `pg_hba.conf` that apply to TCP connections.
//!
//! The view `pg_hba_file_rules` would need a running server.

use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, ToSocketAddrs};
use std::path::Path;

use anyhow::{Context, Result, ensure};
use ipnet::IpNet;

use super::access::{fields, with_block};
use super::directory::names;

/// PostgreSQL's limit for nested includes.
const DEPTH_MAX: usize = 10;

/// The addresses that a rule matches.
pub(super) enum Clients {
    All,
    /// The subnets of the node's own addresses.
    SameNet,
    Networks(Vec<IpNet>),
    /// Such as a domain, whose members only a reverse lookup would tell.
    Unknown,
}

pub(super) struct HostRule {
    connection: String,
    databases: String,
    users: String,
    pub clients: Clients,
    pub rejects: bool,
    /// Without the options, which may hold a password.
    pub text: String,
}

impl HostRule {
    /// None for a line that is not a rule for TCP connections.
    pub(super) fn parse(line: &str) -> Option<Self> {
        let fields = fields(line);
        let [connection, databases, users, address, rest @ ..] = fields.as_slice() else { return None };
        if !unquoted(connection).starts_with("host") {
            return None;
        }
        // An address without a prefix length is followed by a netmask.
        let (clients, method, length) = match (unquoted(address).parse::<IpAddr>(), rest) {
            (Ok(ip), [mask, method, ..]) => {
                let network = unquoted(mask).parse().ok().and_then(|mask| IpNet::with_netmask(ip, mask).ok());
                (network.map_or(Clients::Unknown, |network| Clients::Networks(vec![network.trunc()])), method, 6)
            }
            (_, [method, ..]) => (clients(address), method, 5),
            (_, []) => return None,
        };
        Some(Self {
            connection: unquoted(connection).to_owned(),
            databases: databases.clone(),
            users: users.clone(),
            clients,
            rejects: unquoted(method) == "reject",
            text: fields[..length].join(" "),
        })
    }

    /// Whether it evidently takes all the connections of a later rule, from an address that both match.
    pub(super) fn covers(&self, later: &Self) -> bool {
        let lists = |list: &str, name: &str| list.split(',').any(|own| own == name);
        // `all` does not match a replication connection, and a file may name that too.
        let has_database = |name: &str| {
            lists(&self.databases, name)
                || (lists(&self.databases, "all") && name != "replication" && !name.starts_with('@'))
        };
        (self.connection == "host" || self.connection == later.connection)
            && later.databases.split(',').all(has_database)
            && later.users.split(',').all(|name| lists(&self.users, name) || lists(&self.users, "all"))
    }
}

fn unquoted(field: &str) -> &str {
    field.trim_matches('"')
}

fn clients(address: &str) -> Clients {
    match address {
        "all" => Clients::All,
        "samenet" => Clients::SameNet,
        "samehost" => Clients::Networks(Vec::new()),
        _ => match unquoted(address).parse::<IpNet>() {
            Ok(network) => Clients::Networks(vec![network.trunc()]),
            Err(_) => resolve(unquoted(address))
                .map_or(Clients::Unknown, |all| Clients::Networks(all.into_iter().map(IpNet::from).collect())),
        },
    }
}

/// The addresses of a host name, or the address itself.
pub(super) fn resolve(name: &str) -> Option<Vec<IpAddr>> {
    if name.starts_with(['.', '@']) {
        return None;
    }
    Some((name, 0).to_socket_addrs().ok()?.map(|address| address.ip()).collect())
}

/// The rules of a file and its includes in their order, without pkgctl's block. A missing file has none.
pub(super) fn read(path: &Path) -> Result<Vec<HostRule>> {
    read_nested(path, 0)
}

fn read_nested(path: &Path, depth: usize) -> Result<Vec<HostRule>> {
    ensure!(depth <= DEPTH_MAX, "cannot read {}: the includes are nested too deeply", path.display());
    let bytes = match fs::read(path) {
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(Vec::new()),
        bytes => bytes.with_context(|| format!("cannot read {}", path.display()))?,
    };
    // A backslash continues a line, even in a comment.
    let text = String::from_utf8_lossy(&with_block(&bytes, "")).replace("\r\n", "\n").replace("\\\n", "");
    let mut rules = Vec::new();
    for line in text.lines() {
        let fields = fields(line);
        let [directive, target] = fields.as_slice() else {
            rules.extend(HostRule::parse(line));
            continue;
        };
        let target = path.parent().unwrap_or(path).join(unquoted(target));
        let files = match directive.as_str() {
            "include" | "include_if_exists" => vec![target],
            "include_dir" => {
                let visible = names(&target).into_iter().filter(|name| !name.starts_with('.'));
                let paths = visible.map(|name| target.join(name));
                paths.filter(|path| path.extension().is_some_and(|it| it == "conf") && path.is_file()).collect()
            }
            _ => Vec::new(),
        };
        for file in files {
            rules.extend(read_nested(&file, depth + 1)?);
        }
    }
    Ok(rules)
}

#[cfg(test)]
mod tests {
    use super::super::access::block;
    use super::*;

    #[test]
    fn includes_and_continued_lines_are_read_in_order_without_the_block_and_the_options() {
        let config = tempfile::tempdir().unwrap();
        fs::create_dir(config.path().join("more")).unwrap();
        let own = "local all all peer\ninclude_dir more\ninclude_if_exists absent\nhost all \\\r\n d all ldap ldapbindpasswd=x";
        for (name, text) in [
            ("pg_hba.conf", format!("{}\n{own}", block(&[], "postgres", &[])).as_str()),
            ("more/2.conf", "include \"../the rest\""),
            ("more/1.conf", "hostssl all a 10.0.0.0 255.0.0.0 md5 # note"),
            ("more/1.conf.bak", "host all b all trust"),
            ("the rest", "host all c samenet reject"),
        ] {
            fs::write(config.path().join(name), text).unwrap();
        }
        let rules = read(&config.path().join("pg_hba.conf")).unwrap();
        let expected = ["hostssl all a 10.0.0.0 255.0.0.0 md5", "host all c samenet reject", "host all d all ldap"];
        assert_eq!(Vec::from_iter(rules.iter().map(|rule| rule.text.as_str())), expected);
    }
}
