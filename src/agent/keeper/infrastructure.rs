//! Tells the keeper the storage servers and fence devices. Their traffic must keep the node's own source address, because the guard
//! blocks a floating one when the lease ends. The keeper already knows the members.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use futures::future::join_all;

use super::KeeperConnection;
use crate::agent::context::Pass;
use crate::agent::event_loop::Event;
use crate::agent::platform::Platform;
use crate::engine::{State, VoterTime};
use crate::keeper_protocol::{Hosts, ToKeeper};
use crate::package::kind::Hold;
use crate::package::secret::is_secret_name;

const RESOLVE_EVERY: Duration = Duration::from_secs(30);
/// The options in which fence agents take a host name. Addresses and URLs are recognized in any option.
const HOST_OPTIONS: [&str; 6] = ["ip", "ipaddr", "host", "hostname", "server", "address"];

#[derive(Debug, Default)]
pub(super) struct Infrastructure {
    /// The hosts in the state.
    listed: BTreeSet<String>,
    /// A package uses `source_for`, so the names must be resolved.
    needs_addresses: bool,
    resolved: Hosts,
    next_lookup: VoterTime,
    is_resolving: bool,
}

impl Infrastructure {
    fn addresses_of(&self, host: &str) -> BTreeSet<IpAddr> {
        host.parse().map_or_else(|_| self.resolved.get(host).cloned().unwrap_or_default(), |address| [address].into())
    }
}

impl<P: Platform> KeeperConnection<P> {
    pub(crate) fn record_addresses(&mut self, resolved: Hosts) {
        self.infrastructure.resolved = resolved;
        self.infrastructure.is_resolving = false;
    }

    pub(super) fn relay_infrastructure(&mut self, pass: &Pass) {
        // While it replays the log, a restarted agent knows fewer hosts than its keeper.
        if !pass.is_current || !self.is_supported() {
            return;
        }
        if pass.changed.affects_configuration() {
            self.infrastructure.listed = self.cx.read(hosts);
            self.infrastructure.needs_addresses = self.cx.read(uses_source_for);
        }
        self.resolve_names(pass.now);
        let known = &self.infrastructure;
        let hosts: Hosts = known.listed.iter().map(|host| (host.clone(), known.addresses_of(host))).collect();
        if self.sent.hosts.as_ref() != Some(&hosts) {
            self.sent.hosts = Some(hosts.clone());
            self.cx.send_to_keeper(ToKeeper::Infrastructure(hosts));
        }
    }

    fn resolve_names(&mut self, now: VoterTime) {
        let known = &mut self.infrastructure;
        if known.is_resolving || !known.needs_addresses {
            return;
        }
        let names: Vec<String> = known.listed.iter().filter(|host| host.parse::<IpAddr>().is_err()).cloned().collect();
        if !names.iter().any(|name| known.next_lookup <= now || !known.resolved.contains_key(name)) {
            return;
        }
        known.is_resolving = true;
        known.next_lookup = now + RESOLVE_EVERY;
        self.cx.spawn("name resolution", |cx| async move {
            let addresses = join_all(names.iter().map(|name| cx.platform.resolve(name.clone()))).await;
            cx.send(Event::Resolved(names.into_iter().zip(addresses).collect()));
        });
    }
}

fn uses_source_for(state: &State) -> bool {
    state.packages.values().flat_map(|entry| &entry.definition.resources).any(|it| !it.options.source_for.is_empty())
}

/// The names and addresses of all fence devices and of the servers of all network mounts.
fn hosts(state: &State) -> BTreeSet<String> {
    let options = state.all_fence_devices().flat_map(|device| &device.options);
    let devices = options.filter_map(|(option, value)| host_in(option, value));
    let resources = state.packages.values().flat_map(|entry| &entry.definition.resources);
    let servers = resources.filter_map(|resource| match resource.hold() {
        Hold::Mount(mount) if mount.is_network() => Some(mount.server()?.0.to_owned()),
        _ => None,
    });
    devices.chain(servers).collect()
}

/// The host that an option of a fence agent names.
fn host_in(option: &str, value: &str) -> Option<String> {
    let url = value.trim().split_once("://").map(|(_, rest)| rest);
    let authority = url.unwrap_or(value.trim()).split(['/', '?', '#']).next()?.rsplit('@').next()?;
    let address = authority.parse::<SocketAddr>().map(|it| it.ip()).or(authority.trim_matches(['[', ']']).parse());
    match address {
        _ if is_secret_name(option) => None,
        Ok(address) => Some(address.to_string()),
        Err(_) if url.is_some() || HOST_OPTIONS.contains(&option) => {
            authority.split(':').next().filter(|name| !name.is_empty()).map(str::to_owned)
        }
        Err(_) => None,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn hosts_are_found_in_the_usual_options_of_fence_agents() {
        for (option, value, host) in [
            ("ip", "10.0.0.9", Some("10.0.0.9")),
            ("ipaddr", "bmc1.example:623", Some("bmc1.example")),
            ("plug", "fd00::9", Some("fd00::9")),
            ("uri", "qemu+ssh://root@kvm1:22/system", Some("kvm1")),
            ("endpoint", "https://[fd00::9]:8443/api", Some("fd00::9")),
            ("uri", "qemu:///system", None),
            ("plug", "node1", None),
            ("password", "10.0.0.9", None),
        ] {
            assert_eq!(host_in(option, value).as_deref(), host, "{option}={value}");
        }
    }
}
