//! Harmless tests of whether a node could start a package. A prerequisite is only looked up, whereas a probe exercises
//! something.

use std::net::SocketAddr;

use ipnet::IpNet;
use serde::{Deserialize, Serialize};

use super::kind::{Hold, Replicated, Steering};
use super::uuid::{self, Search};
use super::{NodeName, On, Package, ProgramResource, Requirement, Resource, ResourceName, addresses};

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Probe {
    Namespaces,
    Nftables,
    /// IPv6 is enabled on the interface with this name.
    Ipv6(String),
    /// Podman's version, and the image with this name.
    Podman(String),
    /// The module's version, and the configuration of the resource with this name.
    Drbd(String),
    /// The kernel supports this filesystem type.
    Filesystem(String),
    /// The server of a network mount accepts connections at this host and port.
    Server(String, u16),
    /// No other process listens where the health check expects the service.
    Port(SocketAddr),
    /// No other process listens where the service does on its owner. `may_be_freed` if a takeover would first stop a package.
    Listener {
        wanted: Listener,
        may_be_freed: bool,
    },
    /// The routes to these networks can be given a floating source address.
    SourceRoutes(Vec<IpNet>),
    /// Only one of the package's devices has the filesystem's UUID.
    Uuid(Search),
    /// `exclusive` has the mount points and addresses that only the owner has.
    Validate {
        program: ProgramResource,
        exclusive: Vec<String>,
    },
    /// A provider's `where`.
    Provider(ProgramResource),
    Unit(UnitTest),
}

/// The files, user and group that a systemd unit names exist.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct UnitTest {
    pub unit: String,
    /// Those of the package and its bases.
    pub mount_points: Vec<String>,
    /// A resource that runs commands before the unit starts, which could create anything.
    pub after: Option<ResourceName>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Protocol {
    Tcp,
    Udp,
}

/// A socket on which a process accepts clients.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct Listener {
    pub protocol: Protocol,
    pub address: SocketAddr,
}

impl Listener {
    /// Whether one keeps the other from binding its address. An IPv6 wildcard normally covers IPv4 too.
    pub fn conflicts_with(self, other: Self) -> bool {
        let covers = |wide: SocketAddr, narrow: SocketAddr| {
            wide.ip() == narrow.ip() || (wide.ip().is_unspecified() && (wide.is_ipv6() || narrow.is_ipv4()))
        };
        self.protocol == other.protocol
            && self.address.port() == other.address.port()
            && (covers(self.address, other.address) || covers(other.address, self.address))
    }
}

/// A node's relation to the package.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(crate) enum NodeRole<'p> {
    /// With the stored definition.
    Owner(&'p Package),
    Standby,
    /// The package runs nowhere.
    Idle,
}

/// The probes of a package on a node. `bases` are the packages that it must run with.
pub(crate) fn probes(package: &Package, bases: &[&Package], node: &NodeName, role: NodeRole<'_>) -> Vec<Requirement> {
    let names = |own: &Package| -> Vec<String> {
        bases.iter().flat_map(|base| &base.resources).chain(&own.resources).filter_map(exclusive_name).collect()
    };
    let mut exclusive = names(package);
    if let NodeRole::Owner(stored) = role {
        let present = names(stored);
        exclusive.retain(|name| !present.contains(name));
    }
    let mut all = Vec::new();
    for resource in &package.resources {
        let mut add = |key, probe| all.push(Requirement::probe(resource.name.clone(), key, probe));
        let in_context = |mut program: ProgramResource| {
            let own = [
                ("NAME", package.name.as_str()),
                ("NODE", node.as_str()),
                ("RESOURCE", resource.name.as_str()),
                ("CHECK", "1"),
            ];
            program.environment.extend(own.map(|(name, value)| (format!("PKG_{name}"), value.to_owned())));
            program
        };
        match resource.hold() {
            Hold::Address(_) => add("kind", Probe::Nftables),
            Hold::Program(_) | Hold::Verbs(_) | Hold::Unit(_) | Hold::Replica(_) => add("kind", Probe::Namespaces),
            Hold::Mount(mount) if !mount.is_bind() => {
                add("type", Probe::Filesystem(mount.filesystem.clone()));
                if let Some((host, port)) = mount.server() {
                    add("source", Probe::Server(host.to_owned(), port));
                }
            }
            Hold::Reservation(_) | Hold::Volumes(_) | Hold::Mount(_) => {}
        }
        if let Some(ip) = resource.hold().address().filter(|ip| ip.address.is_ipv6() && !ip.device.is_empty()) {
            add("device", Probe::Ipv6(ip.device.clone()));
        }
        if !resource.options.source_for.is_empty() {
            add("source_for", Probe::SourceRoutes(resource.options.source_for.to_vec()));
        }
        if let Some(container) = resource.kind.container() {
            add("image", Probe::Podman(container.image.clone()));
        } else if let Some(unit) = resource.hold().unit() {
            add("unit", Probe::Unit(unit_test(package, bases, resource, unit)));
        }
        if let Some(Replicated::Drbd(drbd)) = resource.hold().replicated() {
            add("resource", Probe::Drbd(drbd.resource.clone()));
        }
        if let Some(mut program) = validate(resource).map(in_context) {
            // With this variable, the command would be taken for a process that has escaped from the resource.
            program.environment.remove("PKG_RESOURCE");
            add("validate", Probe::Validate { program, exclusive: exclusive.clone() });
        }
        if let (NodeRole::Owner(_), Some(search)) = (role, uuid::search(&package.resources, resource)) {
            add("device", Probe::Uuid(search));
        }
        if role == NodeRole::Standby {
            if let Some(Steering::Provider(cloud)) = resource.steering() {
                add("command", Probe::Provider(in_context(cloud.call("where"))));
            }
            if let Some(address) = service_address(package, resource) {
                add("check", Probe::Port(address));
            }
        }
    }
    all
}

fn unit_test(package: &Package, bases: &[&Package], resource: &Resource, unit: &str) -> UnitTest {
    let mount_points = bases.iter().chain([&package]).flat_map(|one| one.mount_points()).map(str::to_owned).collect();
    let earlier = package.resources.iter().take_while(|other| other.name != resource.name);
    let mut earlier = bases.iter().flat_map(|base| &base.resources).chain(earlier);
    let after = earlier.find(|other| other.kind.schema().has_processes && other.steering().is_none());
    UnitTest { unit: unit.to_owned(), mount_points, after: after.map(|other| other.name.clone()) }
}

fn exclusive_name(resource: &Resource) -> Option<String> {
    let hold = resource.hold();
    if let Hold::Mount(filesystem) = hold {
        Some(filesystem.mount.clone())
    } else {
        Some(hold.address()?.address.to_string())
    }
}

/// The `validate` command, which runs with the settings of the resource's program, or else as root.
fn validate(resource: &Resource) -> Option<ProgramResource> {
    let command = Some(resource.options.verification.validate.clone()).filter(|command| !command.is_empty())?;
    let settings = if let Hold::Program(own) = resource.hold() { own.clone() } else { ProgramResource::internal([]) };
    Some(ProgramResource { command, ..settings })
}

/// The local address of the resource's health check, unless an every-node resource might answer there.
fn service_address(package: &Package, resource: &Resource) -> Option<SocketAddr> {
    let asked = resource.check.as_ref()?.question.address()?;
    let is_local = asked.ip().is_loopback() || addresses(package).any(|(_, address)| address == asked.ip());
    (is_local && resource.has_leased_processes() && package.on(On::EveryNode).next().is_none()).then_some(asked)
}
