//! Block devices: their numbers, whether anything claims them, what is stacked on them.

use std::collections::BTreeSet;
use std::fs::{self, OpenOptions};
use std::io;
use std::os::unix::fs::{FileTypeExt, MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::time::Duration;

use nix::errno::Errno;
use nix::libc;
use nix::sys::stat::{major, minor};

use super::clock::boot_now;
use crate::engine::base::time::BootTime;

/// How long after boot devices may still appear. Array logins and multipath maps can be slow.
const DISCOVERY_TIME: Duration = Duration::from_secs(600);

/// A device's number, `major:minor` in the kernel's tables.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct DeviceNumber {
    pub major: u64,
    pub minor: u64,
}

impl std::fmt::Display for DeviceNumber {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{}:{}", self.major, self.minor)
    }
}

impl std::str::FromStr for DeviceNumber {
    type Err = ();

    fn from_str(text: &str) -> Result<Self, ()> {
        let (major, minor) = text.split_once(':').ok_or(())?;
        Ok(Self { major: major.parse().map_err(|_| ())?, minor: minor.parse().map_err(|_| ())? })
    }
}

/// A block device's number.
///
/// # Errors
/// `stat` fails, or `InvalidInput` if the path is not a block device.
pub fn number(path: &Path) -> io::Result<DeviceNumber> {
    let file = fs::metadata(path)?;
    if !file.file_type().is_block_device() {
        return Err(io::Error::new(io::ErrorKind::InvalidInput, "it is not a block device"));
    }
    Ok(DeviceNumber { major: major(file.rdev()), minor: minor(file.rdev()) })
}

/// Whether a device is missing but may still appear because the machine booted recently.
pub(crate) fn may_still_come(path: &Path) -> bool {
    let is_there = number(path).is_ok_and(|number| !awaits_its_map(number));
    !is_there && boot_now() < BootTime::default() + DISCOVERY_TIME
}

/// Whether udev regards a disk as a path of a multipath map that does not exist yet. Until it does, the LUN's symlinks
/// point to this disk.
fn awaits_its_map(number: DeviceNumber) -> bool {
    let udev_record = fs::read_to_string(format!("/run/udev/data/b{number}")).unwrap_or_default();
    udev_record.lines().any(|line| line == "E:DM_MULTIPATH_DEVICE_PATH=1") && stacked_on(number).is_empty()
}

/// A device and all devices below it: a partition's disk, and the components of a map or array.
pub(crate) fn beneath(number: DeviceNumber) -> BTreeSet<DeviceNumber> {
    let mut found = BTreeSet::new();
    let mut pending = vec![number];
    while let Some(number) = pending.pop() {
        if !found.insert(number) {
            continue;
        }
        pending.extend(components(number).into_iter().flatten());
    }
    found
}

/// The devices directly below a device. An entry is `None` if its number cannot be read.
fn components(number: DeviceNumber) -> Vec<Option<DeviceNumber>> {
    let Ok(dir) = fs::canonicalize(format!("/sys/dev/block/{number}")) else { return Vec::new() };
    let slaves = fs::read_dir(dir.join("slaves")).into_iter().flatten().flatten().map(|entry| entry.path());
    let disk = if dir.join("partition").exists() { dir.parent().map(Path::to_owned) } else { None };
    let read = |dir: PathBuf| fs::read_to_string(dir.join("dev")).ok()?.trim().parse().ok();
    slaves.chain(disk).map(read).collect()
}

/// Whether every write to a device passes through one of `luns`. One reserved leg of an array is not enough: a former owner
/// would continue to write to the others.
pub(crate) fn is_entirely_on(number: DeviceNumber, luns: &BTreeSet<DeviceNumber>) -> bool {
    is_covered(number, luns, &components)
}

/// The DRBD devices in a device's stack.
pub(crate) fn drbd_beneath(number: DeviceNumber) -> BTreeSet<DeviceNumber> {
    const DRBD_MAJOR: u64 = 147;
    beneath(number).into_iter().filter(|device| device.major == DRBD_MAJOR).collect()
}

/// Whether a device is assembled from several disks. The paths of a multipath map count as one.
pub(crate) fn has_several_legs(number: DeviceNumber) -> bool {
    branches(number, &components, &|number| super::pr::map::Map::of(number).is_some())
}

fn branches<D: Copy>(device: D, components: &impl Fn(D) -> Vec<Option<D>>, is_multipath: &impl Fn(D) -> bool) -> bool {
    match components(device)[..] {
        [] | [None] => false,
        [Some(only)] => branches(only, components, is_multipath),
        _ => !is_multipath(device),
    }
}

