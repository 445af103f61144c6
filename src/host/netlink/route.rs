//! Lists links and addresses in this network namespace, and adds and deletes addresses.

use std::net::IpAddr;
use std::sync::{PoisonError, RwLock, RwLockWriteGuard};
use std::time::Duration;

use ipnet::IpNet;
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL, NLM_F_REPLACE};
use netlink_packet_route::address::{
    AddressAttribute, AddressCacheInfo, AddressFlags, AddressHeaderFlags, AddressMessage, AddressProtocol, AddressScope,
};
use netlink_packet_route::link::{InfoData, InfoVrf, LinkAttribute, LinkFlags, LinkInfo, LinkMessage};
use netlink_packet_route::neighbour::{NeighbourAddress, NeighbourAttribute, NeighbourMessage};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::errno::Errno;

use super::NetlinkError;
use super::socket::{Protocol, Socket};

/// Marks pkgctl's addresses (IFA_PROTO, Linux 5.18 and later) and routes, so that a restarted keeper recognises them
/// even without its record. Neither the kernel nor routing daemons use this number. Do not reuse it: a keeper deletes
/// every marked route that does not belong to one of its addresses.
pub(super) const PROTOCOL: u8 = 0x70;
/// The index of `lo` in every network namespace.
const LOOPBACK_INDEX: u32 = 1;

/// See [`pause_listings`].
static LISTINGS: RwLock<()> = RwLock::new(());

/// A network interface.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Link {
    /// The interface index, which survives a rename.
    pub index: u32,
    pub name: String,
    /// Hardware address; empty when it has none.
    pub mac: Vec<u8>,
    /// Administratively up.
    pub up: bool,
    /// The layer below is up (carrier).
    pub carrier: bool,
    pub loopback: bool,
    /// The link uses neighbour resolution (ARP or ND).
    pub resolves: bool,
    /// The link type, such as `bridge` or `veth`; empty for hardware.
    pub kind: String,
    pub master: Option<Master>,
    /// The parent interface of a VLAN, macvlan or similar link.
    pub below: Option<u32>,
    /// For a VRF: its routing table.
    pub table: Option<u32>,
}

impl Link {
    /// Orders the links on one subnet, the best first. The carrier does not count: a link without one keeps its routes, so
    /// replies from an address on another link would be lost unnoticed.
    pub(crate) fn rank(&self) -> (bool, u32) {
        (!self.up, self.index)
    }

    /// Whether the link is up and has a carrier.
    pub(crate) fn is_lit(&self) -> bool {
        self.up && self.carrier
    }

    /// Whether the link uses ARP and neighbour discovery with Ethernet addresses.
    pub(crate) fn speaks(&self) -> bool {
        self.resolves && self.mac.len() == 6
    }
}

/// Link types that are stacked on a parent interface.
const STACKED: [&str; 4] = ["vlan", "macvlan", "macvtap", "ipvlan"];

/// An interface that has other interfaces as ports.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Master {
    pub index: u32,
    /// The driver's link type, such as `bridge`, `bond` or `vrf`; empty if not reported.
    pub kind: String,
}

impl Master {
    /// Whether the master takes over all traffic of its ports, which makes an address on a port unreachable. A VRF only
    /// selects a routing table, and other types take only their own frames. Masters without a type pair a virtual
    /// machine's two interfaces to one network.
    pub(crate) fn takes_all(&self) -> bool {
        ["bridge", "bond", "team", "openvswitch", ""].contains(&self.kind.as_str())
    }
}

/// An address on a link.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct Address {
    pub ip: IpAddr,
    /// Prefix length in bits.
    pub prefix: u8,
    /// Index of its interface.
    pub index: u32,
    /// The address carries pkgctl's protocol mark.
    pub ours: bool,
}

impl Address {
    /// Whether this is one of the node's own addresses in a subnet.
    pub(crate) fn is_own_in(&self, subnet: IpNet) -> bool {
        // Kernels before 5.18 do not mark floating addresses. There, one counts if it is the only one to show its subnet.
        !self.ours && self.prefix < host_prefix(self.ip) && subnet.contains(&self.ip)
    }

    /// Whether the address is on `lo`, where pkgctl never adds one. A real server of IPVS has the floating address there.
    pub(crate) fn is_on_loopback(&self) -> bool {
        self.index == LOOPBACK_INDEX
    }

