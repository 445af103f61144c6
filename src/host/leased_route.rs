//! `pkgctl leased-route ADDRESS METRIC`: holds a route that a routing daemon exports.
//!
//! The route points to a tun device that only this process has open. When its leash ends, the kernel deletes the device and
//! the route, and the daemon withdraws it, even if pkgctl is frozen. A route that another program deletes is added again.

use std::convert::Infallible;
use std::ffi::{CStr, OsString, c_char, c_short};
use std::fs::File;
use std::net::IpAddr;
use std::os::fd::{AsFd, AsRawFd};
use std::process::ExitCode;

use anyhow::{Context, Result};
use netlink_packet_core::{NLM_F_CREATE, NLM_F_EXCL};
use netlink_packet_route::link::{LinkFlags, LinkMessage};
use netlink_packet_route::route::{RouteAttribute, RouteMessage, RouteProtocol, RouteType};
use netlink_packet_route::{AddressFamily, RouteNetlinkMessage};
use nix::errno::Errno;
use nix::net::if_::if_nametoindex;
use nix::poll::{PollFd, PollFlags, poll};

use super::netlink::NetlinkError;
use super::netlink::route::{Route, host_prefix};

pub(super) const TUN: &str = "/dev/net/tun";
/// No rule consults this routing table, so the route carries no traffic.
const TABLE: u32 = 7420;
/// The kernel replaces `%d` with a free number.
const DEVICE_NAME: &[u8] = b"pkgctl%d";
/// Polling is cheaper than subscribing to route changes on a host that runs BGP.
const RESTORE_EVERY_MS: u16 = 1000;

/// The entry point of the subcommand.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let word = |at: usize| arguments.get(at)?.to_str();
    let Some((address, metric)) = word(0).and_then(|it| it.parse().ok()).zip(word(1).and_then(|it| it.parse().ok()))
    else {
        eprintln!("pkgctl leased-route is an internal command started by the keeper; nothing was done");
        return ExitCode::from(2);
    };
    let Err(error) = hold(address, metric);
    eprintln!("cannot announce {address}: {error:#}");
    ExitCode::FAILURE
}

/// Returns if the route cannot be restored. The supervisor then restarts the process, which creates a new device.
fn hold(address: IpAddr, metric: u32) -> Result<Infallible> {
    let (device, index) = create_device().with_context(|| format!("cannot create a device with {TUN}"))?;
    let mut netlink = Route::open()?;
    add(&mut netlink, index, address, metric)?;
    loop {
        // The deletion of the device ends the wait early.
        let _ = poll(&mut [PollFd::new(device.as_fd(), PollFlags::empty())], RESTORE_EVERY_MS);
        match add(&mut netlink, index, address, metric) {
            Ok(()) => eprintln!("restored the route to {address}, which another program deleted from table {TABLE}"),
            Err(NetlinkError::Refused { errno: Errno::EEXIST, .. }) => {}
            Err(error) => return Err(error.into()),
        }
    }
}

fn add(netlink: &mut Route, index: u32, address: IpAddr, metric: u32) -> Result<(), NetlinkError> {
    let mut link = LinkMessage::default();
    (link.header.index, link.header.flags, link.header.change_mask) = (index, LinkFlags::Up, LinkFlags::Up);
    netlink.request("set the tun device up", RouteNetlinkMessage::SetLink(link), 0)?;

    let mut route = RouteMessage::default();
    route.header.address_family = if address.is_ipv4() { AddressFamily::Inet } else { AddressFamily::Inet6 };
    route.header.destination_prefix_length = host_prefix(address);
    (route.header.protocol, route.header.kind) = (RouteProtocol::Static, RouteType::Unicast);
    route.attributes = vec![
        RouteAttribute::Table(TABLE),
        RouteAttribute::Destination(address.into()),
        RouteAttribute::Oif(index),
        RouteAttribute::Priority(metric),
    ];
    netlink.request("add the route", RouteNetlinkMessage::NewRoute(route), NLM_F_CREATE | NLM_F_EXCL)
}

fn create_device() -> Result<(File, u32)> {
    let device = File::options().read(true).write(true).open(TUN)?;
    // SAFETY: all zeros are a valid `ifreq`.
    let mut request: libc::ifreq = unsafe { std::mem::zeroed() };
    for (to, from) in request.ifr_name.iter_mut().zip(DEVICE_NAME) {
        *to = c_char::from_ne_bytes([*from]);
    }
    request.ifr_ifru.ifru_flags = c_short::try_from(libc::IFF_TUN | libc::IFF_NO_PI)?;
    // SAFETY: TUNSETIFF reads and writes one `ifreq`.
    Errno::result(unsafe { libc::ioctl(device.as_raw_fd(), libc::TUNSETIFF, &raw mut request) })?;
    let name = request.ifr_name.map(|byte| byte.to_ne_bytes()[0]);
    Ok((device, if_nametoindex(CStr::from_bytes_until_nul(&name)?)?))
}
