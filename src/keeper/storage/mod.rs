//! LUNs and filesystems: each operation in a process of its own (`pkgctl storage`), because any of them can hang in the
//! kernel for as long as a device does not answer, and the keeper must not (rule 23).
//!
//! The process is told what to do, and when it dies unless told otherwise: a start must not go on after the lease. An
//! undoing has no deadline. It runs in the keeper's mount namespace, so that a mount is the host's; programs that are
//! started later see it, because their namespaces follow the host's.
//!
//! - [`role`]: the process. [`child`]: the keeper's end of it.
//! - [`lun`], [`volumes`], [`filesystem`], `bind`, `network`: what it does. [`tool`]: programs that it runs; [`lvm`]: what one of them says. [`paths`]: a LUN's, while it is owned. [`holders`]: who keeps a device or a mount from being given up.
//! - [`mounted`]: whether a mount is still where it was made.
//! - [`claims`]: whose a device or a mount point is, whatever it is called.
//! - [`record`]: what one keeper's life may leave, for the next to undo.
//!
//! A failed start is undone, because it may have partly succeeded.

mod bind;
pub mod child;
pub mod claims;
pub mod filesystem;
pub mod holders;
pub mod lun;
pub mod lvm;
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

/// What is to be done, or undone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Task {
    /// Take a LUN under a key; give it up.
    Lun {
        /// Which.
        lun: LunResource,
        /// The ownership's key.
        key: ReservationKey,
    },
    /// Make a volume group this node's and activate it; deactivate it.
    VolumeGroup(VolumeGroupResource),
    /// Mount; unmount.
    Filesystem(FilesystemResource),
}

impl Task {
    /// As the agent knows it.
    pub fn storage(&self) -> Storage {
        match self {
            Task::Lun { lun, .. } => Storage::Lun(lun.clone()),
            Task::VolumeGroup(group) => Storage::VolumeGroup(group.clone()),
            Task::Filesystem(filesystem) => Storage::Filesystem(filesystem.clone()),
        }
    }

    /// The device that it is about, as it was named; a group has none but those below it.
    pub fn device(&self) -> &str {
        match self {
            Task::Lun { lun, .. } => &lun.device,
            Task::VolumeGroup(group) => &group.group,
            Task::Filesystem(filesystem) => &filesystem.device,
        }
    }

    /// Where it is mounted, if it is.
    pub fn mount(&self) -> Option<&str> {
        match self {
            Task::Lun { .. } | Task::VolumeGroup(_) => None,
            Task::Filesystem(filesystem) => Some(&filesystem.mount),
        }
    }

    /// Whether somebody else has what it is about in use here: its device mounted, its group active. Looks at the kernel's tables
    /// alone, which do not hang.
    pub fn is_there(&self) -> bool {
        match self {
            // Whose a registration is its key says.
            Task::Lun { .. } => false,
            Task::VolumeGroup(group) => volumes::is_active(&group.group),
            Task::Filesystem(mount) if mount.is_network() => network::is_mounted(mount),
            Task::Filesystem(filesystem) => !filesystem.is_bind() && filesystem::is_mounted(&filesystem.device),
        }
    }

    /// What it is about, for people.
    pub fn name(&self) -> &str {
        match self {
            Task::Lun { lun, .. } => &lun.device,
            Task::VolumeGroup(group) => &group.group,
            Task::Filesystem(filesystem) => &filesystem.mount,
        }
    }
}

/// Which way.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Act {
    /// Take or mount.
    Do,
    /// Unmount or give up, whatever of it there is.
    Undo,
    /// Watch what was taken, until there is something to tell of it.
    Watch,
    /// Discard the queued writes of a network mount. It runs beside other operations, and `Undo` still follows.
    Abort,
}

/// The first message to the process.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Order {
    /// Which way.
    pub act: Act,
    /// What.
    pub task: Task,
    /// What is not its own.
    pub others: Others,
    /// A process that has been killed, and must have ended first.
    pub after: Option<i32>,
    /// The mount as it was made, wherever it is by now.
    pub mark: Option<Mark>,
    /// What it is about was there before a start that did not succeed: not ours to end.
    pub was_found: bool,
}

/// Its only message.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct TaskReport {
    /// Done, or why not.
    pub outcome: Result<(), String>,
    /// What an operator should read although it was done.
    pub note: Option<String>,
    /// Whether there is something to watch from now on, or may be.
    pub is_watched: bool,
    /// What was mounted.
    pub mark: Option<Mark>,
}

impl From<Result<(), String>> for TaskReport {
    fn from(outcome: Result<(), String>) -> Self {
        Self { outcome, note: None, is_watched: false, mark: None }
    }
}

#[doc(hidden)]
#[deprecated]
pub use TaskReport as Answer;
