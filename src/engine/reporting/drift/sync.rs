//! What the agents exchange during `pkgctl sync`. A [`Manifest`] has digests, so it never reaches a client or the log.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::FileEntry;
use crate::package::Package;

/// The most that one sync writes or replaces on a node. The replaced versions share a disk with the node's store.
pub(crate) const SYNC_MAX_BYTES: u64 = 256 << 20;
/// The contents of a file travel in parts of this size.
pub(crate) const PART_BYTES: u64 = 1 << 20;

/// The files that a sync covers.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Selection {
    pub(crate) package: Package,
    /// The mount points of all packages. Nothing below them is read or written.
    pub(crate) mounts: Vec<String>,
    /// Absolute paths or names of units. If there are any, nothing else is copied.
    pub(crate) only: Vec<String>,
}

/// The selected files as the source node has them.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Manifest {
    /// By path, in which only the last component can be a link. It includes every parent directory.
    pub(crate) items: BTreeMap<String, Item>,
    /// The items that define units.
    pub(crate) unit_files: BTreeSet<String>,
    /// The selected paths that are never copied.
    pub(crate) skipped: BTreeMap<String, SkipCause>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Item {
    File {
        digest: String,
        bytes: u64,
        access: Access,
    },
    Directory(Access),
    Link {
        target: String,
        /// What the link leads to, by relative path. None if that is copied too.
        contents: Option<BTreeMap<String, FileEntry>>,
    },
}

/// A mode and an owner. A user or group that has no name is given by its number.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Access {
    pub mode: u32,
    pub user: String,
    pub group: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum SkipCause {
    /// It is on a package's storage.
    Storage,
    /// It is pkgctl's own configuration or state.
    Pkgctl,
    /// It is a device, FIFO, socket or kernel interface.
    Special,
}

/// What a sync would do on one node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Changes {
    /// Parents sort before their children.
    pub(crate) writes: BTreeMap<String, Write>,
    /// The selected paths that only this node has. They stay.
    pub(crate) extra: BTreeSet<String>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Write {
    Create,
    Replace,
}

/// The order to make one node's files equal to the source's.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Transfer {
    pub(crate) selection: Selection,
    pub(crate) manifest: Manifest,
    /// What the user has confirmed. The node writes nothing if it finds anything else to write.
    pub(crate) writes: BTreeMap<String, Write>,
}

/// How a sync has ended on one node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "outcome", rename_all = "snake_case")]
pub enum SyncOutcome {
    Written {
        /// The directory on that node with the replaced versions.
        kept: Option<String>,
        /// Why a `validate` command was inconclusive.
        unverified: Vec<String>,
    },
    /// The node has its previous files.
    Failed { why: String },
    /// The node may have some or all of the new files.
    Unknown { why: String },
}

impl Transfer {
    pub(crate) fn changes_units(&self) -> bool {
        self.writes.keys().any(|path| self.manifest.unit_files.contains(path))
    }
}
