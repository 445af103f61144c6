//! Detects relation files that were deleted by something other than the server.
//!
//! PostgreSQL removes a file only after the commit that drops it. A file that has vanished is therefore lost if a later query still
//! finds it in the catalog. Only vanished files are looked up, so an old gap that every copy shares causes no failover.
//!
//! Replay recreates a missing file with empty pages, so a file with a new birth time has vanished too.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use serde::{Deserialize, Serialize};
use tokio::task::spawn_blocking;

use super::config::literal;
use super::directory::{Directory, birth_time, names, remove, replace};
use super::installation::Installation;
use super::locations;
use super::sql::{Link, QUICK};

/// In the work directory.
const INVENTORY: &str = "relations";
/// In the data directory, where a replica can read it. Its lines are a lost file and its birth time. Backups skip names with this prefix.
pub(super) const LOST: &str = "pgsql_tmp.lost";
const DEFAULT_TABLESPACE: u32 = 1663;
const GLOBAL_TABLESPACE: u32 = 1664;

/// The directories of relations, relative to the data directory.
type Inventory = BTreeMap<String, Listing>;

#[derive(Clone, Default, PartialEq, Serialize, Deserialize)]
struct Listing {
    /// Of `PG_VERSION`. It changes if replay copies a whole database again, which renews every file.
    version_born: Option<u128>,
    /// The birth time by file number, or 0 if the filesystem has none.
    files: BTreeMap<u32, u128>,
}

impl Listing {
    fn vanished_since(&self, known: &Self) -> BTreeSet<u32> {
        let is_renewed = self.version_born.is_some() && self.version_born != known.version_born;
        let is_gone = |file, born| self.files.get(file).is_none_or(|current| current != born && !is_renewed);
        known.files.iter().filter(|(file, born)| is_gone(*file, *born)).map(|(file, _)| *file).collect()
    }
}

fn born(path: &Path) -> Option<u128> {
    Some(birth_time(&fs::metadata(path).ok()?).unwrap_or_default())
}

/// The file that `verify` found to be lost, unless the original has returned.
pub(super) fn lost(data: &Path) -> Option<PathBuf> {
    let text = fs::read_to_string(data.join(LOST)).ok()?;
    let (path, original) = text.split_once('\n')?;
    let path = data.join(path);
    (born(&path) != original.parse().ok()).then_some(path)
}

/// Accepts the files as they are.
pub(super) fn forget(directory: &Directory) -> Result<()> {
    directory.remove_note(INVENTORY)?;
    remove(&directory.data.join(LOST))
}

/// Looks up the files that have vanished since the last call, and records a lost one.
pub(super) async fn verify(site: &Installation, link: &mut Link) -> Result<()> {
    let directory = site.directory.clone();
    let version = site.version;
    let read = move || (directory.note(INVENTORY).unwrap_or_default(), list(&directory.data, version));
    let (known, mut current): (Inventory, Inventory) = spawn_blocking(read).await?;
    let mut lost = None;
    let mut is_complete = true;
    for (path, listing) in &known {
        let mut vanished = current.get(path).unwrap_or(&Listing::default()).vanished_since(listing);
        if vanished.is_empty() {
            continue;
        }
        match still_in_catalog(&site.directory.data, link, path, &vanished).await {
            Ok(listed) => {
                vanished = listed;
                lost = lost.or(vanished.first().map(|file| format!("{path}/{file}\n{}", listing.files[file])));
            }
            // The next call tries again. A database that refuses connections is reported separately.
            Err(_) => is_complete = false,
        }
        for file in vanished {
            current.entry(path.clone()).or_default().files.insert(file, listing.files[&file]);
        }
    }
    let directory = site.directory.clone();
    let record = move || {
        match lost {
            Some(file) => replace(&directory.data.join(LOST), file)?,
            None if is_complete => remove(&directory.data.join(LOST))?,
            None => {}
        }
        // Otherwise crash recovery could rightly create a listed file again.
        for (path, _) in current.iter().filter(|(path, listing)| known.get(*path) != Some(listing)) {
            let _ = fs::File::open(directory.data.join(path)).and_then(|changed| changed.sync_all());
        }
        if current == known { Ok(()) } else { directory.write_note(INVENTORY, &current) }
    };
    spawn_blocking(record).await?
}

/// Lists the first segment of each main fork. Later segments come and go with the size of the relation.
fn list(data: &Path, version: u32) -> Inventory {
    let in_base = names(&data.join("base")).into_iter().map(|database| format!("base/{database}"));
    let all = in_base.chain(["global".to_owned()]).chain(locations::databases_in_tablespaces(data, version));
    let mut inventory = Inventory::new();
    for path in all.filter(|path| identify(path).is_some()) {
        let directory = data.join(&path);
        let file = |name: &String| Some((name.parse().ok()?, born(&directory.join(name))?));
        let files = names(&directory).iter().filter_map(file).collect();
        inventory.insert(path, Listing { version_born: born(&directory.join("PG_VERSION")), files });
    }
    inventory
}

/// The OIDs of the tablespace and the database that a directory belongs to.
fn identify(path: &str) -> Option<(u32, u32)> {
    match path.split('/').collect::<Vec<_>>()[..] {
        ["global"] => Some((GLOBAL_TABLESPACE, 0)),
        ["base", database] => Some((DEFAULT_TABLESPACE, database.parse().ok()?)),
        ["pg_tblspc", tablespace, _, database] => Some((tablespace.parse().ok()?, database.parse().ok()?)),
        _ => None,
    }
}

async fn still_in_catalog(data: &Path, link: &mut Link, path: &str, files: &BTreeSet<u32>) -> Result<BTreeSet<u32>> {
    let Some((tablespace, database)) = identify(path) else { return Ok(BTreeSet::new()) };
    // Read before the catalog, like the other files. Without this file, the database admits no session to ask.
    let has_version = data.join(path).join("PG_VERSION").exists();
    // `DROP DATABASE` sets the limit to -2 before it removes the files.
    let describe = format!(
        "SELECT concat_ws(' ', encode(namesend(datname), 'hex'), dattablespace = {tablespace}, datallowconn)
        FROM pg_database WHERE (oid = {database} OR {database} = 0 AND datname = current_database()) AND datconnlimit <> -2"
    );
    let row = link.execute(&describe, QUICK).await?;
    let name = match row.split(' ').collect::<Vec<_>>()[..] {
        [_, "t", _] if !has_version => return Ok(files.clone()),
        [name, _, "t"] => String::from_utf8(hex::decode(name)?)?,
        _ => return Ok(BTreeSet::new()),
    };
    let numbers: Vec<String> = files.iter().map(u32::to_string).collect();
    // A replica has no files for unlogged tables, and an extension's access method may use none. The lookup finds some system
    // catalogs under any tablespace, so the path is compared too.
    let select = format!(
        "SELECT string_agg(file::text, ' ') FROM unnest('{{{}}}'::oid[]) file
        JOIN pg_class ON pg_class.oid = pg_filenode_relation({tablespace}, file)
        WHERE relpersistence = 'p' AND relam < 16384 AND pg_relation_filepath(pg_class.oid) = E{} || '/' || file",
        numbers.join(","),
        literal(path)
    );
    let listed = link.to_database(&name).execute(&select, QUICK).await?;
    Ok(listed.split_whitespace().filter_map(|file| file.parse().ok()).collect())
}
