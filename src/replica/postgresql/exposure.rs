//! Finds the clients that `pg_hba.conf` admits, and that only `listen_addresses` keeps out.
//!
//! pkgctl's server listens on all addresses, because a floating address can arrive after the start. An administrator may have
//! relied on the narrower setting, so a takeover is refused until one of the two has changed. The check has three steps:
//!
//! 1. The node's routes tell from which networks the server would become reachable.
//! 2. The subnets of the package's addresses and of the cluster addresses are intended, and do not count.
//! 3. A rule exposes the server if it admits a part of the rest, and no earlier rule takes those connections.

use std::fs;
use std::net::IpAddr;
use std::path::PathBuf;

use anyhow::Result;
use ipnet::IpNet;

use super::access::has_block;
use super::host_rules::{self, Clients, HostRule, resolve};
use super::installation::Installation;
use super::sql::{Link, QUICK};
use crate::replica::opening::{ANY_ADDRESS, EVERYWHERE, Host, Opening};
use crate::resource::replica::INTENDED_VARIABLE;

pub(super) const REMEDY: &str =
    "narrow that rule, or set listen_addresses = '*' in postgresql.conf on that node to admit those clients";

/// The comma tells an empty value from no row.
const LISTEN_OPTION: &str =
    "SELECT ',' || setting FROM pg_settings WHERE name = 'listen_addresses' AND source = 'command line'";

/// Describes the first rule that a takeover would expose. `trial` has the node's settings, and `own_rules` is the package's `hba`.
pub(super) async fn find(site: &Installation, trial: &Installation, own_rules: &[String]) -> Result<Option<String>> {
    let directory = &site.directory;
    if directory.work.exists() && directory.identity().is_some() {
        return Ok(None);
    }
    let file = PathBuf::from(trial.setting("hba_file").await?);
    // pkgctl has run a server with this file, on data that has since been replaced, as by a restore.
    if directory.work.exists() && fs::read(&file).is_ok_and(|contents| has_block(&contents)) {
        return Ok(None);
    }
    let setting = match listen_option(site).await {
        Some(option) => option,
        None => trial.setting("listen_addresses").await?,
    };
    let intended = serde_json::from_slice(std::env::var(INTENDED_VARIABLE)?.as_bytes())?;
    let mut host = Host::read()?;
    if fs::canonicalize(&file).is_ok_and(|file| file.starts_with(&directory.data)) {
        host.add_unknown_networks();
    }
    let opening = Opening::new(&host, &listened(&setting), &intended);
    let own_rules: Vec<HostRule> = own_rules.iter().filter_map(|line| HostRule::parse(line)).collect();
    let rules = host_rules::read(&file)?;
    Ok(opening.first_exposed(&own_rules, &rules).map(|(rule, network)| {
        format!(
            "pkgctl listens on all addresses, so the rule `{}` of {} would admit clients in {network} that \
             listen_addresses = '{setting}' keeps out",
            rule.text,
            file.display()
        )
    }))
}

/// The setting on the command line of a running server, which overrides the files.
async fn listen_option(site: &Installation) -> Option<String> {
    let lock = site.directory.lock_file();
    let [_, _, _, port, socket, ..] = lock.as_slice() else { return None };
    if !site.directory.is_in_use() {
        return None;
    }
    let row = Link::local(site, socket, port).execute(LISTEN_OPTION, QUICK).await.ok()?;
    row.strip_prefix(',').map(str::to_owned)
}

/// The addresses in a value of `listen_addresses`.
fn listened(setting: &str) -> Vec<IpAddr> {
    let names = setting.split(',').map(|name| name.trim().trim_matches('"')).filter(|name| !name.is_empty());
    names.flat_map(|name| if name == "*" { ANY_ADDRESS.to_vec() } else { resolve(name).unwrap_or_default() }).collect()
}