    /// Whether `ip` is in this address's subnet.
    pub fn covers(&self, ip: IpAddr) -> bool {
        fn same<const N: usize>(a: [u8; N], b: [u8; N], prefix: u8) -> bool {
            let bits = usize::from(prefix).min(N * 8);
            (0..bits).all(|bit| (a[bit / 8] ^ b[bit / 8]) & (0x80 >> (bit % 8)) == 0)
        }
        match (self.ip, ip) {
            (IpAddr::V4(a), IpAddr::V4(b)) => same(a.octets(), b.octets(), self.prefix),
            (IpAddr::V6(a), IpAddr::V6(b)) => same(a.octets(), b.octets(), self.prefix),
            (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => false,
        }
    }
}

/// A floating address as it is configured on a link.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct FloatingAddress {
    pub ip: IpAddr,
    /// Prefix length in bits.
    pub prefix: u8,
    /// Index of its interface.
    pub index: u32,
    /// Only IPv4 supports labels.
    pub label: Option<String>,
}

impl FloatingAddress {
    fn message(&self, lifetime: Duration) -> RouteNetlinkMessage {
        let mut message = address_message(self.ip, self.prefix, self.index);
        message.attributes.extend(self.label.clone().map(AddressAttribute::Label));
        message.header.flags = AddressHeaderFlags::NoDad;
        message.attributes.push(AddressAttribute::Flags(AddressFlags::NoDad | AddressFlags::NoPrefixRoute));
        message.attributes.push(AddressAttribute::Protocol(AddressProtocol::Other(PROTOCOL)));
        let mut seconds = AddressCacheInfo::default();
        // The kernel refuses zero.
        seconds.ifa_valid = u32::try_from(lifetime.as_secs()).unwrap_or(u32::MAX).max(1);
        seconds.ifa_preferred = if self.ip.is_ipv4() { seconds.ifa_valid } else { 0 };
        message.attributes.push(AddressAttribute::CacheInfo(seconds));
        RouteNetlinkMessage::NewAddress(message)
    }
}

/// An rtnetlink socket for links, addresses and routes.
#[derive(Debug)]
pub struct Route {
    socket: Socket,
}

impl Route {
    /// Opens the socket in this thread's network namespace.
    pub fn open() -> Result<Self, NetlinkError> {
        Ok(Self { socket: Socket::open(Protocol::Route)? })
    }

    /// The socket's netlink port ID, which identifies the events that it caused.
    pub fn port(&self) -> u32 {
        self.socket.port()
    }

    pub fn links(&mut self) -> Result<Vec<Link>, NetlinkError> {
        let ask = RouteNetlinkMessage::GetLink(LinkMessage::default());
        let found = self.socket.dump("list links", &ask)?;
        Ok(found.iter().filter_map(link_of).collect())
    }

    pub fn link(&mut self, name: &str) -> Result<Option<Link>, NetlinkError> {
        Ok(self.links()?.into_iter().find(|link| link.name == name))
    }

    /// The current state of one link, or `None` if it cannot be read.
    pub(crate) fn link_at(&mut self, index: u32) -> Option<Link> {
        let mut message = LinkMessage::default();
        message.header.index = index;
        link_of(&self.socket.get("read a link", RouteNetlinkMessage::GetLink(message)).ok()??)
    }

    /// False for an IPv4 address, or if the kernel confirms that the IPv6 address is absent. `scope` is the index of
    /// the link to search, or 0 for all links.
    pub(crate) fn may_have_ipv6(&mut self, ip: IpAddr, scope: u32) -> bool {
        if ip.is_ipv4() {
            return false;
        }
        let request = RouteNetlinkMessage::GetAddress(address_message(ip, 0, scope));
        !self.socket.get("find an address", request).is_err_and(|e| e.refusal() == Some(Errno::EADDRNOTAVAIL))
    }

    /// The link for a new address in a subnet: the best of [`Route::links_on`].
    pub(crate) fn link_on(&mut self, subnet: IpNet) -> Result<Option<Link>, NetlinkError> {
        Ok(self.links_on(subnet)?.into_iter().min_by_key(Link::rank))
    }

