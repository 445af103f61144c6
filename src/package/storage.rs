//! Relates partitions to their disks by device name.

/// Whether `device` is `lun` or one of its partitions, judging by name: `X`, `X-part1`, `/dev/sda1`, `/dev/nvme0n1p1`.
/// Conflict detection depends on this, so members of different releases must get the same result.
pub(crate) fn lies_on(device: &str, lun: &str) -> bool {
    let Some(rest) = device.strip_prefix(lun) else { return false };
    if rest.is_empty() {
        return true;
    }
    let number = |text: &str| !text.is_empty() && text.bytes().all(|b| b.is_ascii_digit());
    let name = lun.strip_prefix("/dev/").unwrap_or_default();
    let is_kernels = !name.contains('/');
    if let Some(partition) = rest.strip_prefix("-part") {
        return number(partition);
    }
    if !is_kernels {
        return false;
    }
    if let Some(partition) = rest.strip_prefix('p') {
        return number(partition);
    }
    // A bare number is a partition only if it cannot be part of the disk's own name.
    name.ends_with(|c: char| c.is_ascii_lowercase()) && number(rest)
}

/// Whether two names refer to the same device, or to a device and its partition.
pub fn overlap(one: &str, other: &str) -> bool {
    lies_on(one, other) || lies_on(other, one)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_partition_lies_on_its_disk_and_a_longer_name_does_not() {
        for (device, lun) in [
            ("/dev/disk/by-id/wwn-0x50", "/dev/disk/by-id/wwn-0x50"),
            ("/dev/disk/by-id/wwn-0x50-part12", "/dev/disk/by-id/wwn-0x50"),
            ("/dev/mapper/mpatha-part1", "/dev/mapper/mpatha"),
            ("/dev/sda1", "/dev/sda"),
            ("/dev/nvme0n1p3", "/dev/nvme0n1"),
        ] {
            assert!(lies_on(device, lun) && overlap(lun, device), "{device} {lun}");
        }
        for (device, lun) in [
            ("/dev/disk/by-id/wwn-0x501", "/dev/disk/by-id/wwn-0x50"),
            ("/dev/disk/by-id/wwn-0x50-partx", "/dev/disk/by-id/wwn-0x50"),
            ("/dev/mapper/mpath12", "/dev/mapper/mpath1"),
            ("/dev/mapper/mpathb", "/dev/mapper/mpath"),
            ("/dev/sdab", "/dev/sda"),
            ("/dev/nvme0n12", "/dev/nvme0n1"),
            ("/dev/sda", "/dev/sda1"),
            ("/dev/vg1/data", "/dev/vg1"),
        ] {
            assert!(!lies_on(device, lun), "{device} {lun}");
        }
    }
}
