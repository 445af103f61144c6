//! Detects conflicts over devices and mount points on this node. Different names may refer to one device, and a
//! symbolic link may lead into a directory of another package, the system or pkgctl.
//!
//! Package validation compares only the names, because they may resolve differently on each node.

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use serde::{Deserialize, Serialize};

use super::Task;
use crate::host::block::{self, DeviceNumber};
use crate::package::{PackageName, is_systems_own};

/// Storage that a package holds or is acquiring on this node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StorageClaim {
    pub package: PackageName,
    pub task: Task,
}

/// The storage and directories that an operation must not interfere with.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Others {
    /// Other packages' storage that was started before this resource.
    pub earlier: Vec<StorageClaim>,
    /// This package's storage that was started before this resource.
    pub ours: Vec<Task>,
    /// pkgctl's own directories.
    pub own: Vec<PathBuf>,
}

impl Others {
    /// Checks that no other package uses `device`, or a device stacked above or below it. A missing device passes.
    ///
    /// # Errors
    /// The message names the other package.
    pub(crate) fn leave_device(&self, device: &str) -> Result<(), String> {
        let Ok(number) = block::number(Path::new(device)) else { return Ok(()) };
        let below = block::beneath(number);
        let is_same = |claim: &&StorageClaim| {
            let other = block::number(Path::new(claim.task.device()));
            other.is_ok_and(|other| overlap((number, &below), (other, &block::beneath(other))))
        };
        match self.earlier.iter().find(is_same) {
            None => Ok(()),
            Some(StorageClaim { package, task }) => Err(format!(
                "on this node, {device} ({number}) is or overlaps a device of package '{package}' ({}). Packages cannot \
                 share a device, even under different names; use separate devices, or `pkgctl halt` one of them",
                task.device()
            )),
        }
    }

    /// Checks that no other package has a mount at, above or below `mount`.
    ///
    /// # Errors
    /// The message names the other package.
    pub(crate) fn leave_place(&self, mount: &str) -> Result<(), String> {
        let place = resolve(Path::new(mount));
        let theirs = self.earlier.iter().find_map(|claim| {
            let point = claim.task.mount().map(|point| resolve(Path::new(point)))?;
            nest(&place, &point).then_some((&claim.package, point))
        });
        match theirs {
            None => Ok(()),
            Some((package, point)) => Err(format!(
                "{} overlaps {}, a mount point of package '{package}'. Mounts of two packages must not be identical \
                 or nested; give one of them another mount point",
                shown(mount, &place),
                point.display()
            )),
        }
    }

    /// Like [`Others::leave_place`], but also rejects directories that the system or pkgctl needs.
    ///
    /// # Errors
    /// The message describes the conflict.
    pub(crate) fn admit_place(&self, mount: &str) -> Result<(), String> {
        self.leave_place(mount)?;
        let place = resolve(Path::new(mount));
        let shown = shown(mount, &place);
        if let Some(own) = self.own.iter().map(PathBuf::as_path).map(resolve).find(|own| nest(&place, own)) {
            let own = own.display();
            return Err(format!(
                "{shown} would hide or be inside {own}, which pkgctl itself needs; choose another mount point"
            ));
        }
        if place.to_str().is_some_and(is_systems_own) {
            Err(format!(
                "{shown} is a system directory, and a mount would hide files that the system needs; choose another \
                 mount point"
            ))
        } else {
            Ok(())
        }
    }
}

fn shown(mount: &str, place: &Path) -> String {
    if place == Path::new(mount) {
        mount.to_owned()
    } else {
        format!("{mount} resolves to {} on this node, which", place.display())
    }
}

/// Whether two devices are identical or one is stacked on the other, as a partition or device-mapper map is.
fn overlap(one: (DeviceNumber, &BTreeSet<DeviceNumber>), other: (DeviceNumber, &BTreeSet<DeviceNumber>)) -> bool {
    one.1.contains(&other.0) || other.1.contains(&one.0)
}

fn nest(one: &Path, other: &Path) -> bool {
    one.starts_with(other) || other.starts_with(one)
}

/// Canonicalizes the existing part of a path and appends the rest unchanged.
fn resolve(path: &Path) -> PathBuf {
    let there = path.ancestors().find_map(|above| Some((above, fs::canonicalize(above).ok()?)));
    let resolved = there.and_then(|(above, real)| Some(real.join(path.strip_prefix(above).ok()?)));
    // Removes the trailing slash that joining an empty path adds.
    resolved.map_or_else(|| path.to_owned(), |real| real.components().collect())
}

#[cfg(test)]
mod tests {
    use std::os::unix::fs::symlink;

    use super::*;
    use crate::package::FilesystemResource;

    fn claim(package: &str, device: &str, mount: &Path) -> StorageClaim {
        let filesystem = FilesystemResource {
            device: device.to_owned(),
            mount: mount.display().to_string(),
            filesystem: "ext4".to_owned(),
            options: Vec::new(),
            fsck: false,
            unfenced: true,
        };
        StorageClaim { package: PackageName::new(package).unwrap(), task: Task::Filesystem(filesystem) }
    }

    #[test]
    fn mount_point_conflicts_are_detected_through_symlinks() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir_all(at("srv/a")).unwrap();
        symlink(at("srv"), at("link")).unwrap();
        let others = Others { earlier: vec![claim("a", "/dev/x", &at("srv/a"))], ..Others::default() };
        for taken in ["srv/a", "link/a", "link/a/deeper/still", "srv"] {
            let why = others.leave_place(at(taken).to_str().unwrap()).unwrap_err();
            assert!(why.contains("package 'a'") && why.contains("another mount point"), "{taken}: {why}");
        }
        for free in ["link/b", "srv/ab", "other"] {
            assert_eq!(others.leave_place(at(free).to_str().unwrap()), Ok(()), "{free}");
        }
    }

    #[test]
    fn a_symlink_to_a_pkgctl_or_system_directory_is_refused() {
        let dir = tempfile::tempdir().unwrap();
        let at = |name: &str| dir.path().join(name);
        fs::create_dir_all(at("root/run/pkgctl")).unwrap();
        symlink(at("root/run"), at("data")).unwrap();
        symlink("/usr", at("usr")).unwrap();
        let others = Others { own: vec![at("root/run/pkgctl")], ..Others::default() };
        for own in ["data", "data/pkgctl", "data/pkgctl/x", "root"] {
            let why = others.admit_place(at(own).to_str().unwrap()).unwrap_err();
            assert!(why.contains("pkgctl itself needs"), "{own}: {why}");
        }
        assert!(others.admit_place(at("usr").to_str().unwrap()).unwrap_err().contains("a system directory"));
        assert_eq!(others.admit_place(at("data/other").to_str().unwrap()), Ok(()));
    }

    #[test]
    fn stacked_devices_overlap_and_missing_devices_do_not() {
        let number = |minor| DeviceNumber { major: 8, minor };
        let disk = number(0);
        let first = number(1);
        let second = number(2);
        let below = |own| BTreeSet::from([disk, own]);
        assert!(overlap((disk, &below(disk)), (first, &below(first))), "a disk and its partition");
        assert!(overlap((first, &below(first)), (first, &below(first))));
        assert!(!overlap((first, &below(first)), (second, &below(second))), "two partitions of a disk");
        let others = Others { earlier: vec![claim("a", "/dev/pkgctl-none", Path::new("/srv/a"))], ..Others::default() };
        assert_eq!(others.leave_device("/dev/pkgctl-none"), Ok(()));
    }
}
