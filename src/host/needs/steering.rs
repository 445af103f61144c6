//! Checks the requirements of addresses, health ports and announced routes.

use std::path::Path;

use nix::errno::Errno;
use nix::net::if_::if_nametoindex;

use super::Amiss;
use crate::host::health_port::bind_everywhere;
use crate::host::leased_route::TUN;
use crate::host::netlink::route::{Route, no_interface_on};
use crate::package::{Finding, On, Package};

/// `interface` is a name or a subnet.
pub(super) fn interface(interface: &str) -> Result<(), Amiss> {
    match interface.parse() {
        Ok(subnet) if Route::open().and_then(|mut route| route.link_on(subnet)) == Ok(None) => {
            Err((no_interface_on(subnet), "correct the address or its prefix length, or set 'device'".to_owned()))
        }
        Err(_) if if_nametoindex(interface).is_err() => Err((
            format!("there is no interface {interface}"),
            "specify an interface that `ip link` shows on every node of the package".to_owned(),
        )),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(super) fn free_port(port: u16) -> Result<(), Amiss> {
    match bind_everywhere(port) {
        Err(Errno::EADDRINUSE) => Err((
            format!("port {port} is in use, so a load balancer could mistake this node for the owner"),
            format!("stop the process that `ss -tlnp sport = {port}` shows, or choose another port"),
        )),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(super) fn tun() -> Result<(), Amiss> {
    match Path::new(TUN).exists() {
        true => Ok(()),
        false => Err((
            format!("{TUN} does not exist"),
            "run `modprobe tun`, or pass the device into the container".to_owned(),
        )),
    }
}

/// Warns if a health port alone selects among services that run on every node.
pub(super) fn warning(package: &Package) -> Option<Finding> {
    let is_only_steered = package.on(On::Owner).all(|resource| resource.kind.spec().steering().is_some());
    let port = package.on(On::Owner).find(|resource| resource.is_advertisement())?;
    (is_only_steered && package.on(On::EveryNode).next().is_some()).then(|| {
        Finding::warning(
            port.name.clone(),
            "kind",
            "the service runs on every node and only the load balancer selects one, so clients can be connected to two \
             nodes at once",
            "if that is not acceptable, remove on = \"every-node\"",
        )
    })
}
