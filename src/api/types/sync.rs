//! The requests and responses of `pkgctl sync`. They have paths, but neither contents nor digests.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::engine::reporting::drift::sync::{SkipCause, SyncOutcome, Write};
use crate::package::NodeName;

/// How long a node may take to list or compare its files.
pub(crate) const LIST_WITHIN: Duration = Duration::from_secs(45);
/// How long a node may take to fetch, replace and validate them.
pub(crate) const INSTALL_WITHIN: Duration = Duration::from_secs(600);

/// The body of `POST /v1/packages/P/sync` and of its plan.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct SyncOrder {
    pub from: NodeName,
    #[serde(default)]
    pub paths: Vec<String>,
    /// The `digest` of the plan that the user has confirmed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub plan: Option<String>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct SyncReport {
    pub from: NodeName,
    /// In the order of writing: the owner is last.
    pub nodes: Vec<NodeSync>,
    pub skipped: BTreeMap<String, SkipCause>,
    /// The nodes that could not be asked, and why.
    pub unreachable: BTreeMap<NodeName, String>,
    /// Identifies the nodes and the paths to write.
    pub digest: String,
    /// Some of the files define units, so that a reload of the service is not enough.
    pub changes_units: bool,
    pub changed: bool,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct NodeSync {
    pub node: NodeName,
    pub writes: BTreeMap<String, Write>,
    /// The selected paths that the source lacks. They stay.
    pub extra: BTreeSet<String>,
    /// Absent in a plan, if there is nothing to write, and after another node's failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub result: Option<SyncOutcome>,
}

/// Why a node has not listed or compared its files.
#[derive(Debug, thiserror::Error)]
pub enum SyncError {
    #[error("{0}")]
    Unreachable(String),
    #[error("{0}")]
    Refused(String),
}
