//! Lists the files of relations, and finds those that have vanished between two listings.
//!
//! While a server runs, a directory is listed again only if its change time is new, which no program can set back.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::os::unix::fs::MetadataExt;
use std::path::Path;
use std::sync::Arc;
use std::time::SystemTime;

use serde::{Deserialize, Serialize};

use crate::host::clock::wall_now;
use crate::replica::postgresql::directory::{birth_time, names};
use crate::replica::postgresql::locations;

const DEFAULT_TABLESPACE: u32 = 1663;
const GLOBAL_TABLESPACE: u32 = 1664;
/// Two changes within one tick of a filesystem's clock, which can be a second, leave the same change time.
const SETTLED_AFTER_SECONDS: u64 = 2;

/// The directories of relations, relative to the data directory.
pub(super) type Inventory = BTreeMap<String, Listing>;

/// The files of one directory.
#[derive(Clone, Default, Serialize, Deserialize)]
pub(super) struct Listing {
    /// Of `PG_VERSION`. It changes if replay copies a whole database again, which renews every file.
    version_born: Option<u128>,
    /// The birth time by file name, or 0 if it is unknown.
    files: Arc<BTreeMap<String, u128>>,
    #[serde(default)]
    checked: Option<Checked>,
    #[serde(skip)]
    highest_file: u32,
    /// The directory's change time, if the listing is valid for as long as that stays the same.
    #[serde(skip)]
    changed: Option<(i64, i64)>,
}

/// The state when a directory was last compared with the catalog.
#[derive(Clone, Copy, PartialEq, Serialize, Deserialize)]
pub(super) struct Checked {
    /// Of the directory. It changes when a file is created or deleted.
    modified: Option<SystemTime>,
    /// A relation is new if both its transaction and its file number are.
    pub oldest_running_xid: u32,
    pub highest_file: u32,
}

impl Listing {
    /// Lists `directory`, or reuses the files of `known` if it cannot have changed.
    fn read(directory: &Path, known: Option<&Self>, oldest_running_xid: u32) -> Self {
        let metadata = fs::metadata(directory).ok();
        let changed = metadata.as_ref().map(|metadata| (metadata.ctime(), metadata.ctime_nsec()));
        let modified = metadata.and_then(|metadata| metadata.modified().ok());
        // `list` fills in the highest file number once it has read all directories.
        let checked = Some(Checked { modified, oldest_running_xid, highest_file: 0 });
        if let Some(known) = known
            && changed.is_some()
            && known.changed == changed
        {
            return Self { checked, ..known.clone() };
        }
        let changed = changed.filter(|(seconds, _)| is_settled(*seconds));
        let files = main_forks(directory);
        Self {
            version_born: born(&directory.join("PG_VERSION")),
            highest_file: files.keys().filter_map(|name| file_number(name)).max().unwrap_or_default(),
            files: Arc::new(files),
            checked,
            changed,
        }
    }

    /// The earlier listing of a directory that `known` lacks: it had no files when `global` was checked.
    pub(super) fn before_creation(known: &Inventory) -> Self {
        Self { checked: known.get("global").and_then(|global| global.checked), ..Self::default() }
    }

    /// Whether nothing of the directory is left to watch.
    pub(super) fn is_empty(&self) -> bool {
        self.version_born.is_none() && self.files.is_empty()
    }

    /// Whether the note would hold the same for both. `Arc` recognizes a reused listing without comparing its files.
    pub(super) fn is_stored_like(&self, other: &Self) -> bool {
        self.version_born == other.version_born && self.files == other.files && self.checked == other.checked
    }

    /// The birth time of a file, or 0 if it is unknown.
    pub(super) fn birth_of(&self, file: &str) -> u128 {
        self.files.get(file).copied().unwrap_or_default()
    }

    /// The files of `known` that are missing, or that were created again.
    pub(super) fn vanished_since(&self, known: &Self) -> BTreeSet<String> {
        let mut vanished = BTreeSet::new();
        if self.files == known.files {
            return vanished;
        }
        let is_database_renewed = self.version_born.is_some() && self.version_born != known.version_born;
        for (file, born_before) in known.files.iter() {
            let has_vanished = match self.files.get(file) {
                None => true,
                Some(born_now) => born_now != born_before && !is_database_renewed,
            };
            if has_vanished {
                vanished.insert(file.clone());
            }
        }
        vanished
    }

    /// The check of `before`, if a file was created or deleted after it. Such a file may be in neither listing.
    pub(super) fn outdated_check(&self, before: &Self) -> Option<Checked> {
        let last = before.checked?;
        let current = self.checked?;
        if current.modified == last.modified { None } else { Some(last) }
    }

