//! Detects conflicts between packages, such as the same floating address or device, or identical or nested mount
//! points.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use super::kind::filesystem::is_below;
use super::kind::volume_group::has_volume;
use super::storage::overlap;
use super::{NodeProblem, Package, PackageName, Resource, ResourceName};

/// An object that only one package may use.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Claim {
    /// A floating address.
    Address(IpAddr),
    /// A block device, and every partition of it.
    Device(String),
    /// A volume group, and every volume of it.
    Volumes(String),
    /// A mount point.
    Mount(String),
    /// A systemd service.
    Unit(String),
    /// A TCP port on all addresses.
    Port(u16),
    /// The destination of a route.
    Route(IpNet),
    /// A destination in `source_for`, and every network in it.
    Source(IpNet),
}

impl Claim {
    fn clashes(&self, other: &Claim) -> bool {
        match (self, other) {
            (Claim::Device(one), Claim::Device(other)) => overlap(one, other),
            (Claim::Mount(one), Claim::Mount(other)) => nest(one, other),
            (Claim::Volumes(group), Claim::Device(device)) | (Claim::Device(device), Claim::Volumes(group)) => {
                has_volume(group, device)
            }
            (Claim::Source(one), Claim::Source(other)) => one.contains(other) || other.contains(one),
            // The route would lose its own source.
            (Claim::Source(network), Claim::Route(to)) | (Claim::Route(to), Claim::Source(network)) => {
                network.contains(to)
            }
            _ => self == other,
        }
    }

    fn word(&self) -> &'static str {
        match self {
            Claim::Address(_) => "address",
            Claim::Device(_) => "device",
            Claim::Volumes(_) => "volume group",
            Claim::Mount(_) => "mount point",
            Claim::Unit(_) => "unit",
            Claim::Port(_) => "port",
            Claim::Route(_) => "route",
            Claim::Source(_) => "`source_for` destination",
        }
    }

    /// The package file key that makes this claim.
    pub(super) fn key(&self) -> &'static str {
        match self {
            Claim::Address(_) => "address",
            Claim::Device(_) => "device",
            Claim::Volumes(_) => "group",
            Claim::Mount(_) => "mount",
            Claim::Unit(_) => "unit",
            Claim::Port(_) => "port",
            Claim::Route(_) => "routes",
            Claim::Source(_) => "source_for",
        }
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claim::Address(address) => address.fmt(f),
            Claim::Port(port) => port.fmt(f),
            Claim::Route(to) | Claim::Source(to) => to.fmt(f),
            Claim::Device(name) | Claim::Volumes(name) | Claim::Mount(name) | Claim::Unit(name) => name.fmt(f),
        }
    }
}

/// Overlapping claims of two packages. The packages could run on different nodes, so two hosts would answer for one
/// address, or mount one filesystem.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "{claim} of resource '{resource}' {} '{other_resource}' in package '{other}': give one of them a different {}, \
     or delete the other package", self.relation(), self.remedy()
)]
pub struct Conflict {
    pub claim: Claim,
    /// The resource of the package being checked.
    pub resource: ResourceName,
    /// The package with the existing claim.
    pub other: PackageName,
    pub other_resource: ResourceName,
    /// The existing claim, which usually equals `claim`.
    pub taken: Claim,
}

impl Conflict {
    /// The conflict as a finding about the package being checked.
    pub fn finding(&self) -> NodeProblem {
        let Self { claim, resource, other, other_resource, taken: _ } = self;
        NodeProblem {
            resource: resource.clone(),
            key: claim.key().to_owned(),
            what: format!("{claim} {} '{other_resource}' in package '{other}'", self.relation()),
            remedy: format!("give one of them a different {}, or delete the other package", self.remedy()),
            wrong: true,
            prevents_start: true,
        }
    }

    fn relation(&self) -> String {
        let claim = &self.claim;
        let taken = &self.taken;
        let word = self.claim.word();
        if claim != taken && [claim, taken].iter().any(|one| matches!(one, Claim::Source(_))) {
            return format!("overlaps {taken}, the {} of", taken.word());
        }
        if !self.is_nested() {
            return format!("is already the {word} of");
        }
        let side = if claim.to_string().len() > taken.to_string().len() { "below" } else { "above" };
        format!("is {side} {taken}, so one mount would hide the other or block its unmount; {taken} is the {word} of")
    }

