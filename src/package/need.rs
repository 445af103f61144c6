//! A package's requirements on each of its nodes, and the results of checking them. Each node runs the checks locally.

use std::net::IpAddr;

use serde::{Deserialize, Serialize};

use super::kind::Hold;
use super::kind::filesystem::is_below;
use super::{CheckMethod, Millis, OcfResource, Package, ResourceName, uuid};

/// One requirement of a resource.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Need {
    pub resource: ResourceName,
    /// The package file key that specifies the requirement.
    pub key: &'static str,
    pub thing: Thing,
}

/// An object or condition that a node must provide.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Thing {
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
    /// [`Thing::FreeAddress`] for a link-local address, on the named interface only.
    FreeLinkLocal(IpAddr, String),
}

/// A problem that a node found while checking a definition.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct NodeProblem {
    pub resource: ResourceName,
    /// The package file key that the problem concerns.
    pub key: String,
    /// A description of the problem.
    pub what: String,
    pub remedy: String,
    /// The definition is invalid regardless of what is installed on the node.
    pub wrong: bool,
    /// The problem would make a start on that node fail.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub prevents_start: bool,
}

/// What a [`NodeProblem`] means. The released format has no field for it, so it is encoded in the text and the key, which
/// members of older releases pass on unchanged. The constructors below write it, and only [`NodeProblem::meaning`] reads it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Meaning<'a> {
    /// A requirement is not met.
    Defect,
    /// A risk that does not prevent the package from running.
    Warning,
    /// A check did not complete, as described. It is shown as a warning, and the node is asked again.
    Incomplete(&'a str),
    /// Not a problem: it carries an image's ID to the node that compares the IDs.
    ImageId(&'a str),
}

/// Begins the text of [`Meaning::Warning`] and [`Meaning::Incomplete`].
const WARNING: &str = "warning: ";

/// The key of [`Meaning::Incomplete`]. Members of older releases use it for the check of PostgreSQL.
const INCOMPLETE_KEY: &str = "bin";

/// The key of the warning that a unit has changed on disk.
pub(crate) const OUTDATED_UNIT_KEY: &str = "unit_file";

/// Begins the text of [`Meaning::ImageId`].
const IMAGE_ID: &str = "image ID: ";

impl NodeProblem {
    /// A risk that does not prevent the package from running.
    pub(crate) fn warning(resource: ResourceName, key: &str, what: &str, remedy: &str) -> Self {
        Self {
            resource,
            key: key.to_owned(),
            what: format!("{WARNING}{what}"),
            remedy: remedy.to_owned(),
            wrong: false,
            prevents_start: false,
        }
    }

    /// A check that did not complete, for which the node is asked again.
    pub(crate) fn incomplete(resource: ResourceName, what: &str) -> Self {
        Self::warning(resource, INCOMPLETE_KEY, what, "check the node's disks and load, and retry")
    }

    /// Reports which image a node has under the name that a resource gives.
    pub(crate) fn image(need: &Need, id: &str) -> Self {
        need.lacks(format!("{IMAGE_ID}{id}"), String::new())
    }

    /// Decodes what the constructors above have written.
    pub(crate) fn meaning(&self) -> Meaning<'_> {
        if let Some(id) = self.what.strip_prefix(IMAGE_ID) {
            return Meaning::ImageId(id);
        }
        let Some(description) = self.what.strip_prefix(WARNING) else { return Meaning::Defect };
        if self.key == INCOMPLETE_KEY { Meaning::Incomplete(description) } else { Meaning::Warning }
    }

    /// Whether it is shown as a warning.
    pub(crate) fn is_warning(&self) -> bool {
        match self.meaning() {
            Meaning::Warning | Meaning::Incomplete(_) => true,
            Meaning::Defect | Meaning::ImageId(_) => false,
        }
    }

    /// The description of [`Meaning::Warning`].
    pub(crate) fn risk(&self) -> Option<&str> {
        match self.meaning() {
            Meaning::Warning => self.what.strip_prefix(WARNING),
            Meaning::Defect | Meaning::Incomplete(_) | Meaning::ImageId(_) => None,
        }
    }

    /// The description, if this is the warning that a unit has changed on disk.
    pub(crate) fn outdated_unit(&self) -> Option<&str> {
        if self.key == OUTDATED_UNIT_KEY { self.risk() } else { None }
    }

    /// The description of [`Meaning::Incomplete`].
    pub(crate) fn incomplete_check(&self) -> Option<&str> {
        match self.meaning() {
            Meaning::Incomplete(description) => Some(description),
            Meaning::Defect | Meaning::Warning | Meaning::ImageId(_) => None,
        }
    }

    /// The problem and its remedy in one phrase.
    pub(crate) fn with_remedy(&self) -> String {
        format!("{} ({})", self.what, self.remedy)
    }
}

/// A timeout that an agent or script recommends. It applies if the package file sets none.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Advice {
    pub resource: ResourceName,
    /// `start_timeout`, `stop_timeout`, or `check` for its `timeout`.
    pub key: String,
    /// The recommended minimum.
    pub time: Millis,
}

/// The result of checking a definition on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examination {
    /// In the order of the file.
    pub findings: Vec<NodeProblem>,
    pub advice: Vec<Advice>,
}

