//! The clients' register operations and their results, on one monotonic clock.
//!
//! A register is a package's description. Every value is written once at most in the whole history, and every write
//! names the revision that it replaces, so it also names the value it found: values form a chain.

use pkgctl::lab::Moment;
use serde::Serialize;

/// A register's value.
pub type Value = u64;

/// The outcome of a write.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
pub enum Outcome {
    /// Acknowledged.
    Done,
    /// Refused because the revision it names had been replaced.
    Refused,
    /// Failed for another reason, and will never be applied.
    NotTaken,
    /// Unknown: the write may have been applied, or may be applied later or never.
    Open,
}

#[derive(Clone, Debug, Serialize)]
pub enum OpKind {
    Read(Value),
    Write { from: Value, to: Value, outcome: Outcome },
}

/// One request. Failed reads carry no information and are not recorded.
#[derive(Clone, Debug, Serialize)]
pub struct Op {
    pub client: usize,
    /// The node that received the request.
    pub node: &'static str,
    pub register: &'static str,
    pub invoked: Moment,
    /// When the response arrived, or `None` for an open write.
    pub returned: Option<Moment>,
    pub what: OpKind,
}

impl Op {
    /// The old value, new value and outcome, if this is a write.
    pub fn write(&self) -> Option<(Value, Value, Outcome)> {
        match self.what {
            OpKind::Read(_) => None,
            OpKind::Write { from, to, outcome } => Some((from, to, outcome)),
        }
    }
}