    fn remedy(&self) -> String {
        let word = self.claim.word();
        if !self.is_nested() {
            word.to_owned()
        } else {
            format!("{word} that is not nested, for example mount = \"/srv/{}-data\"", self.other)
        }
    }

    fn is_nested(&self) -> bool {
        matches!((&self.claim, &self.taken), (Claim::Mount(one), Claim::Mount(other)) if one != other)
    }
}

/// Whether two mount points are equal or nested.
fn nest(one: &str, other: &str) -> bool {
    is_below(one, other) || is_below(other, one)
}

/// Every conflict of a package with others, in the order of its resources. An earlier definition of the same package
/// among the others does not count.
pub(crate) fn conflicts<'p>(package: &Package, others: impl IntoIterator<Item = &'p Package>) -> Vec<Conflict> {
    find_conflicts(package, others, true)
}

/// [`conflicts`]. Before cluster level 5, `per_link` is false: a link-local address is unique across all interfaces.
pub(crate) fn find_conflicts<'p>(
    package: &Package,
    others: impl IntoIterator<Item = &'p Package>,
    per_link: bool,
) -> Vec<Conflict> {
    let others: Vec<&Package> = others.into_iter().filter(|other| other.name != package.name).collect();
    let mut found = Vec::new();
    for (resource, claim) in claims(package) {
        let is_scoped = per_link && matches!(claim, Claim::Address(_));
        let clashes = |(other, taken): &(&Resource, Claim)| {
            claim.clashes(taken) && !(is_scoped && share_link_local(resource, other))
        };
        for other in &others {
            // Both a lun and its filesystem can claim a device; report only the first.
            let clash = claims(other).find(clashes);
            found.extend(clash.map(|(other_resource, taken)| Conflict {
                claim: claim.clone(),
                resource: resource.name.clone(),
                other: other.name.clone(),
                other_resource: other_resource.name.clone(),
                taken,
            }));
        }
    }
    found
}

/// Whether both have the same link-local address, on different interfaces.
pub(crate) fn share_link_local(one: &Resource, other: &Resource) -> bool {
    let both = one.hold().address().zip(other.hold().address());
    both.is_some_and(|(one, other)| one.address == other.address && !one.collides_with(other))
}

fn claims(package: &Package) -> impl Iterator<Item = (&Resource, Claim)> {
    package.resources.iter().flat_map(|resource| resource.claims().into_iter().map(move |claim| (resource, claim)))
}