    /// The links that have one of the node's own addresses in a subnet.
    pub(crate) fn links_on(&mut self, subnet: IpNet) -> Result<Vec<Link>, NetlinkError> {
        let mut own = self.addresses()?;
        own.retain(|address| address.is_own_in(subnet));
        let has_one = |link: &Link| !link.loopback && own.iter().any(|address| address.index == link.index);
        Ok(self.links()?.into_iter().filter(has_one).collect())
    }

    /// The addresses of all links.
    pub fn addresses(&mut self) -> Result<Vec<Address>, NetlinkError> {
        let _listing = LISTINGS.read().unwrap_or_else(PoisonError::into_inner);
        let ask = RouteNetlinkMessage::GetAddress(AddressMessage::default());
        let found = self.socket.dump("list addresses", &ask)?;
        Ok(found.iter().filter_map(address_of).collect())
    }

    /// The addresses in the neighbour table of one link, including those that no longer respond.
    pub(crate) fn neighbours(&mut self, index: u32) -> Result<Vec<IpAddr>, NetlinkError> {
        let request = RouteNetlinkMessage::GetNeighbour(NeighbourMessage::default());
        let address = |attribute: NeighbourAttribute| match attribute {
            NeighbourAttribute::Destination(NeighbourAddress::Inet(address)) => Some(IpAddr::V4(address)),
            NeighbourAttribute::Destination(NeighbourAddress::Inet6(address)) => Some(IpAddr::V6(address)),
            _ => None,
        };
        self.socket.dump_as("list neighbours", &request, |message| match message.value() {
            Some(RouteNetlinkMessage::NewNeighbour(found)) if found.header.ifindex == index => {
                found.attributes.into_iter().filter_map(address).collect()
            }
            _ => Vec::new(),
        })
    }

    /// Adds a floating address with pkgctl's mark. The kernel deletes it after `lifetime`, which is rounded down to seconds.
    /// Duplicate address detection is off: it takes a second, and the guard would block the kernel's probe.
    ///
    /// The address gets no subnet route, which it would share with the node's own addresses. [`Route::add_route`] adds one
    /// separately. IPv6 addresses are deprecated from the start: they answer, but are not chosen as a source.
    ///
    /// # Errors
    /// `EEXIST` if the link already has the address, or `ENODEV` if the link does not exist.
    pub(crate) fn add_address(&mut self, address: &FloatingAddress, lifetime: Duration) -> Result<(), NetlinkError> {
        self.socket.request(&format!("add {}", address.ip), address.message(lifetime), NLM_F_CREATE | NLM_F_EXCL)
    }

    /// Gives a floating address a new lifetime, even if it was permanent. The kernel adds the address if it is missing.
    pub(crate) fn renew_address(&mut self, address: &FloatingAddress, lifetime: Duration) -> Result<(), NetlinkError> {
        self.socket.request(&format!("renew the lifetime of {}", address.ip), address.message(lifetime), NLM_F_REPLACE)
    }

    /// Deletes an address. A missing address or link is not an error.
    ///
    /// # Errors
    /// The kernel refused, and the address remains.
    pub fn delete_address(&mut self, ip: IpAddr, prefix: u8, index: u32) -> Result<(), NetlinkError> {
        let message = address_message(ip, prefix, index);
        match self.socket.request(&format!("delete {ip}/{prefix}"), RouteNetlinkMessage::DelAddress(message), 0) {
            Err(e) if matches!(e.refusal(), Some(Errno::EADDRNOTAVAIL | Errno::ENODEV)) => Ok(()),
            other => other,
        }
    }

    /// Sends any other route request; the lab builds its networks through it.
    pub fn request(&mut self, what: &str, message: RouteNetlinkMessage, flags: u16) -> Result<(), NetlinkError> {
        self.socket.request(what, message, flags)
    }
}

/// Makes this process's calls of [`Route::addresses`] wait. Each renewal of an IPv6 address interrupts a long listing, so a
/// series of them would make it fail.
pub(crate) fn pause_listings() -> RwLockWriteGuard<'static, ()> {
    LISTINGS.write().unwrap_or_else(PoisonError::into_inner)
}

/// Explains why [`Route::link_on`] has found nothing.
pub(crate) fn no_interface_on(subnet: IpNet) -> String {
    format!("no interface has an address in {subnet}")
}

/// The prefix length of a single address.
pub fn host_prefix(ip: IpAddr) -> u8 {
    if ip.is_ipv4() { 32 } else { 128 }
}

