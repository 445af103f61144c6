//! Compares the files that a package's nodes should have in common.
//!
//! Each node lists its files as [`FileTree`]s, with digests under a key that the requesting agent chose for this comparison alone.
//! That agent reduces them to a [`FileReport`], which has no digests. Nothing is stored.

mod compare;
pub mod sync;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

pub(crate) use self::compare::compare;
use crate::engine::WallMillis;
use crate::package::{NodeName, PackageName};

/// A larger file is compared by its size and its beginning.
pub(crate) const FILE_MAX_BYTES: u64 = 128 << 20;
/// Files and directories below one listed directory.
pub(crate) const ENTRIES_MAX: usize = 4096;
/// Levels below a listed directory.
pub(crate) const DEPTH_MAX: usize = 16;

/// One node's view of a file, a unit, or a directory and everything below it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FileTree {
    /// A path, or the name of a unit or command.
    pub(crate) root: String,
    /// It comes from `compare_files`.
    pub(crate) is_listed: bool,
    /// The packages that use it.
    pub(crate) packages: BTreeSet<PackageName>,
    /// By printable path, including the root.
    pub(crate) entries: BTreeMap<String, FileEntry>,
}

/// What a path leads to, after links are followed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FileEntry {
    File {
        digest: String,
        modified: Option<WallMillis>,
        /// The digest covers only the size and the first [`FILE_MAX_BYTES`].
        is_partial: bool,
    },
    Directory,
    /// A directory above one of the package's mount points. It may not exist until the package has run on the node.
    AboveStorage,
    /// It is on the package's own storage.
    Storage,
    Missing,
    BrokenLink,
    /// A link to a directory that contains it.
    Loop,
    /// A device, FIFO, socket or kernel interface, which is never opened.
    Special,
    Unknown(GapCause),
}

/// Why a path was not compared, or not completely.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum GapCause {
    TooLarge,
    TooMany,
    TooDeep,
    /// It was being read when the time ran out.
    Unfinished,
    /// The time ran out before its turn.
    NotReached,
    /// No node has this listed path, so it is probably misspelt.
    Nowhere,
    Error(String),
}

/// `GET /v1/diagnostics/files`.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct FileReport {
    pub(crate) differences: BTreeSet<FileDifference>,
    /// The number of further differences below each listed directory.
    pub(crate) omitted: BTreeMap<String, usize>,
    pub(crate) gaps: BTreeSet<FileGap>,
    /// The nodes that did not list their files, and why.
    pub(crate) unreachable: BTreeMap<NodeName, String>,
}

/// A path that differs between nodes.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FileDifference {
    pub path: String,
    /// At least two, with the most recently modified first.
    pub versions: Vec<FileVersion>,
}

/// The nodes that agree about a path.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FileVersion {
    pub state: FileState,
    pub nodes: Vec<NodeName>,
    /// The latest modification of a regular file on these nodes.
    pub modified: Option<WallMillis>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum FileState {
    File,
    Directory,
    Special,
    Loop,
    BrokenLink,
    Missing,
}

/// Paths below one root that were not compared for the same cause.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub(crate) struct FileGap {
    /// The first of them.
    pub path: String,
    /// The number of others.
    pub more: usize,
    pub nodes: Vec<NodeName>,
    pub cause: GapCause,
}

impl FileReport {
    /// For each path that differs, a label that is equal on the nodes that agree with `node`.
    pub(crate) fn labels(&self, node: &NodeName) -> BTreeMap<String, String> {
        let mut labels = BTreeMap::new();
        for FileDifference { path, versions } in &self.differences {
            let Some(index) = versions.iter().position(|version| version.nodes.contains(node)) else { continue };
            let is_missing = versions[index].state == FileState::Missing;
            let label = if is_missing { "missing".to_owned() } else { format!("version {}", index + 1) };
            labels.insert(path.clone(), label);
        }
        labels
    }
}