/// A package's floating addresses, each with its resource.
pub fn addresses(package: &Package) -> impl Iterator<Item = (&ResourceName, IpAddr)> {
    let address = |resource: &Resource| Some(resource.hold().address()?.address);
    package.resources.iter().filter_map(move |resource| Some((&resource.name, address(resource)?)))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::parse;

    fn package(name: &str, addresses: &[&str]) -> Package {
        let ip = |a: &&str| format!("[[resource]]\nkind = \"ip\"\naddress = \"{a}\"\ndevice = \"eth0\"\n");
        let resources: String = addresses.iter().map(ip).collect();
        parse(name, &format!("name = \"{name}\"\nnodes = [\"n1\"]\n{resources}")).unwrap()
    }

    #[test]
    fn one_address_in_two_packages_is_a_conflict_whatever_its_prefix() {
        let a = package("a", &["10.0.0.1/24", "10.0.0.2/24"]);
        let b = package("b", &["10.0.0.3/24", "10.0.0.2/16"]);
        let found = conflicts(&a, [&b]);
        assert_eq!(found.len(), 1);
        let text = found[0].to_string();
        assert!(
            text.starts_with("10.0.0.2 of resource 'ip-2' is already the address of 'ip-2' in package 'b'"),
            "{text}"
        );
    }

    #[test]
    fn a_package_does_not_conflict_with_its_own_earlier_definition() {
        let old = package("a", &["10.0.0.1/24"]);
        let new = package("a", &["10.0.0.1/24", "fd00::1/64"]);
        assert_eq!(conflicts(&new, [&old, &package("b", &["10.0.0.9/24"])]), []);
    }

    #[test]
    fn every_conflicting_package_is_reported() {
        let taken = [package("b", &["fd00::1/64"]), package("c", &["fd00:0::1/64"])];
        let others: Vec<_> = conflicts(&package("a", &["fd00::1/64"]), &taken).into_iter().map(|c| c.other).collect();
        assert_eq!(others.iter().map(PackageName::as_str).collect::<Vec<_>>(), ["b", "c"]);
    }

    fn with_keys(name: &str, keys: &str) -> Package {
        parse(name, &format!("name = '{name}'\nnodes = ['n1']\n[[resource]]\nkind = 'ip'\n{keys}")).unwrap()
    }

    #[test]
    fn a_link_local_address_conflicts_only_on_its_interface() {
        let gateway = with_keys("a", "address = 'fe80::1/64'\ndevice = 'eth0'");
        for (device, expected) in [("device = 'eth1'", 0), ("device = 'eth0'", 1), ("", 1)] {
            let other = with_keys("b", &format!("address = 'fe80::1/64'\n{device}"));
            assert_eq!(conflicts(&gateway, [&other]).len(), expected, "{device}");
            assert_eq!(find_conflicts(&gateway, [&other], false).len(), 1, "{device}");
        }
    }

    #[test]
    fn a_destination_has_its_source_in_one_package() {
        let relay = with_keys("a", "address = '10.0.0.1/24'\nsource_for = ['10.20.0.0/16']");
        for (keys, expected) in [
            ("source_for = ['10.20.0.0/16']", 1),
            ("source_for = ['0.0.0.0/0']", 1),
            ("source_for = ['10.21.0.0/16']", 0),
            ("routes = [{ to = '10.20.1.0/24' }]", 1),
            ("routes = [{ to = '0.0.0.0/0' }]", 0),
        ] {
            let other = with_keys("b", &format!("address = '10.0.0.2/24'\n{keys}"));
            assert_eq!([conflicts(&relay, [&other]).len(), conflicts(&other, [&relay]).len()], [expected; 2], "{keys}");
        }
    }

    fn stored(name: &str, device: &str, mount: &str) -> Package {
        let lun = format!("[[resource]]\nkind = \"lun\"\ndevice = \"{device}\"\n");
        let on = format!("device = \"{device}-part1\"\nmount = \"{mount}\"\ntype = \"ext4\"\n");
        let text = format!("name = \"{name}\"\nnodes = [\"n1\"]\n{lun}[[resource]]\nkind = \"filesystem\"\n{on}");
        parse(name, &text).unwrap_or_else(|problems| panic!("{problems}"))
    }

    #[test]
    fn one_device_or_mount_point_in_two_packages_is_a_conflict() {
        let a = stored("a", "/dev/disk/by-id/x", "/srv/x");
        let b = stored("b", "/dev/disk/by-id/y", "/srv/x");
        let told: Vec<String> = conflicts(&a, [&b]).iter().map(ToString::to_string).collect();
        assert_eq!(told.len(), 1);
        assert!(
            told[0].starts_with("/srv/x of resource 'filesystem' is already the mount point of 'filesystem'"),
            "{}",
            told[0]
        );
        let c = stored("c", "/dev/disk/by-id/x", "/srv/z");
        let claims: Vec<Claim> = conflicts(&a, [&c]).into_iter().map(|c| c.claim).collect();
        let device = |path: &str| Claim::Device(path.to_owned());
        assert_eq!(claims, [device("/dev/disk/by-id/x"), device("/dev/disk/by-id/x-part1")], "and its partition");
        assert_eq!(conflicts(&a, [&stored("d", "/dev/disk/by-id/z", "/srv/z")]), []);
    }

    #[test]
    fn a_mount_point_below_or_above_that_of_another_package_is_a_conflict_with_its_remedy() {
        let a = stored("a", "/dev/disk/by-id/x", "/srv/a");
        for (mount, side) in [("/srv/a/b", "below"), ("/srv", "above")] {
            let told: Vec<String> =
                conflicts(&stored("b", "/dev/disk/by-id/y", mount), [&a]).iter().map(ToString::to_string).collect();
            assert_eq!(told.len(), 1);
            let begins =
                format!("{mount} of resource 'filesystem' is {side} /srv/a, so one mount would hide the other");
            assert!(told[0].starts_with(&begins) && told[0].contains("mount = \"/srv/a-data\""), "{}", told[0]);
        }
        assert_eq!(conflicts(&stored("c", "/dev/disk/by-id/y", "/srv/ab"), [&a]), []);
    }
}
