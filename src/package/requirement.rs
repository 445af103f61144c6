//! A package's requirements on each of its nodes, and the outcomes of checking them.
//!
//! `State::requirements` lists them for a node, and `host::needs::check` runs one there. The background check and a request use both.

use std::net::IpAddr;

use super::kind::Hold;
use super::kind::filesystem::is_below;
use super::probe::Probe;
use super::{CheckMethod, Millis, OcfResource, Package, ResourceName, uuid};

/// One requirement of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Requirement {
    pub resource: ResourceName,
    /// The package file key that specifies the requirement.
    pub key: &'static str,
    pub(crate) test: Test,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Test {
    /// Something must exist, or be free.
    Lookup(Prerequisite),
    /// Something is exercised, without any lasting effect.
    Probe(Probe),
}

/// How expensive a test is, which decides how often the background check repeats it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Cost {
    /// It runs in every round.
    Cheap,
    /// Its outcome is reused for a minute.
    Moderate,
    /// A success is reused for longer: providers limit the requests per hour, and OCF agents are slow.
    High,
}

/// Why a requirement is checked.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// A user waits for the answer. Whatever can have changed is checked again, and risks are reported too.
    Request,
    /// The periodic check, which looks for what would fail a start. Only a standby runs the programs that examine a prerequisite.
    Background { is_standby: bool },
}

/// A result of checking a requirement. The texts are a problem and its remedy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    Met,
    /// A start is certain to fail.
    Blocks(String, String),
    /// The requirement is not met, but that is no proof that a start would fail.
    Unmet(String, String),
    /// An OCF agent does not accept a parameter. With `is_invalid`, it would not on any node.
    BadParameter {
        what: String,
        remedy: String,
        is_invalid: bool,
    },
    /// It is met, but deserves a warning.
    Risk(String, String),
    /// Why the check is inconclusive.
    Unknown(String),
    /// It is met by the image with this ID, which must be the same on all nodes.
    Image(String),
    /// It is met, and the agent or script recommends a value for the timeout with this key.
    Recommends(&'static str, Millis),
}

impl Test {
    pub(crate) fn cost(&self) -> Cost {
        match self {
            Self::Lookup(Prerequisite::VolumeGroup(_) | Prerequisite::Agent { .. })
            | Self::Probe(Probe::Provider(_)) => Cost::High,
            // A unit's files are as cheap to look up as a program's.
            Self::Lookup(_) | Self::Probe(Probe::Unit(_)) => Cost::Cheap,
            Self::Probe(_) => Cost::Moderate,
        }
    }
}

/// An object or condition that a node must provide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Prerequisite {
    /// A network interface, by its name or by its subnet (`10.0.0.0/24`).
    Interface(String),
    /// The address is not configured on the machine, unless by this package.
    FreeAddress(IpAddr),
    /// An executable file.
    Executable(String),
    /// An executable control script, which may recommend timeouts.
    Script(String),
    /// A user, by name or number.
    User(String),
    /// A directory.
    Directory(String),
    /// A file that holds a secret.
    Secret(String),
    /// A file of PEM certificates.
    Certificates(String),
    /// A block device.
    Device(String),
    /// This device or mount point is not mounted, unless by this package.
    Unmounted(String),
    /// A systemd service that pkgctl can take control of.
    Unit(String),
    /// A volume group.
    VolumeGroup(String),
    /// An OCF agent that accepts the resource's parameters.
    Agent {
        agent: Box<OcfResource>,
        /// The package mounts nothing, so the files that the parameters name already exist and the agent can validate
        /// them.
        is_complete: bool,
    },
    /// No other process listens on this TCP port.
    FreePort(u16),
    /// The kernel's tun driver.
    Tun,
    /// A container image in Podman's storage, and a system that can run it under a lease.
    Image(String),
    /// A file or directory.
    Path(String),
    /// [`Prerequisite::FreeAddress`] for a link-local address, on the named interface only.
    FreeLinkLocal(IpAddr, String),
}

impl Requirement {
    pub(crate) fn lookup(resource: ResourceName, key: &'static str, prerequisite: Prerequisite) -> Self {
        Self { resource, key, test: Test::Lookup(prerequisite) }
    }

    pub(crate) fn probe(resource: ResourceName, key: &'static str, probe: Probe) -> Self {
        Self { resource, key, test: Test::Probe(probe) }
    }

    /// What is looked up; none for a probe.
    pub fn prerequisite(&self) -> Option<&Prerequisite> {
        match &self.test {
            Test::Lookup(prerequisite) => Some(prerequisite),
            Test::Probe(_) => None,
        }
    }

    /// Whether it runs a resource's `validate`.
    pub(crate) fn is_validation(&self) -> bool {
        matches!(self.test, Test::Probe(Probe::Validate { .. }))
    }

    /// Whether its check can keep one of the package's filesystems or devices open.
    pub(crate) fn may_use_storage(&self) -> bool {
        matches!(self.test, Test::Probe(Probe::Validate { .. } | Probe::Uuid(_)))
    }

