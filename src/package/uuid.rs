//! Filesystems that are named by UUID.
//!
//! A UUID does not show which device holds the filesystem, and udev's link may lead to a clone, to one path of a multipath
//! map or to the disk below DRBD. The owner therefore searches only the package's own storage, and mounts what it finds.

use super::Resource;
use super::kind::{Hold, Replicated};

/// The stored form of `UUID=`, which every release can read.
pub(super) const DIRECTORY: &str = "/dev/disk/by-uuid/";
const FULL_LENGTH: usize = 36;

/// The path for a device in the `UUID=…` form of fstab or blkid.
pub(super) fn to_path(device: &str) -> Option<String> {
    let (tag, uuid) = device.split_once('=')?;
    let uuid = uuid.trim().trim_matches('"');
    let is_uuid = uuid.split('-').all(|group| !group.is_empty() && group.bytes().all(|byte| byte.is_ascii_hexdigit()));
    // blkid and udev compare text. They write full UUIDs in lower case, and the serial numbers of FAT and NTFS in upper case.
    let uuid = if uuid.len() == FULL_LENGTH { uuid.to_ascii_lowercase() } else { uuid.to_owned() };
    (tag.trim().eq_ignore_ascii_case("UUID") && is_uuid).then(|| format!("{DIRECTORY}{uuid}"))
}

/// Where to look for a filesystem.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Search {
    pub uuid: String,
    /// The LUNs and DRBD devices that precede it in its package.
    pub devices: Vec<String>,
}

/// The search that must precede a resource's start, if any. `resources` are those of its package.
pub(crate) fn search(resources: &[Resource], resource: &Resource) -> Option<Search> {
    let uuid = resource.kind.fenced_uuid()?.to_owned();
    let device = resource.hold().device()?;
    let earlier = &resources[..resources.iter().position(|other| other.name == resource.name).unwrap_or(0)];
    if earlier.iter().any(|other| other.provides(device)) {
        return None;
    }
    let devices = earlier.iter().filter_map(|other| match other.hold() {
        Hold::Reservation(lun) => Some(lun.device.clone()),
        Hold::Replica(Replicated::Drbd(drbd)) => Some(drbd.device()),
        Hold::Address(_) | Hold::Program(_) | Hold::Verbs(_) | Hold::Unit(_) => None,
        Hold::Volumes(_) | Hold::Mount(_) | Hold::Replica(_) => None,
    });
    Some(Search { uuid, devices: devices.collect() })
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::kind::Guarantee;
    use crate::package::{Package, Prerequisite, Problems, check, needs, parse, restart_needed};

    const LUN: &str = "[[resource]]\nkind = \"lun\"\ndevice = \"/dev/sdx\"\n";
    const DRBD: &str = "[[resource]]\nkind = \"drbd\"\nresource = \"r0\"\n";
    const GROUP: &str = "[[resource]]\nkind = \"volume_group\"\ngroup = \"vg1\"\n";
    const MOUNT: &str =
        "[[resource]]\nkind = \"filesystem\"\ndevice = 'UUID=12-ab'\nmount = \"/srv/x\"\ntype = \"xfs\"\n";
    const UNFENCED: &str = "unfenced = true\n";

    fn read(parts: &[&str]) -> Result<Package, Problems> {
        parse("p", &format!("name = \"p\"\nnodes = [\"n1\", \"n2\"]\n{}", parts.concat()))
    }

    #[test]
    fn a_fenced_filesystem_is_searched_on_the_storage_that_precedes_it() {
        let later = LUN.replace("sdx", "sdy");
        for (parts, device) in [
            ([LUN, "", MOUNT, &later], "/dev/sdx"),
            ([LUN, GROUP, MOUNT, ""], "/dev/sdx"),
            ([DRBD, "", MOUNT, ""], "/dev/drbd0"),
        ] {
            let package = read(&parts).unwrap();
            let mount = package.resources.iter().find(|resource| resource.name.as_str() == "filesystem").unwrap();
            let expected = Search { uuid: "12-ab".to_owned(), devices: vec![device.to_owned()] };
            assert_eq!(search(&package.resources, mount), Some(expected));
            assert_eq!(package.guarantee(mount), Guarantee::Storage);
            assert_eq!(check(&package), Vec::<String>::new());
            // A standby has no link to an inactive volume or a DRBD secondary.
            assert!(
                needs(&package)
                    .iter()
                    .all(|need| need.prerequisite() != Some(&Prerequisite::Device(format!("{DIRECTORY}12-ab"))))
            );
        }
    }

    #[test]
    fn all_spellings_are_the_same_device() {
        for device in ["/dev/disk/by-uuid/12-ab", "UUID=\"12-ab\"", "uuid=12-ab"] {
            let other = MOUNT.replace("UUID=12-ab", device);
            assert_eq!(read(&[LUN, &other]).unwrap(), read(&[LUN, MOUNT]).unwrap());
            let twice = read(&[LUN, MOUNT, &other.replace("/srv/x", "/srv/y")]).unwrap_err();
            assert!(twice.to_string().contains("already the device"), "{twice}");
        }
    }

    #[test]
    fn only_a_full_uuid_is_converted_to_lower_case() {
        let full = "3eeaaa43-7d1e-4b6a-9a39-5f0e8d3c2b14";
        assert_eq!(to_path(&format!("UUID={}", full.to_uppercase())), Some(format!("{DIRECTORY}{full}")));
        assert_eq!(to_path("UUID=12AB-34CD"), Some(format!("{DIRECTORY}12AB-34CD")));
        assert_eq!(to_path("UUID=-"), None);
    }

    #[test]
    fn a_uuid_alone_gives_no_guarantee() {
        for (parts, problem) in [
            (&[MOUNT][..], "the old node could still write"),
            (&[GROUP, UNFENCED, MOUNT], "the old node could still write"),
            (&[MOUNT, LUN], "put it above the filesystem"),
        ] {
            let problems = read(parts).unwrap_err();
            assert!(problems.count() == 1 && problems.to_string().contains(problem), "{problems}");
        }
    }

    #[test]
    fn an_unfenced_filesystem_is_not_searched_and_needs_a_restart_to_become_fenced() {
        let unfenced = read(&[LUN, MOUNT, UNFENCED]).unwrap();
        assert_eq!(search(&unfenced.resources, &unfenced.resources[1]), None);
        assert_eq!(unfenced.guarantee(&unfenced.resources[1]), Guarantee::Nothing);
        assert_eq!(restart_needed(&unfenced, &read(&[LUN, MOUNT]).unwrap()), ["resource 'filesystem' is changed"]);
    }
}
