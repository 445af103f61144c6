//! Requests and responses of `cluster backup` and `cluster restore`.

use serde::{Deserialize, Serialize};

use crate::engine::Token;
use crate::engine::apply::backup::Settings;

/// The largest encoded [`Settings`], in a request or a backup file.
pub(crate) const SETTINGS_MAX_BYTES: usize = 64 << 20;

/// The first line of `GET /v1/cluster/backup`. Packages follow on lines of their own, because clients limit a line's length.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct BackupStart {
    /// Without the packages.
    pub settings: Settings,
    /// The number of package lines.
    pub packages: usize,
}

/// `POST /v1/cluster/restore`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RestoreRequest {
    pub settings: Settings,
    /// A further lower bound for new fencing tokens.
    #[serde(default)]
    pub tokens_above: Token,
    #[serde(default)]
    pub dry_run: bool,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub skip_missing_nodes: bool,
}

/// What a restore did, or would do.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Restored {
    pub changed: bool,
    pub added: Vec<String>,
    /// Items that exist with other content, and were left as they are.
    pub different: Vec<String>,
    pub tokens_above: Token,
    pub warnings: Vec<String>,
}
