//! Newtypes for ids. Most are log indexes, because the log is the only source of order.

use std::fmt;

use serde::{Deserialize, Serialize};

macro_rules! id {
    ($(#[$doc:meta])* $name:ident) => {
        $(#[$doc])*
        #[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
        #[serde(transparent)]
        pub struct $name(pub u64);

        impl fmt::Display for $name {
            fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
                fmt::Display::fmt(&self.0, f)
            }
        }
    };
}

id!(
    /// Position in the replicated log.
    LogIndex
);
id!(
    /// A node's id, assigned when it joins and never reused (leases.md rule 18).
    NodeId
);
id!(
    /// A session of one keeper process: the index of the `Register` entry that created it (rule 4).
    SessionId
);
id!(
    /// Fencing token: the index of the entry that gave the ownership, plus an offset in a restored cluster; strictly
    /// increasing per package (I2). Compare it with an index only through `State::token_at` or `is_issued_after`.
    Token
);
id!(
    /// A lease set: the index of the entry that added it (rule 14).
    SetId
);
id!(
    /// A voter's incarnation: the index of its `VoterUp` entry (rule 9).
    Incarnation
);

impl SessionId {
    /// The placeholder for every-node resources, which run without a lease.
    pub const NONE: Self = Self(0);
}

impl Token {
    /// The placeholder for every-node resources, which run regardless of ownership.
    pub const NONE: Self = Self(0);
}

/// The node that creates a cluster. Later nodes have larger ids: the index of their `AddNode` entry.
pub const FOUNDER: NodeId = NodeId(1);

/// A random number that identifies a keeper process (rule 4) or a request.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug, Default)]
#[serde(transparent)]
pub struct Nonce(pub u64);

/// A cluster's id, chosen randomly by `cluster init`. Messages from other clusters are dropped. It is serialized in
/// hex, because many JSON parsers round 64-bit integers.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize, Debug, Default)]
#[serde(into = "String", try_from = "String")]
pub struct ClusterId(pub u64);

impl ClusterId {
    /// The XOR of the id's bytes, because a reservation key has only one byte for it.
    pub(crate) fn folded(self) -> u8 {
        self.0.to_be_bytes().into_iter().fold(0, |folded, byte| folded ^ byte)
    }
}

impl From<ClusterId> for String {
    fn from(id: ClusterId) -> Self {
        id.to_string()
    }
}

impl TryFrom<String> for ClusterId {
    type Error = std::num::ParseIntError;

    fn try_from(text: String) -> Result<Self, Self::Error> {
        u64::from_str_radix(&text, 16).map(Self)
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:016x}", self.0)
    }
}

impl From<LogIndex> for Token {
    fn from(index: LogIndex) -> Self {
        Self(index.0)
    }
}

impl From<LogIndex> for SessionId {
    fn from(index: LogIndex) -> Self {
        Self(index.0)
    }
}

impl From<LogIndex> for SetId {
    fn from(index: LogIndex) -> Self {
        Self(index.0)
    }
}

impl From<LogIndex> for Incarnation {
    fn from(index: LogIndex) -> Self {
        Self(index.0)
    }
}
