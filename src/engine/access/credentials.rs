//! The records that let every credential be replaced: the issuers of join tokens, the keys of remote users, and the rotation
//! of the CA. From level 5 on.
//!
//! Each of a rotation's first three stages ends when every member has confirmed it. A member that is down is therefore at most
//! one stage behind, and members in neighbouring stages accept each other:
//!
//! | stage | a member's certificate is signed by | it accepts |
//! |---|---|---|
//! | before | the old CA | the old CA |
//! | `Trust` | the old CA | both |
//! | `Reissue` | the new CA | both |
//! | `Retire` | the new CA | the new CA |
//!
//! The datagram key is rotated last, so that the new one never crosses a connection that the old CA has authenticated.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Serialize};

use crate::engine::access::operator::{ClientName, Grant};
use crate::engine::replication::Password;
use crate::engine::{LogIndex, NodeId, State, WallMillis};
use crate::package::PackageName;

/// The number of hex digits of a join token's digest that identify it.
pub(crate) const TOKEN_ID_CHARS: usize = 12;
/// Maximum number of keys that a remote user can have after a replacement.
pub(crate) const USER_KEYS_MAX: usize = 32;

/// The cluster's records of its credentials.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct CredentialRecords {
    /// By digest. A token from before level 5 has no issuer.
    pub(crate) token_issuers: BTreeMap<String, Issuer>,
    /// Users whose certificates all predate level 5 have no entry.
    pub(crate) users: BTreeMap<ClientName, UserKeys>,
    pub(crate) rotation: Option<CaRotation>,
    /// The entry from which the current CA signs, unless it is the cluster's first.
    pub(crate) ca_since: Option<LogIndex>,
    /// The fingerprints of the shared secrets that members had during a rotation.
    pub(crate) retired_secrets: BTreeSet<String>,
}

impl CredentialRecords {
    pub(in crate::engine) fn is_unused(&self) -> bool {
        *self == Self::default()
    }
}

/// The origin of a join token, which ends when the node is removed or the user is no longer an admin.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Issuer {
    pub(crate) node: NodeId,
    pub(crate) user: Option<ClientName>,
    /// For display.
    pub(crate) by: String,
}

/// The certificates of a remote user.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct UserKeys {
    /// [`CredentialRecords::ca_since`] when the newest certificate was issued.
    pub ca_since: Option<LogIndex>,
    /// When the newest certificate was issued, from level 6 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub issued: Option<WallMillis>,
    /// When the newest certificate expires.
    pub expires: Option<WallMillis>,
    /// After a replacement, the digests of the only valid public keys.
    pub accepted: Option<BTreeSet<String>>,
    /// When the last certificate of an accepted key expires, from level 6 on. A key without an entry may be valid for ever.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub key_expiries: BTreeMap<String, WallMillis>,
}

impl UserKeys {
    pub(in crate::engine) fn is_full(&self) -> bool {
        self.accepted.as_ref().is_some_and(|keys| keys.len() >= USER_KEYS_MAX)
    }

    /// Refuses all keys until others are accepted.
    pub(in crate::engine) fn clear(&mut self) {
        self.accepted = Some(BTreeSet::new());
        self.key_expiries.clear();
    }

    /// Deletes the keys that have expired or belong to an earlier CA. They stay invalid, because they are no longer listed.
    pub(in crate::engine) fn prune(&mut self, ca_since: Option<LogIndex>, now: WallMillis) {
        let Some(accepted) = &mut self.accepted else { return };
        let is_outdated = self.ca_since != ca_since;
        accepted.retain(|key| !is_outdated && self.key_expiries.get(key).is_none_or(|expires| now <= *expires));
        self.key_expiries.retain(|key, _| accepted.contains(key));
    }

    /// Lists a key, if the user's keys are listed. A key with several certificates lasts as long as the longest.
    pub(in crate::engine) fn accept(&mut self, key: String, expires: Option<WallMillis>) {
        let Some(accepted) = &mut self.accepted else { return };
        let earlier = if accepted.insert(key.clone()) { expires } else { self.key_expiries.remove(&key) };
        self.key_expiries.extend(earlier.zip(expires).map(|(earlier, expires)| (key, earlier.max(expires))));
    }
}

/// A certificate that a member has signed for a remote user.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct UserCertificate {
    /// The SHA-256 of its public key, in hex.
    pub(crate) key: String,
    pub(crate) expires: Option<WallMillis>,
    /// The [`CredentialRecords::ca_since`] of the CA that signed it.
    pub(crate) ca_since: Option<LogIndex>,
    /// The user's other keys become invalid.
    pub(crate) replaces: bool,
}

/// A CA's certificate and private key, in PEM. `Debug` omits them.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct NewCa {
    pub(crate) certificate: String,
    pub(crate) key: String,
}

impl fmt::Debug for NewCa {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("NewCa(..)")
    }
}

/// A rotation of the CA in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct CaRotation {
    pub stage: Stage,
    /// The entry that began the stage, which identifies it.
    pub since: LogIndex,
    pub confirmed: BTreeSet<NodeId>,
}

/// See the table in the module's documentation.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Stage {
    Trust {
        new: NewCa,
    },
    Reissue {
        old_certificate: String,
    },
    Retire,
    /// Lasts until the rotation of `engine::access::keys` has ended.
    DatagramKey,
}

impl Stage {
    /// The CA that members accept besides [`crate::engine::model::state::Cluster::ca_certificate`].
    pub(crate) fn other_ca(&self) -> Option<&str> {
        match self {
            Self::Trust { new } => Some(&new.certificate),
            Self::Reissue { old_certificate } => Some(old_certificate),
            Self::Retire | Self::DatagramKey => None,
        }
    }

