//! Finds a filesystem by its UUID on given devices. It reads the superblocks with blkid, and does not depend on udev.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::Path;
use std::time::Duration;

use super::block::{self, DeviceNumber};
use super::command::{self, Keep};
use crate::engine::membership::fence::call::CommandOutcome;

/// The exit code of blkid when no device matches.
const NOT_FOUND: i32 = 2;

/// The devices that have this UUID and are entirely on `disks`: the disks themselves, their partitions and their volumes.
pub(crate) async fn find(uuid: &str, disks: &[String], within: Duration) -> Result<Vec<String>, String> {
    let candidates = devices_on(disks);
    // Without arguments, blkid would search every device.
    if candidates.is_empty() {
        return Ok(Vec::new());
    }
    let tag = format!("UUID={uuid}");
    let mut arguments = vec!["-c", "/dev/null", "-o", "device", "-t", &tag];
    arguments.extend(candidates.values().map(String::as_str));
    match command::run("blkid", &arguments, within, Keep::Beginning).await {
        CommandOutcome::Ran { code: 0 | NOT_FOUND, output } => {
            let is_candidate = |path: &&str| block::number(Path::new(path)).is_ok_and(|n| candidates.contains_key(&n));
            Ok(mountable(output.split_whitespace().filter(is_candidate).collect()))
        }
        CommandOutcome::Ran { code, output } => Err(format!("blkid failed with exit code {code}: {output}")),
        CommandOutcome::Failed { why } => Err(format!("blkid failed: {why}")),
        CommandOutcome::Absent => Err("blkid is not installed on this node; install util-linux".to_owned()),
    }
}

/// Omits LVM snapshots, and the devices beneath another match, such as the legs of a mirror or an origin's `-real` map.
fn mountable(matches: Vec<&str>) -> Vec<String> {
    let number = |path: &str| block::number(Path::new(path)).ok();
    let numbers: Vec<DeviceNumber> = matches.iter().filter_map(|path| number(path)).collect();
    let is_mountable = |device: DeviceNumber| {
        let is_component = numbers.iter().any(|other| *other != device && block::beneath(*other).contains(&device));
        numbers.len() == 1 || !(is_component || is_snapshot(device))
    };
    matches.into_iter().filter(|path| number(path).is_some_and(is_mountable)).map(str::to_owned).collect()
}

/// A snapshot is stacked on a `-cow` map. So is an origin during a merge, but that also has its own `-real` map.
fn is_snapshot(device: DeviceNumber) -> bool {
    let id = |device| fs::read_to_string(format!("/sys/dev/block/{device}/dm/uuid")).ok();
    let Some(own) = id(device).filter(|id| id.starts_with("LVM-")) else { return false };
    let beneath: Vec<String> = block::beneath(device).into_iter().filter_map(id).collect();
    let has = |suffix: &str| beneath.iter().any(|id| id.trim_end().ends_with(suffix));
    has("-cow") && !has(&format!("{}-real", own.trim_end()))
}

fn devices_on(disks: &[String]) -> BTreeMap<DeviceNumber, String> {
    let disks: BTreeSet<DeviceNumber> = disks.iter().filter_map(|disk| block::number(Path::new(disk)).ok()).collect();
    let mut devices = BTreeMap::new();
    for entry in fs::read_dir("/sys/class/block").into_iter().flatten().flatten() {
        // sysfs writes a slash in a device's name as "!".
        let path = format!("/dev/{}", entry.file_name().to_string_lossy().replace('!', "/"));
        if let Ok(number) = block::number(Path::new(&path))
            && block::is_entirely_on(number, &disks)
        {
            devices.insert(number, path);
        }
    }
    devices
}

#[cfg(test)]
mod tests {
    use std::process::Command;

    use super::*;
    use crate::lab::SharedDisk;

    #[tokio::test]
    async fn a_filesystem_is_found_only_on_the_given_disks() {
        const UUID: &str = "11111111-2222-3333-4444-555555555555";
        let dir = tempfile::tempdir().unwrap();
        let disks: Result<Vec<_>, _> =
            ["own", "clone", "other"].iter().map(|name| SharedDisk::make(&dir.path().join(name))).collect();
        let disks = match disks {
            Ok(disks) => disks,
            Err(why) => {
                test_support::skip!("it needs root, mkfs.ext4 and loop devices: {why}");
                return;
            }
        };
        let [own, clone, other] = [0, 1, 2].map(|at| disks[at].device());
        for device in [own, clone] {
            assert!(Command::new("mkfs.ext4").args(["-qF", "-U", UUID, device]).status().unwrap().success());
        }
        let found = async |disks: &[&str]| {
            let disks: Vec<String> = disks.iter().map(|disk| (*disk).to_owned()).collect();
            find(UUID, &disks, Duration::from_secs(60)).await.unwrap()
        };
        assert_eq!(found(&[own, other]).await, [own]);
        assert_eq!(found(&[own, clone]).await.len(), 2);
        for disks in [&[other][..], &["/dev/pkgctl-none"], &[]] {
            assert!(found(disks).await.is_empty(), "{disks:?}");
        }
    }
}
