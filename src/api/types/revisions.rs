//! The current and earlier definitions of a package.

use serde::{Deserialize, Serialize};

use crate::engine::{LogIndex, WallMillis};
use crate::package::Package;

/// An element of `GET /v1/packages/P/revisions`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RevisionView {
    pub revision: LogIndex,
    /// When it was replaced or deleted; absent for the current definition.
    pub until: Option<WallMillis>,
    pub replaced_by: Option<String>,
    pub definition: Package,
    /// The values that may be secret are masked, because the caller is not an admin.
    pub masked: bool,
}
