//! A kind's name and keys, as documented in docs/reference/resource-kinds.md.

use std::ops::Range;

use super::{Given, Named};
use crate::package::Millis;
use crate::package::file::Keys;

/// Describes a resource kind for the parser and the reference.
#[derive(Debug)]
pub struct Schema {
    /// The kind's name in package files and output.
    pub word: &'static str,
    /// The name for messages, such as `an ip resource`.
    pub whose: &'static str,
    /// The one-line description in the reference.
    pub about: &'static str,
    /// The default of `start_timeout` and `stop_timeout`.
    pub timeout: Millis,
    /// The kind's keys, in addition to those that all resources have.
    pub fields: &'static [Field],
    /// Whether the resource consists of processes, which permits command checks and `on = "every-node"`.
    pub has_processes: bool,
    /// Whether it always runs as a replica on every node.
    pub is_replicated: bool,
    /// Whether the kind has a built-in health check.
    pub asks_itself: bool,
    /// Extracts the objects that a table refers to, even if the table has errors.
    pub named: for<'t> fn(&Keys<'t>) -> Named<'t>,
}

/// A key, as a row of the reference.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    pub key: &'static str,
    /// The accepted values.
    pub takes: &'static str,
    pub default: &'static str,
    pub meaning: &'static str,
    /// Whether a change takes effect without a restart.
    pub is_live: bool,
}

impl Field {
    /// A key whose change needs a restart.
    pub const fn new(key: &'static str, takes: &'static str, default: &'static str, meaning: &'static str) -> Self {
        Self { key, takes, default, meaning, is_live: false }
    }

    /// Marks the key as changeable without a restart.
    pub const fn live(self) -> Self {
        Self { is_live: true, ..self }
    }
}

impl Schema {
    /// Whether the kind has this key.
    pub fn has(&self, key: &str) -> bool {
        self.fields.iter().any(|field| field.key == key)
    }
}

/// The key `unfenced` of the storage kinds that a LUN reservation can protect.
pub(super) const UNFENCED: Field = Field::new(
    "unfenced",
    "true or false",
    "`false`",
    "allow storage outside this package's `lun` and `drbd` resources; a failover then waits for fencing or a confirmation",
)
.live();

/// The span and value of the key `unfenced`, if it is a boolean.
pub(super) fn unfenced(keys: &Keys<'_>) -> Option<(Range<usize>, bool)> {
    let value = keys.get(UNFENCED.key)?;
    Some((value.span(), value.get_ref().as_bool()?))
}

/// The span and value of a key, if it is a string.
pub(super) fn given<'t>(keys: &Keys<'t>, key: &str) -> Option<Given<'t>> {
    let value = keys.get(key)?;
    Some((value.span(), value.get_ref().as_str()?))
}
