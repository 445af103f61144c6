//! Checks the requirements of addresses, health ports and announced routes.

use std::net::{IpAddr, UdpSocket};
use std::path::Path;

use ipnet::IpNet;
use nix::errno::Errno;
use nix::ifaddrs::{InterfaceAddress, getifaddrs};
use nix::net::if_::if_nametoindex;

use super::Problem;
use super::local::ip_of;
use crate::host::health_port::bind_everywhere;
use crate::host::leased_route::TUN;
use crate::host::netlink::route::{Route, no_interface_on};
use crate::package::{NodeProblem, On, Package, Resource};

/// `interface` is a name or a subnet.
pub(super) fn interface(interface: &str) -> Result<(), Problem> {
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

pub(super) fn free_port(port: u16) -> Result<(), Problem> {
    match bind_everywhere(port) {
        Err(Errno::EADDRINUSE) => Err((
            format!("port {port} is in use, so a load balancer could mistake this node for the owner"),
            format!("stop the process that `ss -tlnp sport = {port}` shows, or choose another port"),
        )),
        Ok(_) | Err(_) => Ok(()),
    }
}

pub(super) fn tun() -> Result<(), Problem> {
    if Path::new(TUN).exists() {
        Ok(())
    } else {
        Err((format!("{TUN} does not exist"), "run `modprobe tun`, or pass the device into the container".to_owned()))
    }
}

/// Warns of gateways in `routes` that are on no network of this node. The start fails unless a direct route leads to them.
pub(super) fn gateway_warnings(package: &Package) -> Vec<NodeProblem> {
    let is_local = |gateway: IpAddr| {
        let network = |it: InterfaceAddress| IpNet::with_netmask(ip_of(it.address?)?, ip_of(it.netmask?)?).ok();
        getifaddrs().into_iter().flatten().filter_map(network).any(|network| network.contains(&gateway))
    };
    let warning = |resource: &Resource| {
        let ip = resource.hold().address()?;
        let options = &resource.options.ip;
        let own = IpNet::new(ip.address, ip.prefix).ok()?;
        let gateway =
            options.routes.iter().filter_map(|route| route.via).find(|via| !own.contains(via) && !is_local(*via))?;
        let what =
            format!("the gateway {gateway} is on no network of this node, so adding the route will probably fail");
        Some(NodeProblem::warning(
            resource.name.clone(),
            "routes",
            &what,
            "set 'via' to a router on the address's network",
        ))
    };
    package.resources.iter().filter_map(|resource| warning(resource).or_else(|| shadowed_default(resource))).collect()
}

/// Warns if the node's own default route takes precedence over the resource's.
fn shadowed_default(resource: &Resource) -> Option<NodeProblem> {
    let address = resource.hold().address()?.address;
    let route = resource.options.ip.routes.iter().find(|route| route.to.prefix_len() == 0)?;
    // Connecting a UDP socket only looks up the route. These addresses are reserved for benchmarks.
    let socket = UdpSocket::bind((route.to.addr(), 0)).ok()?;
    socket.connect(if address.is_ipv4() { "198.19.255.254:9" } else { "[2001:2::1]:9" }).ok()?;
    let source = socket.local_addr().ok().map(|local| local.ip()).filter(|source| *source != address)?;
    let what = format!("this node has its own default route, from {source}, which takes precedence");
    Some(NodeProblem::warning(resource.name.clone(), "routes", &what, "replace it with routes to specific networks"))
}

/// Warns if a health port alone selects among services that run on every node.
pub(super) fn warning(package: &Package) -> Option<NodeProblem> {
    let is_only_steered = package.on(On::Owner).all(|resource| resource.steering().is_some());
    let port = package.on(On::Owner).find(|resource| resource.is_advertisement())?;
    (is_only_steered && package.on(On::EveryNode).next().is_some()).then(|| {
        NodeProblem::warning(
            port.name.clone(),
            "kind",
            "the service runs on every node and only the load balancer selects one, so clients can be connected to two \
             nodes at once",
            "if that is not acceptable, remove on = \"every-node\"",
        )
    })
}

#[cfg(test)]
mod tests {
    #[test]
    fn only_a_gateway_outside_all_networks_gives_a_warning() {
        for (via, warnings) in [("192.0.2.1", 0), ("127.0.0.2", 0), ("198.51.100.1", 1)] {
            let ip =
                format!("kind = 'ip'\naddress = '192.0.2.9/24'\nroutes = [{{ to = '10.0.0.0/8', via = '{via}' }}]");
            let package =
                crate::package::parse("p", &format!("name = 'p'\nnodes = ['n1']\n[[resource]]\n{ip}")).unwrap();
            assert_eq!(super::gateway_warnings(&package).len(), warnings, "{via}");
        }
    }
}
