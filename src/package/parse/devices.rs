//! Checks storage across the resources of a file: duplicate devices and mount points, and filesystems that a former
//! owner could still write to. These checks run even if the resources have other errors.

use std::ops::Range;

use super::super::problem::quoted;
use super::super::storage::{lies_on, overlap};
use crate::package::file::Diagnostics;
use crate::package::kind::Named;
use crate::package::kind::drbd::DEVICE_PREFIX;
use crate::package::kind::volume_group::has_volume;
use crate::package::uuid;

const FENCE_IT: &str = "add a [[resource]] with kind = \"lun\" for the whole device above this resource. If the storage does not \
     support reservations, write unfenced = true, so that a failover waits for fencing";
const PROMOTE_IT: &str =
    "add a [[resource]] with kind = \"drbd\" and the same 'device' (/dev/drbdN) above this resource";

/// Reports conflicts and missing protection among a file's storage resources.
pub fn check(named: &[Named<'_>], report: &mut Diagnostics) {
    for (at, this) in named.iter().enumerate() {
        check_lun(this, &named[..at], report);
        check_group(this, &named[..at], report);
        check_filesystem(this, &named[..at], &named[at + 1..], report);
    }
}

fn check_lun(this: &Named<'_>, earlier: &[Named<'_>], report: &mut Diagnostics) {
    let Some((span, device)) = &this.lun else { return };
    if earlier.iter().filter_map(|other| other.lun.as_ref()).any(|(_, other)| overlap(other, device)) {
        let what = format!("{} is already the device of an earlier lun or drbd resource", quoted(device));
        report.add(span.clone(), what, "list each LUN once, as a whole device, or remove this resource");
    }
}

/// Reports a volume group that is repeated or has no earlier lun or drbd resource. Only a node can verify that the
/// group is really on those devices.
fn check_group(this: &Named<'_>, earlier: &[Named<'_>], report: &mut Diagnostics) {
    let Some((span, group)) = &this.group else { return };
    if earlier.iter().filter_map(|other| other.group.as_ref()).any(|(_, other)| other == group) {
        let what = format!("{} is already the volume group of an earlier resource", quoted(group));
        report.add(span.clone(), what, "name another volume group, or remove this resource");
    }
    let is_unfenced = this.unfenced.as_ref().is_some_and(|(_, unfenced)| *unfenced);
    if !is_unfenced && earlier.iter().all(|other| other.lun.is_none()) {
        let what = format!(
            "the old node could still write to {} after a failover: no lun or drbd resource precedes this volume \
             group",
            quoted(group)
        );
        report.add(span.clone(), what, FENCE_IT);
    }
}

fn check_filesystem(this: &Named<'_>, earlier: &[Named<'_>], later: &[Named<'_>], report: &mut Diagnostics) {
    if let Some((span, mount)) = &this.mount {
        let others = || earlier.iter().filter_map(|other| other.mount.as_ref());
        if others().any(|(_, other)| other == mount) {
            let what = format!("{} is already the mount point of an earlier resource", quoted(mount));
            report.add(span.clone(), what, "give each filesystem a mount point of its own");
        }
        if let Some((_, inner)) = others().find(|(_, other)| is_below(other, mount)) {
            let what = format!("a mount on {} would hide {}, mounted before it", quoted(mount), quoted(inner));
            report.add(span.clone(), what, "put the outer filesystem above the inner one");
        }
    }
    let Some((span, device)) = &this.device else { return };
    let path = |device: &str| uuid::to_path(device).unwrap_or_else(|| device.to_owned());
    let device = &path(device);
    if !device.starts_with('/') {
        // The resource's parser reports the invalid device; advice about fencing would distract from that error.
        return;
    }
    if earlier.iter().filter_map(|other| other.device.as_ref()).any(|(_, other)| path(other) == *device) {
        let what = format!("{} is already the device of an earlier filesystem", quoted(device));
        report.add(span.clone(), what, "mount each device once, or remove this resource");
    }
    check_fence(this, (span, device), earlier, later, report);
}

/// A filesystem must be on an earlier lun, drbd or volume_group resource, or else set `unfenced = true`.
fn check_fence(
    this: &Named<'_>,
    (span, device): (&Range<usize>, &str),
    earlier: &[Named<'_>],
    later: &[Named<'_>],
    report: &mut Diagnostics,
) {
    // The owner verifies the location of a UUID; see `package::uuid`.
    let is_found_by_uuid = device.starts_with(uuid::DIRECTORY) && !matches!(this.unfenced, Some((_, true)));
    let fences = |other: &Named<'_>| {
        let is_on_group = other.group.as_ref().is_some_and(|(_, group)| has_volume(group, device));
        is_on_group || other.lun.as_ref().is_some_and(|(_, lun)| is_found_by_uuid || lies_on(device, lun))
    };
    let fenced = earlier.iter().any(fences);
    match &this.unfenced {
        Some((span, true)) if fenced => {
            let what =
                "'unfenced' does not apply: the filesystem is on a lun, drbd or volume_group resource of this package";
            report.add(span.clone(), what, "remove it");
        }
        None | Some((_, false)) if !fenced && later.iter().any(fences) => {
            let what = format!("the resource that provides {} is listed after this filesystem", quoted(device));
            report.add(span.clone(), what, "put it above the filesystem");
        }
        None | Some((_, false)) if !fenced => {
            let what = format!(
                "the old node could still write to {} after a failover: no earlier lun or drbd resource covers that \
                 device",
                quoted(device)
            );
            report.add(span.clone(), what, how_to_fence(device, earlier));
        }
        Some((_, true | false)) | None => {}
    }
}

fn how_to_fence(device: &str, earlier: &[Named<'_>]) -> String {
    if device.starts_with(DEVICE_PREFIX) {
        return PROMOTE_IT.to_owned();
    }
    let Some((_, lun)) = earlier.iter().rev().find_map(|other| other.lun.as_ref()) else { return FENCE_IT.to_owned() };
    let volume = match earlier.iter().rev().find_map(|other| other.group.as_ref()) {
        Some((_, group)) => format!("a logical volume, /dev/{}/VOLUME", group.trim_start_matches("/dev/")),
        None => "a logical volume of a volume_group resource above this one".to_owned(),
    };
    format!(
        "if it is on {lun}, write device = \"UUID=…\" as `blkid` shows it, or name that device, a partition of it, or \
         {volume}. Otherwise {FENCE_IT}"
    )
}

fn is_below(inner: &str, outer: &str) -> bool {
    inner.strip_prefix(outer).is_some_and(|rest| rest.starts_with('/'))
}
