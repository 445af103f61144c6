//! Remote API users and their roles. A revoked name is never reused, because the certificate contains only the name.

use std::collections::BTreeSet;
use std::fmt;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

use super::WallMillis;
use crate::package::PackageName;

/// Longest operator name, so that `client-<name>` is one DNS label.
pub const CLIENT_NAME_MAX_BYTES: usize = 63 - "client-".len();
/// Operators that are remembered, revoked ones included: their names are never given again.
pub const OPERATORS_MAX: usize = 4096;

/// An operator's name in a certificate.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct ClientName(String);

impl ClientName {
    /// Checks and takes a name: 1 to [`CLIENT_NAME_MAX_BYTES`] of a-z, 0-9 and `-`, a letter or digit first and last.
    ///
    /// # Errors
    /// The sentence that says what to write instead.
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

    /// The name as text.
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

/// What somebody may do; each may do what those before it may.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// See how everything stands.
    Viewer,
    /// Run, stop and move packages, and read what they write.
    Operator,
    /// Everything that root can do on a member.
    #[default]
    Admin,
}

impl Role {
    /// In a word.
    pub fn word(self) -> &'static str {
        match self {
            Role::Viewer => "viewer",
            Role::Operator => "operator",
            Role::Admin => "admin",
        }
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

/// What an operator may do, and for which packages.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Grant {
    /// What.
    pub role: Role,
    /// For which packages it acts; for all where none is named.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub packages: BTreeSet<PackageName>,
}

impl Grant {
    /// Everything, as operators of the first level may.
    pub fn is_whole(&self) -> bool {
        *self == Self::default()
    }
}

/// An operator that was given a certificate.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Operator {
    /// When it got its first one, by the proposer's clock.
    pub since: WallMillis,
    /// When its certificates became void; none while they are good.
    pub revoked: Option<WallMillis>,
    /// What it may do.
    #[serde(default, skip_serializing_if = "Grant::is_whole")]
    pub grant: Grant,
}