    pub(crate) fn describe(&self) -> &'static str {
        match self {
            Self::Trust { .. } => "step 1 of 4: distributing the new CA",
            Self::Reissue { .. } => "step 2 of 4: replacing the node keys",
            Self::Retire => "step 3 of 4: retiring the old CA",
            Self::DatagramKey => "step 4 of 4: replacing the datagram key",
        }
    }
}

/// The payload of [`crate::engine::Command::ChangeCredentials`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum CredentialChange {
    /// Like [`crate::engine::Command::IssueToken`], and records the issuer.
    IssueToken { digest: String, expires: WallMillis, issuer: Issuer },
    /// Makes the join token with this ID unusable.
    CancelToken { id: String },
    /// Like [`crate::engine::Command::AdmitOperator`], and records the certificate.
    IssueCertificate { name: ClientName, grant: Option<Grant>, certificate: UserCertificate },
    /// Begins a rotation, unless one is in progress.
    RotateCa {
        new: NewCa,
        /// Random values that renew the passwords which pkgctl has generated for replication.
        passwords: BTreeMap<PackageName, Password>,
    },
    /// A member runs with the identity that a stage requires, and has stored it durably.
    ConfirmStage {
        node: NodeId,
        /// [`CaRotation::since`]; must be current.
        since: LogIndex,
        /// The fingerprint of the member's shared secret.
        secret: Option<String>,
    },
    /// Retires the shared secrets with these fingerprints, which a backup lists. From level 6 on.
    RetireSecrets { secrets: BTreeSet<String> },
}

impl State {
    /// The member whose turn it is in the CA rotation. Each restarts its agent, so they go one at a time to preserve quorum.
    pub(crate) fn ca_rotation_turn(&self) -> Option<NodeId> {
        let rotation = self.credentials.rotation.as_ref().filter(|rotation| rotation.stage != Stage::DatagramKey)?;
        self.nodes.keys().copied().find(|node| !rotation.confirmed.contains(node))
    }

    /// The stage of the CA rotation and the member that it waits for.
    pub(crate) fn ca_rotation_progress(&self) -> Option<String> {
        let stage = self.credentials.rotation.as_ref()?.stage.describe();
        let Some(node) = self.ca_rotation_turn().or_else(|| self.keys_wait_for().pop_first()) else {
            return Some(stage.to_owned());
        };
        let name = self.name_of(node);
        Some(match (self.session_of(node), self.ca_rotation_turn().and_then(|_| self.being_fenced())) {
            (Some(_), None) => format!("{stage} on {name}"),
            (Some(_), Some(target)) => format!("{stage}; waiting for the attempt to fence {}", self.name_of(target)),
            (None, _) => {
                format!("{stage}; waiting for {name}, which is down: start it, or run `pkgctl cluster remove {name}`")
            }
        })
    }

    /// Whether a remote user's public key with this digest has not been replaced.
    pub(crate) fn accepts_user_key(&self, name: &ClientName, key: &str) -> bool {
        let accepted = self.credentials.users.get(name).and_then(|keys| keys.accepted.as_ref());
        accepted.is_none_or(|accepted| accepted.contains(key))
    }

    /// Whether all certificates of a remote user were signed by an earlier CA.
    pub(crate) fn has_outdated_certificate(&self, name: &ClientName) -> bool {
        self.credentials.users.get(name).and_then(|keys| keys.ca_since) != self.credentials.ca_since
    }

    /// Whether a rotation will retire, or has retired, the CA with this [`CredentialRecords::ca_since`].
    pub(crate) fn is_ca_ending(&self, ca_since: Option<LogIndex>) -> bool {
        let CredentialRecords { rotation, ca_since: current, .. } = &self.credentials;
        ca_since != *current || rotation.as_ref().is_some_and(|it| matches!(it.stage, Stage::Trust { .. }))
    }

    /// The validity of a user's newest certificate in milliseconds, if it expires. One from before level 6 is taken to be
    /// as old as the user.
    pub(crate) fn certificate_validity(&self, name: &ClientName) -> Option<u64> {
        let keys = self.credentials.users.get(name)?;
        let user = self.operators.get(name)?;
        Some(keys.expires?.0.saturating_sub(keys.issued.unwrap_or(user.since).0))
    }

    /// The command that issues a user another certificate with the same validity.
    pub(crate) fn renewal_command(&self, name: &ClientName) -> String {
        let validity = self.certificate_validity(name).map(|ms| format!(" --valid-for {}", rounded(ms)));
        format!("pkgctl cluster client {name}{}", validity.unwrap_or_default())
    }

    /// Whether a member may obtain its certificate again by repeating its join request. Every old store contains the request.
    pub(crate) fn may_repeat_join(&self, node: NodeId) -> bool {
        self.credentials.ca_since.is_none_or(|since| node.0 > since.0)
    }
}

/// As a value of `--valid-for`, in the largest unit that is accurate to 1%.
fn rounded(ms: u64) -> String {
    let in_unit = |(size, unit): (u64, &str)| {
        let count = ms.saturating_add(size / 2) / size;
        (count > 0 && (count * size).abs_diff(ms) <= ms / 100).then(|| format!("{count}{unit}"))
    };
    let units = [(86_400_000, "d"), (3_600_000, "h"), (60_000, "m")];
    units.into_iter().find_map(in_unit).unwrap_or_else(|| format!("{}s", ms.div_ceil(1000).max(1)))
}