    /// Keeps the check of `before`, if it has one, because this listing is not compared with the catalog's new rows.
    pub(super) fn inherit_check(&mut self, before: &Self) {
        self.checked = before.checked.or(self.checked);
    }

    /// Undoes a check that has failed, so that the next call repeats both the listing and the check.
    pub(super) fn revert_check(&mut self, before: &Self) {
        self.checked = before.checked;
        self.changed = None;
    }

    /// Lists missing files as they were `before`. The listing then differs from the directory, and cannot be reused.
    pub(super) fn keep_missing(&mut self, missing: &BTreeSet<String>, before: &Self) {
        for file in missing {
            Arc::make_mut(&mut self.files).insert(file.clone(), before.birth_of(file));
            self.changed = None;
        }
    }
}

/// Lists all directories of relations, reusing the listings of `known` that are still valid.
pub(super) fn list(data: &Path, version: u32, known: &Inventory, oldest_running_xid: u32) -> Inventory {
    let mut inventory = Inventory::new();
    for path in directories(data, version) {
        let listing = Listing::read(&data.join(&path), known.get(&path), oldest_running_xid);
        inventory.insert(path, listing);
    }
    // All databases take their file numbers from one counter.
    let highest_file = inventory.values().map(|listing| listing.highest_file).max().unwrap_or_default();
    for checked in inventory.values_mut().filter_map(|listing| listing.checked.as_mut()) {
        checked.highest_file = highest_file;
    }
    inventory
}

/// The directories of relations, relative to the data directory.
pub(in crate::replica::postgresql) fn directories(data: &Path, version: u32) -> impl Iterator<Item = String> {
    let in_base = names(&data.join("base")).into_iter().map(|database| format!("base/{database}"));
    let all = in_base.chain(["global".to_owned()]).chain(locations::databases_in_tablespaces(data, version));
    all.filter(|path| identify(path).is_some())
}

/// The OIDs of the tablespace and the database that a directory belongs to.
pub(super) fn identify(path: &str) -> Option<(u32, u32)> {
    match path.split('/').collect::<Vec<_>>()[..] {
        ["global"] => Some((GLOBAL_TABLESPACE, 0)),
        ["base", database] => Some((DEFAULT_TABLESPACE, database.parse().ok()?)),
        ["pg_tblspc", tablespace, _, database] => Some((tablespace.parse().ok()?, database.parse().ok()?)),
        _ => None,
    }
}

/// The birth time of each segment of each main fork. PostgreSQL empties the segments of a relation that shrinks, but does not
/// delete them.
fn main_forks(directory: &Path) -> BTreeMap<String, u128> {
    let segments = names(directory).into_iter().filter(|name| file_number(name).is_some());
    segments.filter_map(|name| born(&directory.join(&name)).map(|at| (name, at))).collect()
}

/// The relation's file number, if the name is that of a main fork, such as `16384` or `16384.1`.
pub(super) fn file_number(name: &str) -> Option<u32> {
    let (file, segment) = name.split_once('.').unwrap_or((name, "0"));
    segment.parse::<u32>().ok().and(file.parse().ok())
}

/// The birth time of a file, or 0 if the filesystem has none. None if the file cannot be found.
pub(super) fn born(path: &Path) -> Option<u128> {
    Some(birth_time(&fs::metadata(path).ok()?).unwrap_or_default())
}

/// Whether a change time is so old that any further change must give a different one.
fn is_settled(seconds: i64) -> bool {
    seconds.unsigned_abs() + SETTLED_AFTER_SECONDS <= wall_now().0 / 1000
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_directory_is_listed_again_only_if_it_may_have_changed() {
        let directory = tempfile::tempdir().unwrap();
        let read = |known: Option<&Listing>| Listing::read(directory.path(), known, 0);
        fs::write(directory.path().join("16384"), "").unwrap();
        let first = read(None);
        let metadata = fs::metadata(directory.path()).unwrap();
        let settled = Listing { changed: Some((metadata.ctime(), metadata.ctime_nsec())), ..first.clone() };
        assert!(Arc::ptr_eq(&read(Some(&settled)).files, &first.files));

        fs::remove_file(directory.path().join("16384")).unwrap();
        fs::File::open(directory.path()).unwrap().set_modified(metadata.modified().unwrap()).unwrap();
        let earlier = Listing { changed: Some((metadata.ctime() - 1, 0)), ..first.clone() };
        for known in [&first, &earlier] {
            assert_eq!(read(Some(known)).vanished_since(known), ["16384".to_owned()].into());
        }
    }
}
