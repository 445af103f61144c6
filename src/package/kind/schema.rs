//! A kind's word and its keys, as docs/reference/package-file.md tells them.

use std::ops::Range;

use super::{Given, Named};
use crate::package::Millis;
use crate::package::file::Keys;

/// What a file says of a kind.
#[derive(Debug)]
pub struct Schema {
    /// The word in files and tables.
    pub word: &'static str,
    /// The same as a sentence begins: `an ip resource`.
    pub whose: &'static str,
    /// What it is, in a row of the reference.
    pub about: &'static str,
    /// Time to start, and to stop in good order, when the file names none.
    pub timeout: Millis,
    /// Its keys beside those of every resource.
    pub fields: &'static [Field],
    /// Whether it has processes: a command can check it beside them, and it may run on every node.
    pub has_processes: bool,
    /// Whether it can say itself how it is.
    pub asks_itself: bool,
    /// What its table names, whatever else is wrong with it.
    pub named: for<'t> fn(&Keys<'t>) -> Named<'t>,
}

/// A key, a row of the reference.
#[derive(Clone, Copy, Debug)]
pub struct Field {
    /// As the file has it.
    pub key: &'static str,
    /// What can stand there.
    pub takes: &'static str,
    /// What holds where it does not stand there.
    pub default: &'static str,
    /// What it means.
    pub meaning: &'static str,
    /// Whether a change of it takes effect without a restart.
    pub is_live: bool,
}

impl Field {
    /// A key whose change needs a restart.
    pub const fn new(key: &'static str, takes: &'static str, default: &'static str, meaning: &'static str) -> Self {
        Self { key, takes, default, meaning, is_live: false }
    }

    /// The same, and a change takes effect without a restart.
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

/// The key of a kind that a LUN's reservation can fence.
pub(super) const UNFENCED: Field = Field::new(
    "unfenced",
    "true or false",
    "`false`",
    "allow storage outside this package's `lun` and `drbd` resources, at the risk of two nodes writing simultaneously",
)
.live();

/// Whether the table says so, with its place.
pub(super) fn unfenced(keys: &Keys<'_>) -> Option<(Range<usize>, bool)> {
    let value = keys.get(UNFENCED.key)?;
    Some((value.span(), value.get_ref().as_bool()?))
}

/// A text of a table with its place; none if there is none.
pub(super) fn given<'t>(keys: &Keys<'t>, key: &str) -> Option<Given<'t>> {
    let value = keys.get(key)?;
    Some((value.span(), value.get_ref().as_str()?))
}
