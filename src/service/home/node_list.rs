//! Parses lite-raft's `conf/`: the node list, election timeout and snapshot period. All errors are reported together.

use std::collections::BTreeSet;
use std::net::{SocketAddr, ToSocketAddrs};
use std::path::Path;

use itertools::Itertools;

use crate::bounded;
use crate::cli::exit::Failed;
use crate::cli::profile::ProfileArg;
use crate::config::{FILE_LIMIT, PORT_DEFAULT, SNAPSHOT_PERIOD};
use crate::net::only_here::{OnlyHere, is_own, reachable};
use crate::package::NodeName;

/// The accepted election timeouts in seconds, and the minimum that lite-raft's author recommends for production.
const ELECTION_S: std::ops::RangeInclusive<u32> = 1..=60;
const ELECTION_PRODUCTION_S: u32 = 10;

/// The settings from `conf/`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct NodeList {
    /// In the order of the file.
    pub(super) nodes: Vec<NodeName>,
    pub(super) profile: ProfileArg,
    pub(super) snapshot_period: Option<u32>,
    /// Notes to print for the user.
    pub(super) remarks: Vec<String>,
}

impl NodeList {
    /// The node that creates the cluster. It is the first by name, so that nodes agree even if their lists differ in
    /// order.
    pub(super) fn founder(&self) -> &NodeName {
        self.nodes.iter().min().unwrap_or(&self.nodes[0])
    }
}

/// Reads the directory's `conf/`.
pub(super) fn read(dir: &Path) -> Result<NodeList, Failed> {
    let conf = dir.join("conf");
    let text = |name: &str| bounded::read_text(&conf.join(name), FILE_LIMIT);
    let list = text("cluster_nodes").map_err(|e| {
        Failed::usage(format!(
            "cannot read {}: {e}. The file must list the cluster's node names, separated by spaces; nothing was done",
            conf.join("cluster_nodes").display()
        ))
    })?;
    parse(&list, text("election_timeout").ok().as_deref(), text("snapshot_period").ok().as_deref())
        .map_err(|problems| Failed::usage(format!("{}; nothing was done", problems.join("\n"))))
}

fn parse(list: &str, election: Option<&str>, snapshots: Option<&str>) -> Result<NodeList, Vec<String>> {
    let mut nodes = Vec::new();
    let mut problems = Vec::new();
    let mut seen = BTreeSet::new();
    for word in list.lines().map(|line| line.split('#').next().unwrap_or("")).flat_map(str::split_whitespace) {
        match NodeName::new(word) {
            Ok(_) if !seen.insert(word) => problems.push(format!("conf/cluster_nodes: {word} is listed twice")),
            Ok(name) => nodes.push(name),
            Err(e) => problems.push(format!("conf/cluster_nodes: {e}")),
        }
    }
    if nodes.is_empty() && problems.is_empty() {
        problems.push("conf/cluster_nodes lists no nodes".to_owned());
    }
    let mut number = |name: &str, text: Option<&str>, range: std::ops::RangeInclusive<u32>| {
        let given = text.map(str::trim).filter(|text| !text.is_empty())?;
        let read = given.parse::<u32>().ok().filter(|number| range.contains(number));
        if read.is_none() {
            let least = range.start();
            let most = range.end();
            problems.push(format!("conf/{name}: '{}' is not a number from {least} to {most}", given.escape_debug()));
        }
        read
    };
    let election = number("election_timeout", election, ELECTION_S);
    let snapshot_period = number("snapshot_period", snapshots, SNAPSHOT_PERIOD);
    if !problems.is_empty() {
        return Err(problems);
    }
    let (profile, remarks) = timing(election);
    Ok(NodeList { nodes, profile, snapshot_period, remarks })
}

/// Maps an election timeout to a profile, which keeps all intervals consistent. Both profiles elect faster than the
/// given timeout, because lite-raft's waits of several seconds are unnecessary.
fn timing(election: Option<u32>) -> (ProfileArg, Vec<String>) {
    let Some(seconds) = election else { return (ProfileArg::Default, Vec::new()) };
    if seconds >= ELECTION_PRODUCTION_S {
        let text = format!("election_timeout {seconds}: profile wan, elections after 1 to 2 s, leases of 10 s");
        return (ProfileArg::Wan, vec![text]);
    }
    let text = format!("election_timeout {seconds}: profile default, elections after 150 to 300 ms, leases of 1.5 s");
    let advice = format!(
        "lite-raft's author recommends at least {ELECTION_PRODUCTION_S} s in production: once the cluster is up, \
         run `pkgctl tune --apply wan` if nodes can stall for more than a second"
    );
    (ProfileArg::Default, vec![text, advice])
}

