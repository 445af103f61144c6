//! Storage operations. Each runs in its own helper process (`pkgctl storage`), because it can hang in the kernel while
//! a device is unresponsive, and the keeper must not (rule 23).
//!
//! A starting helper has a kill deadline that moves with the lease, so that a start cannot outlive it. An undo has no
//! deadline. Helpers run in the keeper's mount namespace, so their mounts are the host's and are visible to programs
//! started later.
//!
//! - [`role`], [`child`]: the helper process, and the keeper's handle to it.
//! - [`lun`], [`volumes`], [`filesystem`], `bind`, `network`: the operations.
//! - `tool`, [`lvm`]: running external programs, and parsing LVM's output.
//! - [`paths`], [`mounted`]: monitoring of a LUN's paths and of mounts.
//! - [`holders`]: the users of a busy device or mount. `evict` terminates them.
//! - [`claims`]: conflicts over devices and mount points.
//! - [`record`]: lists the active storage for the next keeper to undo.
//!
//! A failed start is undone, because it may have partly succeeded.

mod bind;
pub mod child;
pub mod claims;
mod evict;
pub mod filesystem;
pub(crate) mod holders;
pub mod lun;
pub(crate) mod lvm;
pub mod mounted;
mod network;
pub mod paths;
pub mod record;
pub mod role;
mod tool;
pub mod volumes;

use claims::Others;
use mounted::Mark;
use serde::{Deserialize, Serialize};

use crate::package::{FilesystemResource, LunResource, VolumeGroupResource};
use crate::resource::Storage;
use crate::resource::reservation::ReservationKey;

/// The storage on which a helper acts.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// A LUN to reserve or release.
    Lun {
        lun: LunResource,
        /// The ownership's key.
        key: ReservationKey,
    },
    /// A volume group to take over and activate, or to deactivate.
    VolumeGroup(VolumeGroupResource),
    /// A filesystem to mount or unmount.
    Filesystem(FilesystemResource),
    /// A filesystem whose users are terminated if they prevent the unmount.
    ForcedFilesystem(FilesystemResource),
}

impl Task {
    /// The agent's representation of this storage.
    pub fn storage(&self) -> Storage {
        match self {
            Task::Lun { lun, .. } => Storage::Lun(lun.clone()),
            Task::VolumeGroup(group) => Storage::VolumeGroup(group.clone()),
            Task::Filesystem(filesystem) => Storage::Filesystem(filesystem.clone()),
            Task::ForcedFilesystem(filesystem) => Storage::ForcedFilesystem(filesystem.clone()),
        }
    }

    /// The configured device path. A volume group has none, so its name is returned.
    pub fn device(&self) -> &str {
        match self {
            Task::Lun { lun, .. } => &lun.device,
            Task::VolumeGroup(group) => &group.group,
            Task::Filesystem(filesystem) | Task::ForcedFilesystem(filesystem) => &filesystem.device,
        }
    }

    /// The mount point of a filesystem.
    pub fn mount(&self) -> Option<&str> {
        match self {
            Task::Lun { .. } | Task::VolumeGroup(_) => None,
            Task::Filesystem(filesystem) | Task::ForcedFilesystem(filesystem) => Some(&filesystem.mount),
        }
    }

    /// Whether the device is already mounted or the volume group active on this node. Reads only kernel tables, which
    /// cannot hang.
    pub fn is_there(&self) -> bool {
        match self {
            // A registration's key already identifies its owner.
            Task::Lun { .. } => false,
            Task::VolumeGroup(group) => volumes::is_active(&group.group),
            Task::Filesystem(mount) | Task::ForcedFilesystem(mount) if mount.is_network() => network::is_mounted(mount),
            Task::Filesystem(filesystem) | Task::ForcedFilesystem(filesystem) => {
                !filesystem.is_bind() && filesystem::is_mounted(&filesystem.device)
            }
        }
    }

    /// The name used in messages.
    pub fn name(&self) -> &str {
        match self {
            Task::Lun { lun, .. } => &lun.device,
            Task::VolumeGroup(group) => &group.group,
            Task::Filesystem(filesystem) | Task::ForcedFilesystem(filesystem) => &filesystem.mount,
        }
    }
}

/// The action that a helper performs on its [`Task`].
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Act {
    /// Acquire or mount.
    Do,
    /// Release or unmount, also after a partial start.
    Undo,
    /// Monitor an acquired LUN until there is something to report.
    Watch,
    /// Discard the queued writes of a network mount. It runs alongside other operations, and `Undo` still follows.
    Abort,
}

/// The first message to the helper.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    pub act: Act,
    pub task: Task,
    pub others: Others,
    /// The PID of a killed helper that must exit first.
    pub after: Option<i32>,
    /// Identifies the mount, even if it has been moved.
    pub mark: Option<Mark>,
    /// The storage was in use before a start that did not succeed, so the undo must leave it active.
    pub was_found: bool,
}

/// The helper's only reply.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReport {
    pub outcome: Result<(), String>,
    /// A message for the operator, even after success.
    pub note: Option<String>,
    /// Whether the storage needs, or may still need, an [`Act::Watch`] helper.
    pub is_watched: bool,
    /// The identity of the new mount.
    pub mark: Option<Mark>,
}

impl From<Result<(), String>> for TaskReport {
    fn from(outcome: Result<(), String>) -> Self {
        Self { outcome, note: None, is_watched: false, mark: None }
    }
}
