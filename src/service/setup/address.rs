//! Chooses the address at which other nodes reach this machine.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::Path;

use itertools::Itertools;

use crate::bounded;
use crate::cli::exit::Failed;
use crate::config::FILE_LIMIT;
use crate::host::netlink::route::{Address, Route};

/// Documentation addresses (RFC 5737, RFC 3849), used only to look up the default route.
const ROUTE_PROBES: [(IpAddr, IpAddr); 2] = [
    (IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1))),
    (IpAddr::V6(Ipv6Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))),
];

/// The source address of the default route, or else the machine's only address.
pub fn own(port: u16) -> Result<SocketAddr, Failed> {
    let addresses = Route::open().and_then(|mut route| route.addresses());
    let mut addresses = addresses
        .map_err(|e| Failed::outcome(format!("this machine's addresses cannot be listed: {e}; nothing was changed")))?;
    addresses.retain(|address| floating_ip_config(address.ip).is_none());
    let default_source = ROUTE_PROBES.iter().find_map(|(any, far)| {
        let socket = UdpSocket::bind((*any, 0)).ok()?;
        // Chooses a route, and sends nothing.
        socket.connect((*far, port)).ok()?;
        Some(socket.local_addr().ok()?.ip())
    });
    chosen(default_source, &addresses).map(|ip| SocketAddr::new(ip, port)).map_err(|all| {
        let has = if all.is_empty() { "it has none".to_owned() } else { format!("it has {}", all.iter().join(", ")) };
        Failed::usage(format!(
            "cannot determine which address other nodes should use for this machine ({has}); nothing was changed. \
             Specify it: pkgctl setup --listen ADDRESS"
        ))
    })
}

/// The configuration file of another cluster manager that uses this address as a floating IP, if any.
pub(crate) fn floating_ip_config(address: IpAddr) -> Option<&'static str> {
    let moves = |(path, names): &(&'static str, Names)| {
        let text = bounded::read_text(Path::new(path), FILE_LIMIT).ok()?;
        names(&text, address).then_some(*path)
    };
    MANAGERS.iter().find_map(moves)
}

/// Tests whether a configuration lists an address as a floating IP.
type Names = fn(&str, IpAddr) -> bool;

/// The configuration files of other cluster managers, each with its test.
const MANAGERS: [(&str, Names); 2] =
    [("/etc/keepalived/keepalived.conf", keepalived), ("/var/lib/pacemaker/cib/cib.xml", pacemaker)];

fn keepalived(text: &str, address: IpAddr) -> bool {
    let blocks = text.split("virtual_ipaddress").skip(1).filter_map(|rest| rest.split_once('{')?.1.split_once('}'));
    let words = blocks.flat_map(|(block, _)| block.split_whitespace());
    words.filter_map(|word| word.split('/').next()?.parse::<IpAddr>().ok()).any(|named| named == address)
}

fn pacemaker(text: &str, address: IpAddr) -> bool {
    text.contains("IPaddr2") && text.contains(&format!("value=\"{address}\""))
}

fn chosen(default_source: Option<IpAddr>, addresses: &[Address]) -> Result<IpAddr, Vec<IpAddr>> {
    let is_reached = |ip: &IpAddr| match ip {
        IpAddr::V4(ip) => !ip.is_loopback() && !ip.is_link_local(),
        IpAddr::V6(ip) => !ip.is_loopback() && !ip.is_unicast_link_local(),
    };
    let all: Vec<IpAddr> =
        addresses.iter().filter(|address| !address.ours).map(|address| address.ip).filter(is_reached).collect();
    match (default_source.filter(|ip| all.contains(ip)), all.as_slice()) {
        (Some(default_source), _) => Ok(default_source),
        (None, [only]) => Ok(*only),
        (None, _) => Err(all),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn address(ip: &str) -> Address {
        Address { ip: ip.parse().unwrap(), prefix: 24, index: 2, ours: false }
    }

    #[test]
    fn floating_ips_of_keepalived_and_pacemaker_are_recognized() {
        let conf = "vrrp_instance a {\n unicast_src_ip 10.0.0.5\n virtual_ipaddress {\n 10.0.0.100/24 dev eth0\n }\n \
                    virtual_ipaddress_excluded {\n fd00::7\n }\n}";
        let found = ["10.0.0.5", "10.0.0.100", "10.0.0.10", "fd00::7"].map(|ip| keepalived(conf, ip.parse().unwrap()));
        assert_eq!(found, [false, true, false, true]);
        let cib = "<primitive type=\"IPaddr2\"><nvpair name=\"ip\" value=\"10.0.0.100\"/></primitive>";
        assert_eq!(["10.0.0.100", "10.0.0.10"].map(|ip| pacemaker(cib, ip.parse().unwrap())), [true, false]);
    }

    #[test]
    fn default_route_or_sole_address_is_chosen_and_ambiguity_fails() {
        let ip = |text: &str| text.parse::<IpAddr>().unwrap();
        let all = ["127.0.0.1", "fe80::1", "10.0.0.5", "10.1.0.5"].map(address);
        assert_eq!(chosen(Some(ip("10.1.0.5")), &all), Ok(ip("10.1.0.5")));
        assert_eq!(chosen(None, &all[..3]), Ok(ip("10.0.0.5")));
        assert_eq!(chosen(None, &all), Err(vec![ip("10.0.0.5"), ip("10.1.0.5")]));
        assert_eq!(chosen(None, &all[..2]), Err(vec![]));
    }

    #[test]
    fn a_floating_source_of_the_default_route_is_not_chosen() {
        let all = [address("10.0.0.5"), Address { ours: true, ..address("10.0.0.100") }];
        assert_eq!(chosen(Some(all[1].ip), &all), Ok(all[0].ip));
        assert_eq!(chosen(Some(all[1].ip), &all[..1]), Ok(all[0].ip));
    }
}