/// Finds this machine in the list, by its host name or else by one of its addresses.
pub(super) fn own<'a>(nodes: &'a [NodeName], host: &str) -> Result<(&'a NodeName, SocketAddr), Failed> {
    let named = nodes.iter().find(|node| node.as_str() == host || short(node.as_str()) == short(host));
    let name = match named {
        Some(name) => name,
        None => nodes
            .iter()
            .find(|node| addresses(node).is_ok_and(|all| all.into_iter().any(reaches_here)))
            .ok_or_else(|| {
                Failed::usage(format!(
                    "this machine, {host}, is not listed in conf/cluster_nodes ({}); nothing was done",
                    nodes.iter().join(" ")
                ))
            })?,
    };
    let found = addresses(name).map_err(|e| {
        Failed::usage(format!("cannot resolve {name} ({e}): add it to DNS or /etc/hosts; nothing was done"))
    })?;
    let only_here = |e: OnlyHere| Failed::usage(format!("{e}; nothing was done"));
    let found = reachable(name.as_str(), found).map_err(only_here)?;
    let Some(address) = found.iter().copied().find(|address| is_own(address.ip())) else {
        let all: Vec<String> = found.iter().map(|address| address.ip().to_string()).collect();
        let text =
            format!("{name} resolves to {}, which is not an address of this machine; nothing was done", all.join(", "));
        return Err(Failed::usage(text));
    };
    if address.ip().is_loopback() && nodes.len() > 1 {
        return Err(only_here(OnlyHere::of(name.as_str(), address.ip())));
    }
    Ok((name, address))
}

fn short(host: &str) -> &str {
    // An address has no short form.
    if host.parse::<std::net::IpAddr>().is_ok() { host } else { host.split('.').next().unwrap_or(host) }
}

fn reaches_here(address: SocketAddr) -> bool {
    !address.ip().is_loopback() && is_own(address.ip())
}

/// Resolves a node's name. IPv4 comes first, because nodes prefer it for listening.
fn addresses(node: &NodeName) -> std::io::Result<Vec<SocketAddr>> {
    let mut all: Vec<SocketAddr> = (node.as_str(), PORT_DEFAULT).to_socket_addrs()?.collect();
    all.sort_by_key(SocketAddr::is_ipv6);
    if all.is_empty() { Err(std::io::Error::other("no addresses found")) } else { Ok(all) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn conf_is_read_as_lite_raft_writes_it() {
        let list = parse("node1 node2\n node3 # the last\n", Some("10\n"), Some("5000\n")).unwrap();
        assert_eq!(list.nodes.iter().map(NodeName::as_str).collect::<Vec<_>>(), ["node1", "node2", "node3"]);
        assert_eq!((list.profile, list.snapshot_period), (ProfileArg::Wan, Some(5000)));
        let list = parse("node1", Some("3"), None).unwrap();
        assert_eq!(list.profile, ProfileArg::Default);
        assert!(list.remarks[1].contains("in production"), "{:?}", list.remarks);
        assert!(parse("node1", None, Some("")).unwrap().remarks.is_empty());
    }

    #[test]
    fn founder_does_not_depend_on_the_list_order() {
        for list in ["node1 node2 node3", "node3 node2 node1", "node2 node3 node1"] {
            assert_eq!(parse(list, None, None).unwrap().founder().as_str(), "node1");
        }
    }

    #[test]
    fn all_configuration_errors_are_reported_together() {
        let problems = parse("n1 n1 a/b", Some("soon"), Some("5")).unwrap_err();
        assert_eq!(problems.len(), 4, "{problems:?}");
        assert!(parse("# nobody\n", None, None).unwrap_err()[0].contains("lists no nodes"));
    }

    #[test]
    fn machine_is_found_by_host_name_or_reported_as_unlisted() {
        let nodes: Vec<NodeName> = ["localhost"].iter().map(|n| NodeName::new(*n).unwrap()).collect();
        assert_eq!(own(&nodes, "localhost").unwrap().1.port(), PORT_DEFAULT);
        let two: Vec<NodeName> = ["localhost", "other"].iter().map(|n| NodeName::new(*n).unwrap()).collect();
        assert!(own(&two, "localhost").unwrap_err().message.contains("which other nodes cannot reach"));
        assert!(own(&two, "third.invalid").unwrap_err().message.contains("is not listed in"));
        assert_eq!((short("n1.example.org"), short("10.0.0.1")), ("n1", "10.0.0.1"));
    }
}
