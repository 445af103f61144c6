//! Key ranges: a single key, a directory, an interval, or all keys.

use std::ops::Bound;

use serde::{Deserialize, Serialize};

use super::Key;

/// A contiguous range of keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Range {
    /// Every key.
    All,
    /// The keys below a path, excluding the path itself.
    Below(Key),
    /// A half-open interval.
    Between {
        /// Inclusive; `None` is unbounded.
        from: Option<Key>,
        /// Exclusive; `None` is unbounded.
        to: Option<Key>,
    },
}

impl Range {
    /// The range that contains only `key`.
    pub fn only(key: Key) -> Self {
        let to = Some(key.next());
        Range::Between { from: Some(key), to }
    }

    pub fn contains(&self, key: &Key) -> bool {
        match self {
            Range::All => true,
            Range::Below(dir) => {
                key.as_str().strip_prefix(dir.as_str()).is_some_and(|rest| rest.len() > 1 && rest.starts_with('/'))
            }
            Range::Between { from, to } => {
                from.as_ref().is_none_or(|from| key >= from) && to.as_ref().is_none_or(|to| key < to)
            }
        }
    }

    /// The bounds as strings, which sort in the same order as keys.
    pub(super) fn bounds(&self) -> (Bound<String>, Bound<String>) {
        let text = |key: &Key| key.as_str().to_owned();
        match self {
            Range::All => (Bound::Unbounded, Bound::Unbounded),
            // '0' follows '/'.
            Range::Below(dir) => (Bound::Excluded(format!("{dir}/")), Bound::Excluded(format!("{dir}0"))),
            Range::Between { from, to } => (
                from.as_ref().map_or(Bound::Unbounded, |from| Bound::Included(text(from))),
                to.as_ref().map_or(Bound::Unbounded, |to| Bound::Excluded(text(to))),
            ),
        }
    }
}
