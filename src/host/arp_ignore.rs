//! Decides whether an address on `lo` is hidden from the network, as direct routing with IPVS requires.
//!
//! By default, Linux answers ARP on every interface for all local addresses. Such a node would answer for a floating address
//! without a lease. Neighbour discovery answers only for the addresses of the interface that is asked.

use std::fs;
use std::net::IpAddr;

pub(crate) const REMEDY: &str = "on a real server of IPVS, set the sysctls net.ipv4.conf.all.arp_ignore = 1 and \
                                 net.ipv4.conf.all.arp_announce = 2; otherwise remove the address from lo";

/// Whether `device` leaves requests for `address` unanswered while only `lo` has it.
pub(crate) fn hides_loopback(address: IpAddr, device: &str) -> bool {
    let setting = |of: &str| -> Option<u8> {
        fs::read_to_string(format!("/proc/sys/net/ipv4/conf/{of}/arp_ignore")).ok()?.trim().parse().ok()
    };
    // The greater value applies. 1 and 2 answer only for the interface's own addresses.
    address.is_ipv6() || matches!(setting("all").max(setting(device)), Some(1 | 2))
}

pub(crate) fn exposed(address: IpAddr) -> String {
    format!("{address} is on lo, and this node answers ARP for it even without a lease")
}