    /// The file or directory that is required, if any.
    pub(crate) fn path(&self) -> Option<&str> {
        match self.prerequisite()? {
            Prerequisite::Executable(path) | Prerequisite::Script(path) | Prerequisite::Directory(path) => Some(path),
            Prerequisite::Secret(path) | Prerequisite::Certificates(path) | Prerequisite::Path(path) => Some(path),
            Prerequisite::Interface(_)
            | Prerequisite::FreeAddress(_)
            | Prerequisite::FreePort(_)
            | Prerequisite::Tun
            | Prerequisite::User(_) => None,
            Prerequisite::Device(_) | Prerequisite::Unmounted(_) | Prerequisite::VolumeGroup(_) => None,
            Prerequisite::Unit(_)
            | Prerequisite::Agent { .. }
            | Prerequisite::Image(_)
            | Prerequisite::FreeLinkLocal(..) => None,
        }
    }
}

/// A package's prerequisites on each node, except for files and devices that its own resources provide.
pub fn needs(package: &Package) -> Vec<Requirement> {
    let mounts: Vec<&str> = package.mount_points().collect();
    let is_mounted = |path: &str| mounts.iter().any(|mount| is_below(path, mount));
    let mut found = Vec::new();
    for (at, resource) in package.resources.iter().enumerate() {
        let mut prerequisites = resource.needs();
        prerequisites.extend(resource.hook_needs(&package.nodes));
        if let Some(CheckMethod::Command(command) | CheckMethod::HostCommand(command)) =
            resource.check.as_ref().map(|check| &check.question)
        {
            prerequisites.extend(command.first().map(|program| ("check", Prerequisite::Executable(program.clone()))));
        }
        if let Some(CheckMethod::Request(request)) = resource.check.as_ref().map(|check| &check.question) {
            prerequisites.extend(request.needs().into_iter().map(|prerequisite| ("check", prerequisite)));
        }
        for (key, mut prerequisite) in prerequisites {
            let is_provided = match &mut prerequisite {
                Prerequisite::Executable(path) | Prerequisite::Script(path) | Prerequisite::Directory(path) => {
                    is_mounted(path)
                }
                Prerequisite::Secret(path) | Prerequisite::Certificates(path) | Prerequisite::Path(path) => {
                    is_mounted(path)
                }
                Prerequisite::Device(device) => {
                    package.resources[..at].iter().any(|earlier| activates(earlier.hold(), device))
                        || uuid::search(&package.resources, resource).is_some()
                }
                Prerequisite::Agent { is_complete, .. } => {
                    *is_complete = mounts.is_empty();
                    false
                }
                Prerequisite::Interface(_)
                | Prerequisite::FreeAddress(_)
                | Prerequisite::FreeLinkLocal(..)
                | Prerequisite::FreePort(_)
                | Prerequisite::Tun
                | Prerequisite::Image(_)
                | Prerequisite::User(_)
                | Prerequisite::Unmounted(_)
                | Prerequisite::Unit(_)
                | Prerequisite::VolumeGroup(_) => false,
            };
            if !is_provided {
                found.push(Requirement::lookup(resource.name.clone(), key, prerequisite));
            }
        }
    }
    found
}

impl Package {
    pub(crate) fn mount_points(&self) -> impl Iterator<Item = &str> {
        self.resources.iter().filter_map(|resource| mount(resource.hold()))
    }
}

fn mount(hold: Hold<'_>) -> Option<&str> {
    match hold {
        Hold::Mount(filesystem) => Some(&filesystem.mount),
        Hold::Address(_) | Hold::Program(_) | Hold::Verbs(_) | Hold::Unit(_) => None,
        Hold::Reservation(_) | Hold::Volumes(_) | Hold::Replica(_) => None,
    }
}

/// Whether `device` exists only while this resource is active.
fn activates(hold: Hold<'_>, device: &str) -> bool {
    matches!(hold, Hold::Volumes(group) if super::kind::Spec::provides(group, device))
        || matches!(hold, Hold::Replica(super::kind::Replicated::Drbd(drbd)) if drbd.device() == device)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::parse;

    #[test]
    fn files_and_devices_that_the_package_provides_are_not_required() {
        let text = r#"
name = "db"
nodes = ["n1"]

[[resource]]
kind = "lun"
device = "/dev/disk/by-id/x"

[[resource]]
kind = "volume_group"
group = "vg1"

[[resource]]
kind = "filesystem"
device = "/dev/vg1/data"
mount = "/srv/db"
type = "ext4"

[[resource]]
kind = "program"
command = ["/srv/db/bin/run"]
user = "db"
working_directory = "/srv/dbs"
check = { command = ["/usr/bin/ready"] }
"#;
        let found = needs(&parse("db", text).unwrap());
        let prerequisites: Vec<_> = found
            .into_iter()
            .map(|need| (need.resource.to_string(), need.key, need.prerequisite().unwrap().clone()))
            .collect();
        let expected = [
            ("lun", "device", Prerequisite::Device("/dev/disk/by-id/x".into())),
            ("lun", "device", Prerequisite::Unmounted("/dev/disk/by-id/x".into())),
            ("volume_group", "group", Prerequisite::VolumeGroup("vg1".into())),
            ("filesystem", "device", Prerequisite::Unmounted("/dev/vg1/data".into())),
            ("filesystem", "mount", Prerequisite::Unmounted("/srv/db".into())),
            ("program", "user", Prerequisite::User("db".into())),
            ("program", "working_directory", Prerequisite::Directory("/srv/dbs".into())),
            ("program", "check", Prerequisite::Executable("/usr/bin/ready".into())),
        ];
        assert_eq!(
            prerequisites,
            expected.map(|(resource, key, prerequisite)| (resource.to_owned(), key, prerequisite))
        );
    }
}
