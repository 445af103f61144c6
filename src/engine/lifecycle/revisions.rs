//! The definitions that updates and deletions have replaced, from level 5 on.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::engine::base::codec;
use crate::engine::model::command::PACKAGES_MAX;
use crate::engine::model::state::PackageEntry;
use crate::engine::{LogIndex, WallMillis};
use crate::package::{Package, PackageName};

/// The number of earlier definitions that are kept of each package.
pub(crate) const REVISIONS_MAX: usize = 10;
/// The encoded size of all earlier definitions. Beyond it, the package that takes the most space loses its oldest one, so that
/// frequent updates of one package cannot evict the definitions of the others.
pub(crate) const REVISIONS_MAX_BYTES: usize = 4 << 20;
/// The number of deleted packages whose definitions are kept. Small ones take many times their encoded size in memory.
pub(crate) const DELETED_MAX: usize = PACKAGES_MAX;

/// The earlier definitions of each package, oldest first. They outlast the package's deletion.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct Revisions(BTreeMap<PackageName, Vec<Arc<Revision>>>);

/// A definition that is no longer current.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Revision {
    /// The entry that stored it.
    pub revision: LogIndex,
    pub definition: Package,
    /// When it was replaced or deleted.
    pub until: WallMillis,
    /// The author of that change.
    pub replaced_by: String,
    bytes: usize,
}

impl Revisions {
    pub(in crate::engine) fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub(crate) fn of(&self, package: &PackageName) -> &[Arc<Revision>] {
        self.0.get(package).map_or(&[], Vec::as_slice)
    }

    pub(crate) fn definitions(&self) -> impl Iterator<Item = &Package> {
        self.0.values().flatten().map(|revision| &revision.definition)
    }

    /// Drops the packages that were deleted first, so that one more stays within [`DELETED_MAX`].
    pub(in crate::engine) fn make_room_for_deletion(&mut self, exists: impl Fn(&PackageName) -> bool) {
        if self.0.len() < DELETED_MAX {
            return;
        }
        let mut deleted: Vec<_> = self.0.iter().filter(|(name, _)| !exists(name)).collect();
        deleted.sort_by_key(|(_, kept)| kept.last().map(|last| Reverse((last.until, last.revision))));
        let surplus: Vec<PackageName> = deleted.iter().skip(DELETED_MAX - 1).map(|(name, _)| (*name).clone()).collect();
        for name in &surplus {
            self.0.remove(name);
        }
    }

    /// Keeps the definition of `entry`, which is being replaced or deleted.
    pub(in crate::engine) fn keep(&mut self, entry: &PackageEntry, until: WallMillis, replaced_by: String) {
        let definition = entry.definition.clone();
        let bytes = codec::encode(&definition).len() + replaced_by.len();
        let kept = self.0.entry(definition.name.clone()).or_default();
        kept.push(Arc::new(Revision { revision: entry.revision, definition, until, replaced_by, bytes }));
        if kept.len() > REVISIONS_MAX {
            kept.remove(0);
        }
        while self.0.values().map(|kept| size(kept)).sum::<usize>() > REVISIONS_MAX_BYTES {
            // Among packages of equal size, such as deleted ones, the oldest definition goes.
            let rank = |kept: &[Arc<Revision>]| (size(kept), kept.first().map(|it| Reverse(it.revision)));
            if let Some(largest) = self.0.values_mut().max_by_key(|kept| rank(kept)) {
                largest.remove(0);
            }
            self.0.retain(|_, kept| !kept.is_empty());
        }
    }
}

fn size(kept: &[Arc<Revision>]) -> usize {
    kept.iter().map(|revision| revision.bytes).sum()
}
