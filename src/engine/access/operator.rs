//! Remote API users and their roles. A revoked name is never reused, because the certificate contains only the name.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use crate::engine::WallMillis;
use crate::package::PackageName;

/// Longest operator name, so that `client-<name>` is one DNS label.
pub(crate) const CLIENT_NAME_MAX_BYTES: usize = 63 - "client-".len();
/// Maximum number of remote users. Revoked ones count, because their names stay reserved.
pub(crate) const OPERATORS_MAX: usize = 4096;

/// An operator's name in a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClientName(String);

impl ClientName {
    /// Validates a name: 1 to [`CLIENT_NAME_MAX_BYTES`] characters from a-z, 0-9 and `-`, with no leading or trailing
    /// hyphen.
    ///
    /// # Errors
    /// A message that states this rule.
    pub fn new(given: impl Into<String>) -> Result<Self, String> {
        let given = given.into();
        let inner = |b: u8| b.is_ascii_lowercase() || b.is_ascii_digit() || b == b'-';
        let ok = (1..=CLIENT_NAME_MAX_BYTES).contains(&given.len())
            && given.bytes().all(inner)
            && !given.starts_with('-')
            && !given.ends_with('-');
        if ok {
            Ok(Self(given))
        } else {
            let shown: String = given.chars().take(80).collect();
            Err(format!(
                "'{shown}' is not a valid remote user name: use 1 to {CLIENT_NAME_MAX_BYTES} characters from a-z 0-9 -, \
                 with no leading or trailing hyphen"
            ))
        }
    }

    pub fn as_str(&self) -> &str {
        &self.0
    }
}

impl fmt::Display for ClientName {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.0)
    }
}

impl FromStr for ClientName {
    type Err = String;

    fn from_str(given: &str) -> Result<Self, String> {
        Self::new(given)
    }
}

impl TryFrom<String> for ClientName {
    type Error = String;

    fn try_from(given: String) -> Result<Self, String> {
        Self::new(given)
    }
}

impl From<ClientName> for String {
    fn from(name: ClientName) -> Self {
        name.0
    }
}

/// A remote user's role. Each one includes the permissions of those before it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Role {
    /// Read-only access to the status.
    Viewer,
    /// Run, stop and move packages, and read their output.
    Operator,
    /// Everything that root can do on a member.
    #[default]
    Admin,
}

impl Role {
    pub fn word(self) -> &'static str {
        self.into()
    }
}

impl FromStr for Role {
    type Err = String;

    fn from_str(given: &str) -> Result<Self, String> {
        let all = [Role::Viewer, Role::Operator, Role::Admin];
        let found = all.into_iter().find(|role| role.word() == given);
        found.ok_or_else(|| "expected viewer, operator or admin".to_owned())
    }
}

/// A remote user's permissions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    pub role: Role,
    /// The packages that the user may operate. Empty means all, unless `no_packages` is set.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub packages: BTreeSet<PackageName>,
    /// The last of the user's packages was deleted. Only `apply` sets it, from level 8 on.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub no_packages: bool,
}

impl Grant {
    /// Whether the role applies only to the listed packages.
    pub(crate) fn is_limited(&self) -> bool {
        self.no_packages || !self.packages.is_empty()
    }

    /// Whether the role applies to the package.
    pub(crate) fn covers(&self, package: &PackageName) -> bool {
        !self.is_limited() || self.packages.contains(package)
    }

    /// Whether this is full access, which every remote user has at level 1.
    pub fn is_whole(&self) -> bool {
        *self == Self::default()
    }
}

impl fmt::Display for Grant {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.role {
            Role::Operator if self.no_packages => f.write_str("operator of no package"),
            Role::Operator if self.is_limited() => write!(f, "operator of {}", self.packages.iter().join(", ")),
            Role::Viewer | Role::Operator | Role::Admin => f.write_str(self.role.word()),
        }
    }
}

/// A remote user who was issued a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    /// When the first certificate was issued, by the proposer's clock.
    pub since: WallMillis,
    /// When the user's certificates were revoked, if they were.
    pub revoked: Option<WallMillis>,
    #[serde(default, skip_serializing_if = "Grant::is_whole")]
    pub grant: Grant,
}
