//! Builds IPv6 neighbour discovery probes and announcements, and parses other hosts' claims. `tap` does the I/O.

use std::net::Ipv6Addr;

use etherparse::icmpv6::NeighborAdvertisementHeader;
use etherparse::{Icmpv6Type, PacketBuilder};

use super::tap::{Frame, Mac};

/// Ethernet protocol number.
pub(crate) const ETHERTYPE: u16 = 0x86dd;
/// Offsets in a packet without extension headers (neighbour discovery has none), in bytes.
pub(crate) const NEXT_HEADER_OFFSET: u32 = 6;
/// The ICMPv6 type.
pub(crate) const TYPE_OFFSET: u32 = 40;
/// The target address.
pub(crate) const TARGET_OFFSET: u32 = 48;
/// Next header ICMPv6.
pub(crate) const ICMPV6: u8 = 58;
/// ICMPv6 type of an advertisement.
pub(crate) const ADVERTISEMENT: u8 = 136;
/// Neighbour discovery requires this hop limit, which proves that no router forwarded the packet.
const HOP_LIMIT: u8 = 255;
const ALL_NODES: Ipv6Addr = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 0, 0, 1);
const OPTION_TARGET_MAC: [u8; 2] = [2, 1];

/// A solicitation for `ip` that does not claim it: the source is the unspecified address (RFC 4862, section 5.4.2).
pub fn probe(ip: Ipv6Addr) -> Frame {
    let [.., a, b, c] = ip.octets();
    let group = Ipv6Addr::new(0xff02, 0, 0, 0, 0, 1, 0xff00 | u16::from(a), u16::from_be_bytes([b, c]));
    frame(Ipv6Addr::UNSPECIFIED, group, Icmpv6Type::NeighborSolicitation, ip, &[])
}

/// Advertises `mac` for `ip` to all nodes, overriding their caches.
pub fn announcement(mac: Mac, ip: Ipv6Addr) -> Frame {
    advertisement(mac, ip, false)
}

/// An [`announcement`] by a router. Without the flag, hosts delete their routes through `ip` (RFC 4861, section 7.2.5).
pub(crate) fn router_announcement(mac: Mac, ip: Ipv6Addr) -> Frame {
    advertisement(mac, ip, true)
}

fn advertisement(mac: Mac, ip: Ipv6Addr, router: bool) -> Frame {
    let option = [&OPTION_TARGET_MAC[..], &mac.0].concat();
    let header = NeighborAdvertisementHeader { router, solicited: false, r#override: true };
    frame(ip, ALL_NODES, Icmpv6Type::NeighborAdvertisement(header), ip, &option)
}

/// The advertised hardware address, if the packet is an advertisement for `ip`. It defaults to `from`, the frame's
/// source.
pub fn claimant(packet: &[u8], from: Mac, ip: Ipv6Addr) -> Option<Mac> {
    let claims = packet.get(NEXT_HEADER_OFFSET as usize) == Some(&ICMPV6)
        && packet.get(TYPE_OFFSET as usize) == Some(&ADVERTISEMENT)
        && packet.get(48..64)? == ip.octets();
    let option = packet.get(64..72).filter(|option| option.starts_with(&OPTION_TARGET_MAC));
    claims.then(|| option.and_then(|o| o[2..].try_into().ok()).map_or(from, Mac))
}

fn frame(from: Ipv6Addr, to: Ipv6Addr, kind: Icmpv6Type, target: Ipv6Addr, option: &[u8]) -> Frame {
    let mut bytes = Vec::new();
    let packet = PacketBuilder::ipv6(from.octets(), to.octets(), HOP_LIMIT).icmpv6(kind);
    packet.write(&mut bytes, &[&target.octets(), option].concat()).expect("a short packet can be written to memory");
    let [.., a, b, c, d] = to.octets();
    Frame { ethertype: ETHERTYPE, to: Mac([0x33, 0x33, a, b, c, d]), bytes }
}

#[cfg(test)]
mod tests {
    use super::*;

    const MAC: Mac = Mac([2, 0, 0, 0, 0, 7]);

    fn ip() -> Ipv6Addr {
        "fd00::12:3456".parse().unwrap()
    }

    #[test]
    fn a_probe_goes_to_the_solicited_node_group_and_claims_nothing() {
        let frame = probe(ip());
        assert_eq!(frame.to, Mac([0x33, 0x33, 0xff, 0x12, 0x34, 0x56]));
        assert_eq!(frame.bytes.len(), 40 + 24);
        assert_eq!(claimant(&frame.bytes, MAC, ip()), None);
    }

    #[test]
    fn an_announcement_claims_its_address_for_the_mac_it_carries() {
        let frame = announcement(MAC, ip());
        assert_eq!(claimant(&frame.bytes, Mac::default(), ip()), Some(MAC));
        assert_eq!(claimant(&frame.bytes, MAC, "fd00::1".parse().unwrap()), None);
        assert_eq!(claimant(&frame.bytes[..60], MAC, ip()), None);
    }

    #[test]
    fn a_finished_message_sums_to_zero() {
        let frame = announcement(MAC, ip());
        let message = etherparse::Icmpv6Slice::from_slice(&frame.bytes[40..]).unwrap();
        assert!(message.is_checksum_valid(ip().octets(), ALL_NODES.octets()));
    }
}
