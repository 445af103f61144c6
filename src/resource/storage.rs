//! Starts and stops LUN reservations, volume groups and mounts. They persist until undone, so the keeper manages them
//! and releases them with its lease. See `reservation` for the SCSI protocol.

use super::{Host, OperationError, Storage, Target};
use crate::package::{FilesystemResource, LunResource, VolumeGroupResource};

/// Reserves a LUN, preempting an older owner if necessary.
///
/// # Errors
/// The device is missing, lacks reservation support or has another user, or a lease rule refused the operation.
pub(crate) async fn reserve<H: Host>(host: &H, target: &Target, lun: &LunResource) -> Result<String, OperationError> {
    host.storage_up(target.place(), Storage::Lun(lun.clone())).await?;
    Ok(format!("{} reserved, token {}", lun.device, target.token))
}

/// Takes ownership of a volume group and activates it.
///
/// # Errors
/// LVM cannot find the group or has no system ID on this node, or the group uses a device that is not reserved.
pub(crate) async fn activate<H: Host>(
    host: &H,
    target: &Target,
    group: &VolumeGroupResource,
) -> Result<String, OperationError> {
    host.storage_up(target.place(), Storage::VolumeGroup(group.clone())).await?;
    Ok(format!("{} active", group.group))
}

/// Mounts a filesystem; programs that are started after it see it.
///
/// # Errors
/// The device is missing or in use, the filesystem is damaged, or a rule refused it.
pub async fn mount<H: Host>(
    host: &H,
    target: &Target,
    filesystem: &FilesystemResource,
) -> Result<String, OperationError> {
    let storage = if target.resource.options.force_unmount { Storage::ForcedFilesystem } else { Storage::Filesystem };
    host.storage_up(target.place(), storage(filesystem.clone())).await?;
    Ok(format!("{} on {}", filesystem.device, filesystem.mount))
}

/// Releases the storage resource. Success means that its device is free on this node.
///
/// # Errors
/// The device is still in use on this node. The error names the user.
pub async fn stop<H: Host>(host: &H, target: &Target) -> Result<String, OperationError> {
    host.storage_down(target.place(), target.resource.stop_timeout).await?;
    Ok(String::new())
}
