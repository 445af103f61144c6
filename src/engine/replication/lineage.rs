//! Where a copy's data comes from, as its files or its server tell it. A first seed compares the copies by this, because the log
//! has no record of them.

use serde::{Deserialize, Serialize};

/// The writes that a copy has.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lineage {
    /// Identifies a database whose seed overwrites only its own copies. None if a seed overwrites any data.
    pub(crate) database: Option<u64>,
    pub(crate) has_writes: bool,
    /// The histories that the data has passed through, the oldest first. Empty if they are unknown.
    pub(crate) branches: Vec<Branch>,
    /// A position in the last branch after which the copy has no write.
    pub(crate) last_write: u64,
}

/// The part of one history that a copy has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Branch {
    pub id: u64,
    pub end: u64,
}

impl Lineage {
    /// Whether a seed from this copy may discard writes of `other`.
    pub(crate) fn may_lack_writes_of(&self, other: &Self) -> bool {
        let covers = |last: &Branch| self.branches.iter().any(|own| own.id == last.id && own.end >= other.last_write);
        other.has_writes && self.database == other.database && !other.branches.last().is_some_and(covers)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn copy(branches: &[(u64, u64)]) -> Lineage {
        let branches: Vec<Branch> = branches.iter().map(|&(id, end)| Branch { id, end }).collect();
        Lineage { database: None, has_writes: true, last_write: branches.last().map_or(0, |it| it.end), branches }
    }

    #[test]
    fn only_a_descendant_has_all_writes() {
        let promoted = copy(&[(1, 100), (2, 300)]);
        for (other, is_lacked) in [
            (copy(&[(1, 100)]), false),
            (copy(&[(1, 101)]), true),
            (copy(&[(1, 100), (2, 300)]), false),
            (copy(&[(1, 100), (2, 301)]), true),
            (copy(&[(1, 100), (3, 200)]), true),
            (copy(&[]), true),
            (Lineage { last_write: 100, ..copy(&[(1, 150)]) }, false),
            (Lineage { has_writes: false, ..copy(&[(9, 900)]) }, false),
            (Lineage { database: Some(7), ..copy(&[(9, 900)]) }, false),
        ] {
            assert_eq!(promoted.may_lack_writes_of(&other), is_lacked, "{other:?}");
        }
        assert!(Lineage::default().may_lack_writes_of(&promoted));
    }
}
