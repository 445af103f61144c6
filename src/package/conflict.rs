//! Detects conflicts between packages, such as the same floating address or device, or identical or nested mount
//! points.

use std::fmt;
use std::net::IpAddr;

use ipnet::IpNet;

use super::kind::filesystem::is_below;
use super::kind::volume_group::has_volume;
use super::storage::overlap;
use super::{Finding, Package, PackageName, Resource, ResourceName};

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
}

impl Claim {
    fn clashes(&self, other: &Claim) -> bool {
        match (self, other) {
            (Claim::Device(one), Claim::Device(other)) => overlap(one, other),
            (Claim::Mount(one), Claim::Mount(other)) => nest(one, other),
            (Claim::Volumes(group), Claim::Device(device)) | (Claim::Device(device), Claim::Volumes(group)) => {
                has_volume(group, device)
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
        }
    }
}

impl fmt::Display for Claim {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Claim::Address(address) => address.fmt(f),
            Claim::Port(port) => port.fmt(f),
            Claim::Route(to) => to.fmt(f),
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
    pub fn finding(&self) -> Finding {
        let Self { claim, resource, other, other_resource, taken: _ } = self;
        Finding {
            resource: resource.clone(),
            key: claim.key().to_owned(),
            what: format!("{claim} {} '{other_resource}' in package '{other}'", self.relation()),
            remedy: format!("give one of them a different {}, or delete the other package", self.remedy()),
            wrong: true,
            prevents_start: true,
        }
    }

    fn relation(&self) -> String {
        let (claim, taken, word) = (&self.claim, &self.taken, self.claim.word());
        if !self.is_nested() {
            return format!("is already the {word} of");
        }
        let side = if claim.to_string().len() > taken.to_string().len() { "below" } else { "above" };
        format!("is {side} {taken}, so one mount would hide the other or block its unmount; {taken} is the {word} of")
    }

    fn remedy(&self) -> String {
        let word = self.claim.word();
        match self.is_nested() {
            false => word.to_owned(),
            true => format!("{word} that is not nested, for example mount = \"/srv/{}-data\"", self.other),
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
pub fn conflicts<'p>(package: &Package, others: impl IntoIterator<Item = &'p Package>) -> Vec<Conflict> {
    let others: Vec<&Package> = others.into_iter().filter(|other| other.name != package.name).collect();
    let mut found = Vec::new();
    for (resource, claim) in claims(package) {
        for other in &others {
            // Both a lun and its filesystem can claim a device; report only the first.
            let clash = claims(other).into_iter().find(|(_, taken)| claim.clashes(taken));
            found.extend(clash.map(|(other_resource, taken)| Conflict {
                claim: claim.clone(),
                resource: resource.clone(),
                other: other.name.clone(),
                other_resource: other_resource.clone(),
                taken,
            }));
        }
    }
    found
}

fn claims(package: &Package) -> Vec<(&ResourceName, Claim)> {
    let all = package.resources.iter().map(|resource| (resource, resource.kind.spec().claims()));
    all.flat_map(|(resource, claims)| claims.into_iter().map(|claim| (&resource.name, claim))).collect()
}

/// A package's floating addresses, each with its resource.
pub fn addresses(package: &Package) -> impl Iterator<Item = (&ResourceName, IpAddr)> {
    let address = |resource: &Resource| Some(resource.kind.hold().address()?.address);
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
        let (a, b) = (package("a", &["10.0.0.1/24", "10.0.0.2/24"]), package("b", &["10.0.0.3/24", "10.0.0.2/16"]));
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
        let (old, new) = (package("a", &["10.0.0.1/24"]), package("a", &["10.0.0.1/24", "fd00::1/64"]));
        assert_eq!(conflicts(&new, [&old, &package("b", &["10.0.0.9/24"])]), []);
    }

    #[test]
    fn every_conflicting_package_is_reported() {
        let taken = [package("b", &["fd00::1/64"]), package("c", &["fd00:0::1/64"])];
        let others: Vec<_> = conflicts(&package("a", &["fd00::1/64"]), &taken).into_iter().map(|c| c.other).collect();
        assert_eq!(others.iter().map(PackageName::as_str).collect::<Vec<_>>(), ["b", "c"]);
    }

    fn stored(name: &str, device: &str, mount: &str) -> Package {
        let lun = format!("[[resource]]\nkind = \"lun\"\ndevice = \"{device}\"\n");
        let on = format!("device = \"{device}-part1\"\nmount = \"{mount}\"\ntype = \"ext4\"\n");
        let text = format!("name = \"{name}\"\nnodes = [\"n1\"]\n{lun}[[resource]]\nkind = \"filesystem\"\n{on}");
        parse(name, &text).unwrap_or_else(|problems| panic!("{problems}"))
    }

    #[test]
    fn one_device_or_mount_point_in_two_packages_is_a_conflict() {
        let (a, b) = (stored("a", "/dev/disk/by-id/x", "/srv/x"), stored("b", "/dev/disk/by-id/y", "/srv/x"));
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