fn is_covered<D: Ord>(device: D, luns: &BTreeSet<D>, components: &impl Fn(D) -> Vec<Option<D>>) -> bool {
    if luns.contains(&device) {
        return true;
    }
    let legs = components(device);
    !legs.is_empty() && legs.into_iter().all(|leg| leg.is_some_and(|leg| is_covered(leg, luns, components)))
}

/// Whether nothing on this node claims a device: no mount, no map or array on top of it, no other exclusive opener.
///
/// # Errors
/// The device cannot be opened for a reason other than being busy.
pub fn is_free(path: &Path) -> io::Result<bool> {
    match OpenOptions::new().read(true).custom_flags(libc::O_EXCL | libc::O_CLOEXEC).open(path) {
        Ok(_) => Ok(true),
        Err(e) if e.raw_os_error() == Some(Errno::EBUSY as i32) => Ok(false),
        // A DRBD secondary cannot be opened by anything.
        Err(e) if e.raw_os_error() == Some(Errno::EMEDIUMTYPE as i32) => Ok(true),
        Err(e) => Err(e),
    }
}

/// Whether an error means that the device does not exist.
pub(crate) fn is_absence(e: &io::Error) -> bool {
    let gone = [Errno::ENOENT, Errno::ENXIO, Errno::ENODEV];
    gone.iter().any(|errno| e.raw_os_error() == Some(*errno as i32))
}

/// Names of the devices that are stacked on this one or on a partition of it: maps, arrays.
pub(crate) fn stacked_on(number: DeviceNumber) -> Vec<String> {
    let dir = PathBuf::from(format!("/sys/dev/block/{number}"));
    let mut dirs = vec![dir.join("holders")];
    let parts = fs::read_dir(&dir).into_iter().flatten().flatten().map(|e| e.path());
    dirs.extend(parts.filter(|path| path.join("partition").exists()).map(|path| path.join("holders")));
    let entries = dirs.iter().flat_map(|dir| fs::read_dir(dir).into_iter().flatten().flatten());
    entries.map(|entry| entry.file_name().to_string_lossy().into_owned()).collect()
}

/// The name and backing file of each loop device whose file is below `dir`.
pub(crate) fn loops_below(dir: &str) -> Vec<(String, String)> {
    let devices = fs::read_dir("/sys/block").into_iter().flatten().flatten();
    let backing = devices.filter_map(|device| {
        let file = fs::read_to_string(device.path().join("loop/backing_file")).ok()?;
        Some((device.file_name().to_string_lossy().into_owned(), file.trim_end().to_owned()))
    });
    backing.filter(|(_, file)| Path::new(file).starts_with(dir)).collect()
}

/// The system ID in the output of `lvm systemid`, if the node has one.
pub(crate) fn lvm_system_id(output: &str) -> Option<&str> {
    output.trim().strip_prefix("system ID:").map(str::trim).filter(|id| !id.is_empty())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_read_as_the_kernel_writes_them() {
        let number: DeviceNumber = "253:16".parse().unwrap();
        assert_eq!((number.major, number.minor, number.to_string()), (253, 16, "253:16".to_owned()));
        assert!("253".parse::<DeviceNumber>().is_err() && "a:b".parse::<DeviceNumber>().is_err());
    }

    #[test]
    fn only_a_block_device_has_a_number() {
        assert_eq!(number(Path::new("/dev/null")).unwrap_err().kind(), io::ErrorKind::InvalidInput);
        assert!(is_absence(&number(Path::new("/dev/pkgctl-none")).unwrap_err()));
    }

    #[test]
    fn a_stack_is_covered_only_if_every_leg_is_reserved() {
        let components = |device| match device {
            "crypt" => vec![Some("md")],
            "md" => vec![Some("sda1"), Some("mpath")],
            "sda1" => vec![Some("sda")],
            "mpath" => vec![Some("sdb"), Some("sdc")],
            "unreadable" => vec![Some("sda"), None],
            _ => Vec::new(),
        };
        let has_legs = |device| branches(device, &components, &|device| device == "mpath");
        assert_eq!(["crypt", "md", "mpath", "sda1"].map(has_legs), [true, true, false, false]);
        assert!(is_covered("crypt", &["sda", "mpath"].into(), &components));
        assert!(is_covered("sda1", &["sda"].into(), &components));
        for (device, lun) in [("crypt", "sda"), ("md", "mpath"), ("sdb", "sda"), ("unreadable", "sda")] {
            assert!(!is_covered(device, &[lun].into(), &components), "{device} on {lun}");
        }
    }
}