impl Need {
    /// The file or directory that is required, if any.
    pub(crate) fn path(&self) -> Option<&str> {
        match &self.thing {
            Thing::Executable(path) | Thing::Script(path) | Thing::Directory(path) => Some(path),
            Thing::Secret(path) | Thing::Certificates(path) | Thing::Path(path) => Some(path),
            Thing::Interface(_) | Thing::FreeAddress(_) | Thing::FreePort(_) | Thing::Tun | Thing::User(_) => None,
            Thing::Device(_) | Thing::Unmounted(_) | Thing::VolumeGroup(_) => None,
            Thing::Unit(_) | Thing::Agent { .. } | Thing::Image(_) | Thing::FreeLinkLocal(..) => None,
        }
    }

    /// A non-fatal finding that this requirement is not met.
    pub fn lacks(&self, what: String, remedy: String) -> NodeProblem {
        NodeProblem {
            resource: self.resource.clone(),
            key: self.key.to_owned(),
            what,
            remedy,
            wrong: false,
            prevents_start: false,
        }
    }

    /// A recommended timeout for this requirement's resource.
    pub fn advises(&self, key: &str, time: Millis) -> Advice {
        Advice { resource: self.resource.clone(), key: key.to_owned(), time }
    }
}

/// A package's requirements on each node, except for files and devices that its own resources provide.
pub fn needs(package: &Package) -> Vec<Need> {
    let mounts: Vec<&str> = package.mount_points().collect();
    let is_mounted = |path: &str| mounts.iter().any(|mount| is_below(path, mount));
    let mut found = Vec::new();
    for (at, resource) in package.resources.iter().enumerate() {
        let mut things = resource.needs();
        things.extend(resource.hook_needs(&package.nodes));
        if let Some(CheckMethod::Command(command) | CheckMethod::HostCommand(command)) =
            resource.check.as_ref().map(|check| &check.question)
        {
            things.extend(command.first().map(|program| ("check", Thing::Executable(program.clone()))));
        }
        if let Some(CheckMethod::Request(request)) = resource.check.as_ref().map(|check| &check.question) {
            things.extend(request.needs().into_iter().map(|thing| ("check", thing)));
        }
        for (key, mut thing) in things {
            let is_provided = match &mut thing {
                Thing::Executable(path) | Thing::Script(path) | Thing::Directory(path) => is_mounted(path),
                Thing::Secret(path) | Thing::Certificates(path) | Thing::Path(path) => is_mounted(path),
                Thing::Device(device) => {
                    package.resources[..at].iter().any(|earlier| activates(earlier.hold(), device))
                        || uuid::search(&package.resources, resource).is_some()
                }
                Thing::Agent { is_complete, .. } => {
                    *is_complete = mounts.is_empty();
                    false
                }
                Thing::Interface(_)
                | Thing::FreeAddress(_)
                | Thing::FreeLinkLocal(..)
                | Thing::FreePort(_)
                | Thing::Tun
                | Thing::Image(_)
                | Thing::User(_)
                | Thing::Unmounted(_)
                | Thing::Unit(_)
                | Thing::VolumeGroup(_) => false,
            };
            if !is_provided {
                found.push(Need { resource: resource.name.clone(), key, thing });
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
        let things: Vec<_> = found.into_iter().map(|need| (need.resource.to_string(), need.key, need.thing)).collect();
        let expected = [
            ("lun", "device", Thing::Device("/dev/disk/by-id/x".into())),
            ("lun", "device", Thing::Unmounted("/dev/disk/by-id/x".into())),
            ("volume_group", "group", Thing::VolumeGroup("vg1".into())),
            ("filesystem", "device", Thing::Unmounted("/dev/vg1/data".into())),
            ("filesystem", "mount", Thing::Unmounted("/srv/db".into())),
            ("program", "user", Thing::User("db".into())),
            ("program", "working_directory", Thing::Directory("/srv/dbs".into())),
            ("program", "check", Thing::Executable("/usr/bin/ready".into())),
        ];
        assert_eq!(things, expected.map(|(resource, key, thing)| (resource.to_owned(), key, thing)));
    }

    #[test]
    fn meanings_keep_their_released_encoding() {
        let need = Need { resource: "web".parse().unwrap(), key: "image", thing: Thing::Image("web".to_owned()) };
        let resource = || need.resource.clone();
        let cases = [
            (need.lacks("missing".to_owned(), String::new()), "image", "missing", Meaning::Defect, false),
            (NodeProblem::warning(resource(), "image", "old", ""), "image", "warning: old", Meaning::Warning, true),
            (NodeProblem::incomplete(resource(), "slow"), "bin", "warning: slow", Meaning::Incomplete("slow"), true),
            (NodeProblem::image(&need, "1a"), "image", "image ID: 1a", Meaning::ImageId("1a"), false),
        ];
        for (finding, key, what, meaning, is_warning) in cases {
            assert_eq!((finding.key.as_str(), finding.what.as_str()), (key, what));
            assert_eq!((finding.meaning(), finding.is_warning()), (meaning, is_warning));
        }
        let missing_program = Need { key: "bin", ..need }.lacks("missing".to_owned(), String::new());
        assert_eq!(missing_program.meaning(), Meaning::Defect);
    }
}