fn address_message(ip: IpAddr, prefix: u8, index: u32) -> AddressMessage {
    let mut message = AddressMessage::default();
    message.header.family = if ip.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    message.header.prefix_len = prefix;
    message.header.scope = AddressScope::Universe;
    message.header.index = index;
    message.attributes = vec![AddressAttribute::Local(ip), AddressAttribute::Address(ip)];
    message
}

pub(super) fn link_of(message: &RouteNetlinkMessage) -> Option<Link> {
    match message {
        RouteNetlinkMessage::NewLink(m) | RouteNetlinkMessage::DelLink(m) => parse_link(m),
        _ => None,
    }
}

fn parse_link(message: &LinkMessage) -> Option<Link> {
    let flags = message.header.flags;
    let mut link = Link {
        index: message.header.index,
        name: String::new(),
        mac: Vec::new(),
        up: flags.contains(LinkFlags::Up),
        carrier: flags.contains(LinkFlags::LowerUp),
        loopback: flags.contains(LinkFlags::Loopback),
        resolves: !flags.intersects(LinkFlags::NoArp | LinkFlags::Loopback),
        kind: String::new(),
        master: None,
        below: None,
        table: None,
    };
    let mut kind = String::new();
    let mut is_here = true;
    for attribute in &message.attributes {
        match attribute {
            LinkAttribute::IfName(name) => link.name.clone_from(name),
            LinkAttribute::Address(mac) => link.mac.clone_from(mac),
            LinkAttribute::Controller(index) => link.master = Some(Master { index: *index, kind: String::new() }),
            LinkAttribute::Link(index) => link.below = Some(*index),
            LinkAttribute::LinkNetNsId(_) => is_here = false,
            LinkAttribute::LinkInfo(all) => {
                for info in all {
                    match info {
                        LinkInfo::PortKind(port) => kind = port.to_string(),
                        LinkInfo::Kind(own) => link.kind = own.to_string(),
                        LinkInfo::Data(InfoData::Vrf(vrf)) => {
                            link.table = vrf.iter().find_map(|one| match one {
                                InfoVrf::TableId(table) => Some(*table),
                                _ => None,
                            });
                        }
                        _ => {}
                    }
                }
            }
            _ => {}
        }
    }
    if let Some(master) = &mut link.master {
        master.kind = kind;
    }
    // Other link types use this attribute for their peer.
    if !is_here || !STACKED.contains(&link.kind.as_str()) {
        link.below = None;
    }
    (!link.name.is_empty()).then_some(link)
}

pub(super) fn address_of(message: &RouteNetlinkMessage) -> Option<Address> {
    let (RouteNetlinkMessage::NewAddress(m) | RouteNetlinkMessage::DelAddress(m)) = message else {
        return None;
    };
    // IPv4 puts the address into Local (Address is the peer's on a point-to-point link), IPv6 into Address alone.
    let mut local = None;
    let mut address = None;
    let mut ours = false;
    for attribute in &m.attributes {
        match attribute {
            AddressAttribute::Local(ip) => local = Some(*ip),
            AddressAttribute::Address(ip) => address = Some(*ip),
            AddressAttribute::Protocol(AddressProtocol::Other(PROTOCOL)) => ours = true,
            _ => {}
        }
    }
    Some(Address { ip: local.or(address)?, prefix: m.header.prefix_len, index: m.header.index, ours })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_covers_its_own_subnet_and_nothing_else() {
        let at = |ip: &str, prefix| Address { ip: ip.parse().unwrap(), prefix, index: 1, ours: false };
        assert!(at("10.0.0.1", 24).covers("10.0.0.100".parse().unwrap()));
        assert!(!at("10.0.0.1", 24).covers("10.0.1.100".parse().unwrap()));
        assert!(!at("10.0.0.1", 32).covers("10.0.0.2".parse().unwrap()));
        assert!(at("10.0.0.1", 0).covers("192.0.2.1".parse().unwrap()));
        assert!(at("fd00::1", 64).covers("fd00::100".parse().unwrap()));
        assert!(!at("fd00::1", 64).covers("fd00:0:0:1::1".parse().unwrap()));
        assert!(!at("10.0.0.1", 0).covers("fd00::1".parse().unwrap()));
    }
}