impl Opening {
    /// The first of a file's rules that admits new clients, and their network. `own_rules` precede them, and are deliberate.
    fn first_exposed<'r>(&self, own_rules: &[HostRule], rules: &'r [HostRule]) -> Option<(&'r HostRule, IpNet)> {
        for (at, rule) in rules.iter().enumerate().filter(|(_, rule)| !rule.rejects) {
            let earlier = own_rules.iter().chain(&rules[..at]).filter(|earlier| earlier.covers(rule));
            // In doubt, an earlier rule matches nobody, and this one everybody.
            let taken: Vec<IpNet> =
                earlier.flat_map(|earlier| self.matched(earlier).unwrap_or_default()).copied().collect();
            let admitted = self.matched(rule).unwrap_or(&EVERYWHERE);
            if let Some(network) = admitted.iter().find_map(|network| self.new_part(*network, &taken)) {
                return Some((rule, network));
            }
        }
        None
    }

    fn matched<'a>(&'a self, rule: &'a HostRule) -> Option<&'a [IpNet]> {
        match &rule.clients {
            Clients::All => Some(&EVERYWHERE),
            Clients::SameNet => Some(&self.subnets),
            Clients::Networks(networks) => Some(networks),
            Clients::Unknown => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::resource::replica::IntendedNetworks;

    const LOCAL: &str = "127.0.0.1, ::1";
    const PRIVATE: &str = "127.0.0.1,10.0.0.1";

    fn networks(all: &[(&str, u32)]) -> Vec<(IpNet, u32)> {
        all.iter().map(|(network, interface)| (network.parse().unwrap(), *interface)).collect()
    }

    /// Only the cluster's network.
    fn isolated() -> Host {
        Host { addresses: networks(&[("10.0.0.1/24", 1), ("fe80::1/64", 1)]), routes: Vec::new(), floating: Vec::new() }
    }

    /// Also an outside network with the default route, and a route to an office over the cluster's network.
    fn connected() -> Host {
        let mut host = isolated();
        host.addresses.extend(networks(&[("192.0.2.1/24", 2), ("2001:db8::1/64", 2)]));
        host.routes = networks(&[("0.0.0.0/0", 2), ("::/0", 2), ("10.5.0.0/16", 1)]);
        host
    }

    fn exposed(host: &Host, setting: &str, own_rules: &str, rules: &str) -> Option<String> {
        let intended = IntendedNetworks {
            nodes: vec!["10.0.0.1".parse().unwrap(), "10.2.0.1".parse().unwrap()],
            package: vec!["10.1.0.100/24".parse().unwrap()],
        };
        let parse = |text: &str| Vec::from_iter(text.lines().map(|line| HostRule::parse(line).unwrap()));
        let opening = Opening::new(host, &listened(setting), &intended);
        opening.first_exposed(&parse(own_rules), &parse(rules)).map(|(_, network)| network.to_string())
    }

    #[test]
    fn a_rule_is_exposed_if_it_admits_a_network_that_is_neither_listened_on_nor_intended() {
        for (setting, address, expected) in [
            (PRIVATE, "0.0.0.0/0", Some("192.0.2.0/24")),
            (PRIVATE, "192.0.2.128 255.255.255.128", Some("192.0.2.128/25")),
            (PRIVATE, "198.51.100.7/32", Some("198.51.100.7/32")),
            (PRIVATE, "all", Some("192.0.2.0/24")),
            (PRIVATE, "samenet", Some("192.0.2.0/24")),
            (PRIVATE, ".example.com", Some("192.0.2.0/24")),
            (PRIVATE, "10.5.1.0/24", None),
            (LOCAL, "10.5.1.0/24", Some("10.5.1.0/24")),
            ("", "10.0.0.0/8", Some("10.5.0.0/16")),
            (LOCAL, "127.0.0.1/32", None),
            (LOCAL, "::1/128", None),
            (LOCAL, "localhost", None),
            (LOCAL, "samehost", None),
            (LOCAL, "10.0.0.0/24", None),
            (LOCAL, "10.1.0.0/24", None),
            (LOCAL, "10.2.0.0/24", None),
            ("10.0.0.1, 192.0.2.1", "0.0.0.0/0", None),
            ("0.0.0.0", "0.0.0.0/0", None),
            ("0.0.0.0", "all", Some("2001:db8::/64")),
            ("*", "all", None),
        ] {
            let found = exposed(&connected(), setting, "", &format!("host all all {address} md5"));
            assert_eq!(found.as_deref(), expected, "'{setting}' with {address}");
        }
    }

    #[test]
    fn another_packages_address_opens_its_subnet_unless_that_is_served() {
        for (floating, subnet, expected) in
            [("198.51.100.10", "198.51.100.0/24", Some("198.51.100.0/24")), ("10.0.0.50", "10.0.0.0/24", None)]
        {
            let host =
                Host { routes: networks(&[(subnet, 1)]), floating: vec![floating.parse().unwrap()], ..isolated() };
            assert_eq!(exposed(&host, PRIVATE, "", "host all all 0.0.0.0/0 trust").as_deref(), expected);
        }
    }

    #[test]
    fn an_earlier_rule_protects_only_the_connections_that_it_takes() {
        let rule = "host all,replication shop 192.0.2.0/24 trust";
        for (earlier, is_exposed) in [
            ("host all,replication all all reject", false),
            ("host all,replication shop 192.0.2.0/25 reject\nhost replication,all all 192.0.2.128/25 reject", false),
            ("host all,replication all 192.0.2.0/25 reject", true),
            ("host all all all reject", true),
            ("hostnossl all,replication all all reject", true),
            ("host all,replication postgres all reject", true),
            ("host all,replication all .example.com reject", true),
        ] {
            let found = exposed(&connected(), PRIVATE, "", &format!("{earlier}\n{rule}"));
            assert_eq!(found.is_some(), is_exposed, "{earlier}");
        }
        assert_eq!(exposed(&connected(), PRIVATE, "host all,replication all all md5", rule), None);
    }

    #[test]
    fn a_node_without_other_networks_passes_unless_its_rules_are_cloned() {
        let mut host = isolated();
        assert_eq!(exposed(&host, LOCAL, "", "host all all all trust"), None);
        host.add_unknown_networks();
        assert_eq!(exposed(&host, LOCAL, "", "host all all all trust").as_deref(), Some("0.0.0.0/0"));
        assert_eq!(exposed(&host, LOCAL, "", "host all all samenet trust"), None);
    }
}
