//! Kind `ip`: a floating address on an interface.

use std::net::{IpAddr, Ipv4Addr};

use ipnet::IpNet;
use serde::{Deserialize, Serialize};
use toml::Value;

use super::options::SOURCE_FOR;
use super::{Field, Guarantee, Hold, Named, Schema, Spec};
use crate::package::file::{At, Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::{Claim, Millis, Prerequisite};

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "ip",
    whose: "an ip resource",
    about: "a floating IP address",
    timeout: Millis::from_secs(10),
    fields: &[
        Field::new(
            "address",
            "string `ADDRESS/PREFIX`",
            "required",
            "IPv4 or IPv6, with the prefix length of its network",
        ),
        Field::new(
            "device",
            "string, 1 to 15 bytes",
            "each node's interface on that subnet",
            "network interface, the same on every listed node",
        ),
        Field::new(
            "announce",
            "`\"arp\"`, `\"none\"` or `\"route\"`",
            "`\"arp\"`",
            "how the network finds the owner; see [Routed networks](../guides/routed-networks.md)",
        ),
        Field::new("label", "string, 1 to 15 bytes", "none", "label of an IPv4 address, as `ip address` shows it"),
        Field::new(
            "routes",
            "list of tables with `to` and optional `via`",
            "none",
            "routes that use the address as their source",
        ),
        SOURCE_FOR,
        Field::new(
            "tickle",
            "true or false",
            "`true`",
            "end the [connections of waiting clients](networking.md#connected-clients) after a failover",
        )
        .live(),
    ],
    has_processes: false,
    is_replicated: false,
    asks_itself: false,
    named,
};

/// A floating address on an interface.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IpResource {
    /// IPv4 or IPv6.
    pub address: IpAddr,
    /// Prefix length in bits.
    pub prefix: u8,
    /// Interface name, for example `eth0`. Empty if each node uses its own interface on the address's subnet.
    pub device: String,
}

impl IpResource {
    /// The subnet by which each node finds its interface, if no device is named.
    pub(crate) fn interface_subnet(&self) -> Option<IpNet> {
        if !self.device.is_empty() {
            return None;
        }
        IpNet::new(self.address, self.prefix).ok().map(|network| network.trunc())
    }

    pub(crate) fn is_link_local(&self) -> bool {
        is_link_local(self.address)
    }

    /// Whether the two cannot both exist.
    pub(crate) fn collides_with(&self, other: &Self) -> bool {
        self.address == other.address && !is_on_two_links(self.address, &self.device, &other.device)
    }

    /// Identifies the interface on every node: by name, or by subnet. No interface name contains a slash.
    pub(crate) fn interface(&self) -> String {
        self.interface_subnet().map_or_else(|| self.device.clone(), |subnet| subnet.to_string())
    }
}

/// Whether the address is unique only on its link. Linux does not treat 169.254.0.0/16 that way.
pub(crate) fn is_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V6(address) if address.is_unicast_link_local())
}

/// Whether the address is a different one on each of two devices. An unnamed device could be any.
pub(in crate::package) fn is_on_two_links(address: IpAddr, device: &str, other: &str) -> bool {
    is_link_local(address) && device != other && !device.is_empty() && !other.is_empty()
}

impl Spec for IpResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let mut values = vec![("address", format!("{}/{}", self.address, self.prefix).into())];
        values.extend((!self.device.is_empty()).then(|| ("device", self.device.as_str().into())));
        values
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Address(self)
    }

    fn claims(&self) -> Vec<Claim> {
        vec![Claim::Address(self.address)]
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        let free = if self.is_link_local() && !self.device.is_empty() {
            Prerequisite::FreeLinkLocal(self.address, self.device.clone())
        } else {
            Prerequisite::FreeAddress(self.address)
        };
        vec![("device", Prerequisite::Interface(self.interface())), ("address", free)]
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Kernel
    }
}

/// Longest interface name, in bytes (the kernel's IFNAMSIZ less its NUL).
pub(crate) const DEVICE_MAX_BYTES: usize = 15;

const ADDRESS: &str = "address = \"10.0.0.100/24\"";
const DEVICE: &str = "device = \"eth0\"";

/// Parses an ip resource. Problems go to `report`.
pub fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<IpResource> {
    let address = keys.need_text("address", ADDRESS, report).and_then(|given| address(&given, report));
    let has_no_subnet = address.is_some_and(|(address, prefix)| prefix == IpNet::from(address).prefix_len());
    let device = if has_no_subnet || keys.get("device").is_some() {
        keys.need_text("device", DEVICE, report).and_then(|given| device(&given, report))
    } else {
        Some(String::new())
    };
    let (address, prefix) = address?;
    let device = device?;
    Some(IpResource { address, prefix, device })
}

fn named<'t>(keys: &Keys<'t>) -> Named<'t> {
    let address = keys.get("address").and_then(|value| {
        let (address, _) = read_address(value.get_ref().as_str()?).ok()?;
        Some((value.span(), address))
    });
    Named { address, ..Named::default() }
}

fn address(given: &At<&str>, report: &mut Diagnostics) -> Option<(IpAddr, u8)> {
    match read_address(given.get_ref()) {
        Ok(good) => Some(good),
        Err((what, remedy)) => {
            report.add(given.span(), what, remedy);
            None
        }
    }
}

