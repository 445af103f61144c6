//! Join tokens, users' certificates and the rotation of the CA.

use std::collections::BTreeSet;
use std::path::PathBuf;

use serde::{Deserialize, Serialize};

use super::Changed;
use crate::engine::WallMillis;
use crate::engine::access::operator::{ClientName, Role};
use crate::package::{NodeName, PackageName};

/// What remains on the disk of a node after its removal.
pub(crate) const KEPT_SECRETS: &str = "the CA key, its node key, the passwords in package definitions and fence devices, and the \
    key-value data";

/// The response to `POST /v1/cluster/erase`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Erased {
    pub erased: Vec<PathBuf>,
    pub changed: bool,
}

/// An unused join token, without its secret.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct TokenView {
    pub id: String,
    pub expires: WallMillis,
    /// Absent for a token from before level 5.
    pub by: Option<String>,
    /// The member that issued it.
    pub node: Option<NodeName>,
}

/// The response to `DELETE /v1/cluster/clients/NAME`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Revoked {
    #[serde(flatten)]
    pub changed: Changed,
    /// False before level 5.
    #[serde(default)]
    pub tokens_cancelled: bool,
}

/// The response to `GET /v1/cluster/rotate-ca`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct CaRotationStatus {
    /// The current step, until the rotation has ended.
    pub progress: Option<String>,
    /// Whether the CA has ever been replaced.
    pub replaced: bool,
    pub renew: Renewals,
    /// The fingerprints of the shared secrets that members refuse.
    pub retired_secrets: BTreeSet<String>,
}

/// The credentials that an old store reveals or the old CA has signed, and that pkgctl cannot replace itself.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct Renewals {
    pub users: Vec<ClientName>,
    /// The commands that renew their certificates.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub user_commands: Vec<String>,
    /// The nodes whose fence devices have options that may be secret.
    pub fence_devices: Vec<NodeName>,
    /// The packages whose definitions, current or earlier, have values that may be secret.
    pub packages: Vec<PackageName>,
}

/// `PUT /v1/cluster/clients/NAME/role`, and the permissions in a request for a certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct GrantRequest {
    pub role: Role,
    /// Empty means all. If omitted, a user whose role does not change keeps the packages.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub packages: Option<BTreeSet<PackageName>>,
}
