//! Rejects node names and addresses that resolve only to loopback. Debian's installer maps the host name to 127.0.1.1
//! in /etc/hosts, and a cluster created with that address could never grow.

use std::net::{IpAddr, Ipv4Addr, SocketAddr, UdpSocket};

/// Where Debian's /etc/hosts puts the machine's own name.
const DEBIAN_HOST_ADDRESS: IpAddr = IpAddr::V4(Ipv4Addr::new(127, 0, 1, 1));

/// A node's name or address is not reachable from other machines.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum OnlyHere {
    #[error(
        "'{name}' resolves to the loopback address {ip}, which other nodes cannot reach (Debian's installer puts \
         such an entry in /etc/hosts). Replace {ip} there with the node's network address, or specify that address \
         directly"
    )]
    Name { name: String, ip: IpAddr },
    #[error("{ip} is a loopback address, which other nodes cannot reach: specify this machine's network address")]
    Address { ip: IpAddr },
}

impl OnlyHere {
    /// The error for the user's input `given`, which resolved to `ip`.
    pub fn of(given: &str, ip: IpAddr) -> Self {
        let host = host_of(given);
        if host.parse::<IpAddr>().is_ok() { Self::Address { ip } } else { Self::Name { name: host.to_owned(), ip } }
    }
}

/// Removes loopback addresses from those that `given` resolved to. They are kept if `given` explicitly means this
/// machine (`localhost`, a loopback address or only a port), because a whole cluster may run on one machine.
///
/// # Errors
/// All addresses are loopback addresses.
pub fn reachable(given: &str, found: Vec<SocketAddr>) -> Result<Vec<SocketAddr>, OnlyHere> {
    if means_this_machine(host_of(given)) {
        return Ok(found);
    }
    let (here, there): (Vec<_>, Vec<_>) = found.into_iter().partition(|address| address.ip().is_loopback());
    match here.first() {
        Some(address) if there.is_empty() => Err(OnlyHere::of(given, address.ip())),
        Some(_) | None => Ok(there),
    }
}

/// Whether `ip` is one of this machine's addresses. A broadcast address can be bound too, but connecting to it fails
/// without SO_BROADCAST.
pub fn is_own(ip: IpAddr) -> bool {
    let Ok(socket) = UdpSocket::bind((ip, 0)) else { return false };
    socket.local_addr().is_ok_and(|own| socket.connect(own).is_ok())
}

fn means_this_machine(host: &str) -> bool {
    let local_names = ["localhost", "localhost.localdomain", "ip6-localhost", "ip6-loopback"];
    let host = host.trim_suffix('.').to_ascii_lowercase();
    match host.parse::<IpAddr>() {
        Ok(ip) => ip.is_loopback() && ip != DEBIAN_HOST_ADDRESS,
        Err(_) => host.is_empty() || host.ends_with(".localhost") || local_names.contains(&host.as_str()),
    }
}

/// Strips an optional port.
fn host_of(given: &str) -> &str {
    if let Some(rest) = given.strip_prefix('[') {
        return rest.split(']').next().unwrap_or(rest);
    }
    match given.split_once(':') {
        // An IPv6 address without a port has several colons.
        Some((host, port)) if !port.contains(':') => host,
        Some(_) | None => given,
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn of(given: &str, found: &[&str]) -> Result<Vec<String>, String> {
        let found = found.iter().map(|ip| SocketAddr::new(ip.parse().unwrap(), 7420)).collect();
        let left = reachable(given, found).map_err(|e| e.to_string())?;
        Ok(left.into_iter().map(|address| address.ip().to_string()).collect())
    }

    #[test]
    fn a_broadcast_address_is_not_a_local_address() {
        assert_eq!(
            ["127.0.0.1", "127.255.255.255", "192.0.2.1"].map(|ip| is_own(ip.parse().unwrap())),
            [true, false, false]
        );
    }

    #[test]
    fn a_name_that_resolves_to_loopback_is_refused_unless_it_is_localhost() {
        for name in ["n1", "n1:8089", "n1.example.org"] {
            let refused = of(name, &["127.0.1.1"]).unwrap_err();
            assert!(refused.contains("127.0.1.1") && refused.contains("/etc/hosts"), "{refused}");
        }
        assert!(of("n1", &["::1"]).is_err());
        for here in
            ["localhost", "localhost:4001", "LOCALHOST", "a.localhost:1", "127.0.0.1", "127.0.0.2:1", "[::1]:1", "::1"]
        {
            assert_eq!(of(here, &["127.0.0.1"]).unwrap(), ["127.0.0.1"], "{here}");
        }
        assert_eq!(of(":8091", &["127.0.0.1"]).unwrap(), ["127.0.0.1"]);
    }

    #[test]
    fn only_the_network_addresses_of_a_name_are_kept() {
        assert_eq!(of("n1", &["127.0.1.1", "10.0.0.1", "fd00::1"]).unwrap(), ["10.0.0.1", "fd00::1"]);
        assert_eq!(of("n1", &[]).unwrap(), [""; 0]);
    }

    #[test]
    fn debians_host_address_is_refused_as_a_literal() {
        let refused = of("127.0.1.1:7420", &["127.0.1.1"]).unwrap_err();
        assert!(refused.starts_with("127.0.1.1 is a loopback address"), "{refused}");
    }
}
