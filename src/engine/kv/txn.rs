//! Transactions: conditions, with one list of changes for success and one for failure. Each is a single log entry.

use std::fmt;

use serde::{Deserialize, Serialize};

use super::{Compare, Key, Range, Value};
use crate::engine::{LogIndex, Token};
use crate::package::PackageName;

/// Conditions and changes that are applied atomically.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub struct Txn {
    /// The conditions, which are evaluated when the entry is applied.
    pub when: Vec<Condition>,
    /// The changes to make, in order, if all conditions hold.
    pub then: Vec<Change>,
    /// The changes to make otherwise.
    #[serde(rename = "else")]
    pub otherwise: Vec<Change>,
    /// Rejects the transaction unless it comes from the package's current owner.
    pub guard: Option<Guard>,
    /// Identifies the request, so that a repeat is not executed again.
    pub request: Option<RequestId>,
}

/// The caller's fencing token. A stale one prevents all changes (I2).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct Guard {
    pub package: PackageName,
    /// The calling program's `PKG_TOKEN`.
    pub token: Token,
}

/// A random request id that the client chooses. It is displayed and serialized in hex.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(try_from = "String", into = "String")]
pub struct RequestId(pub u128);

impl fmt::Display for RequestId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:032x}", self.0)
    }
}

impl From<RequestId> for String {
    fn from(id: RequestId) -> Self {
        id.to_string()
    }
}

impl std::str::FromStr for RequestId {
    type Err = String;

    /// Parses 1 to 32 hexadecimal digits, ignoring hyphens as in a UUID.
    fn from_str(given: &str) -> Result<Self, String> {
        let digits: String = given.chars().filter(|c| *c != '-').collect();
        let bad = || format!("'{given}' is not a valid request ID: use 1 to 32 hexadecimal digits, such as a UUID");
        // `from_str_radix` would also accept a sign.
        let read = digits.bytes().all(|b| b.is_ascii_hexdigit()).then(|| u128::from_str_radix(&digits, 16).ok());
        read.flatten().map(Self).ok_or_else(bad)
    }
}

impl TryFrom<String> for RequestId {
    type Error = String;

    fn try_from(given: String) -> Result<Self, String> {
        given.parse()
    }
}

/// A test on one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Condition {
    pub key: Key,
    pub test: Test,
}

/// The predicate of a [`Condition`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Test {
    Exists,
    Absent,
    /// Compares the key's value with the given one. Always false for a missing key.
    Value(Compare, Value),
    /// Compares the key's revision, which is 0 for a missing key.
    Revision(Compare, LogIndex),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Sets a key.
    Put { key: Key, value: Value },
    /// Deletes a key if it exists.
    Delete { key: Key },
    /// Deletes all keys in a range.
    DeleteRange { range: Range },
}

/// The result of a transaction.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Outcome {
    /// The first condition that did not hold; none if all did.
    pub unmet: Option<Unmet>,
    /// The result of each executed change, in order.
    pub changed: Vec<Changed>,
    /// The index at which the transaction was first executed, and so the revision of the keys it wrote.
    pub revision: LogIndex,
}

/// A condition that did not hold.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Unmet {
    /// The condition's position, starting at 0.
    pub at: usize,
    pub key: Key,
    /// The key's actual value.
    pub found: Option<Kept>,
}

/// A stored value with its revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Kept {
    pub value: Value,
    /// The index of the last write.
    pub revision: LogIndex,
}

/// The result of one change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Changed {
    /// The key was set.
    Put {
        /// The previous revision; `None` if the key is new.
        replaced: Option<LogIndex>,
    },
    /// The number of deleted keys.
    Deleted { keys: u64 },
}