/// Parses `ADDRESS/PREFIX`. The error is a description and a remedy.
fn read_address(given: &str) -> Result<(IpAddr, u8), (String, String)> {
    let (address, prefix) = given.split_once('/').map_or((given, None), |(a, p)| (a, Some(p)));
    let ip: IpAddr = address.parse().map_err(|_| {
        (
            format!("{} is not an IP address", quoted(address)),
            format!("write {ADDRESS} or an IPv6 address; host names are not supported"),
        )
    })?;
    let (bits, usual) = if ip.is_ipv4() { (32, 24) } else { (128, 64) };
    let like = |p: u8| format!("write \"{ip}/{p}\" with the prefix length of the network");
    let Some(prefix) = prefix else {
        return Err((format!("{} has no prefix length", quoted(given)), like(usual)));
    };
    let number: u8 = match prefix.parse() {
        // `+24` parses as a number, but is not a valid prefix length.
        Ok(number) if (1..=bits).contains(&number) && !prefix.starts_with('+') => number,
        Ok(_) | Err(_) => {
            let remedy = netmask(prefix).map_or_else(|| like(usual), like);
            return Err((format!("the prefix length must be 1 to {bits}, not {}", quoted(prefix)), remedy));
        }
    };
    match address_problem(ip, number) {
        Some((what, remedy)) => Err((format!("{ip} is {what}"), remedy)),
        None => Ok((ip, number)),
    }
}

/// The prefix length of a dotted netmask, such as `255.255.255.0`.
fn netmask(text: &str) -> Option<u8> {
    let bits = u32::from(text.parse::<Ipv4Addr>().ok()?);
    let ones = bits.leading_ones();
    (ones > 0 && bits.checked_shl(ones).unwrap_or(0) == 0).then_some(u8::try_from(ones).ok()?)
}

/// Why an address cannot be a floating address, and the remedy.
fn address_problem(ip: IpAddr, prefix: u8) -> Option<(&'static str, String)> {
    let free = || "use a free address on a network that clients can reach".to_owned();
    if ip.is_unspecified() {
        return Some(("the unspecified address", free()));
    }
    if ip.is_loopback() {
        return Some(("a loopback address, which clients cannot reach", free()));
    }
    if ip.is_multicast() {
        return Some(("a multicast address", free()));
    }
    match ip {
        IpAddr::V4(v4) if v4.is_broadcast() => Some(("the broadcast address", free())),
        IpAddr::V4(v4) if prefix < 31 => {
            let host = u32::from(v4) & (u32::MAX >> prefix);
            let edge = if host == 0 { "the address of the network itself" } else { "the network's broadcast address" };
            (host == 0 || host == u32::MAX >> prefix).then(|| (edge, free()))
        }
        IpAddr::V4(_) => None,
        IpAddr::V6(v6) => v6.to_ipv4_mapped().map(|v4| ("an IPv4 address in IPv6 form", format!("write \"{v4}/24\""))),
    }
}

fn device(given: &At<&str>, report: &mut Diagnostics) -> Option<String> {
    let name = *given.get_ref();
    let bad_char = name.chars().find(|c| matches!(c, '/' | ':') || c.is_whitespace() || c.is_control());
    let what = if name.is_empty() || name == "." || name == ".." || bad_char.is_some() {
        format!("{} is not an interface name", quoted(name))
    } else if name.len() > DEVICE_MAX_BYTES {
        format!("{} is longer than the limit for interface names", quoted(name))
    } else if name == "lo" {
        "cannot use the loopback interface: clients cannot reach it, and pkgctl cannot block its traffic after a \
         failover"
            .to_owned()
    } else {
        return Some(name.to_owned());
    };
    let remedy = match bad_char {
        Some(':') => "remove the ':' and what follows it; for an alias such as eth0:1, set 'label'".to_owned(),
        Some(_) | None => format!("write {DEVICE}: 1 to {DEVICE_MAX_BYTES} bytes, as 'ip link' shows it"),
    };
    report.add(given.span(), what, remedy);
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addresses_of_both_families_are_read() {
        for (text, ip, prefix) in [
            ("10.0.0.100/24", "10.0.0.100", 24),
            ("10.0.0.0/31", "10.0.0.0", 31),
            ("192.0.2.255/32", "192.0.2.255", 32),
            ("fd00::7/64", "fd00::7", 64),
            ("fe80::1/128", "fe80::1", 128),
        ] {
            assert_eq!(read_address(text), Ok((ip.parse().unwrap(), prefix)), "{text}");
        }
    }

    #[test]
    fn an_invalid_address_is_reported_with_a_remedy() {
        for (text, what, remedy) in [
            ("10.0.0.100", "no prefix length", "\"10.0.0.100/24\""),
            ("fd00::7", "no prefix length", "\"fd00::7/64\""),
            ("10.0.0.100/33", "must be 1 to 32", "/24"),
            ("10.0.0.100/0", "must be 1 to 32", "/24"),
            ("10.0.0.100/+24", "must be 1 to 32", "/24"),
            ("10.0.0.100/", "must be 1 to 32", "/24"),
            ("10.0.0.100/255.255.255.128", "must be 1 to 32", "/25"),
            ("10.0.0.100/255.0.255.0", "must be 1 to 32", "/24"),
            ("fd00::7/129", "must be 1 to 128", "/64"),
            ("web.example/24", "not an IP address", "host names are not supported"),
            ("10.0.0.256/24", "not an IP address", "10.0.0.100/24"),
            ("10.0.0.0/24", "network itself", "free address"),
            ("10.0.0.255/24", "broadcast", "free address"),
            ("255.255.255.255/32", "broadcast", "free address"),
            ("0.0.0.0/24", "the unspecified address", "free address"),
            ("127.0.0.1/8", "loopback", "free address"),
            ("::1/128", "loopback", "free address"),
            ("224.0.0.1/24", "multicast", "free address"),
            ("::ffff:10.0.0.1/96", "IPv4 address in IPv6 form", "\"10.0.0.1/24\""),
        ] {
            let (found, told) = read_address(text).unwrap_err();
            assert!(found.contains(what) && told.contains(remedy), "{text}: {found}; {told}");
        }
    }
}
