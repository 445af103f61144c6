//! Detects relation files that were deleted by something other than the server.
//!
//! PostgreSQL removes a file only after the commit that drops it. A file that has vanished is therefore lost if a later query still
//! finds it in the catalog. Only vanished files are looked up, so an old gap that every copy shares causes no failover.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use anyhow::Result;
use tokio::task::spawn_blocking;

use super::config::literal;
use super::directory::{Directory, names, remove, replace};
use super::installation::Installation;
use super::locations;
use super::sql::{Link, QUICK};

/// In the work directory.
const INVENTORY: &str = "relations";
/// In the data directory, where a replica can read it. It names a lost file. Backups skip names with this prefix.
pub(super) const LOST: &str = "pgsql_tmp.lost";
const DEFAULT_TABLESPACE: u32 = 1663;

/// The file numbers in each database's directories, which are relative to the data directory.
type Inventory = BTreeMap<String, BTreeSet<u32>>;

/// The file that `verify` found to be lost, unless it has been restored.
pub(super) fn lost(data: &Path) -> Option<PathBuf> {
    let path = data.join(fs::read_to_string(data.join(LOST)).ok()?);
    (!path.exists()).then_some(path)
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
    for (path, files) in &known {
        let mut vanished = files - current.get(path).unwrap_or(&BTreeSet::new());
        if vanished.is_empty() {
            continue;
        }
        match still_in_catalog(&site.directory.data, link, path, &vanished).await {
            Ok(listed) => {
                vanished = listed;
                lost = lost.or(vanished.first().map(|file| format!("{path}/{file}")));
            }
            // The next call tries again. A database that refuses connections is reported separately.
            Err(_) => is_complete = false,
        }
        if !vanished.is_empty() {
            current.entry(path.clone()).or_default().append(&mut vanished);
        }
    }
    let directory = site.directory.clone();
    let record = move || {
        match lost {
            Some(file) => replace(&directory.data.join(LOST), file)?,
            None if is_complete => remove(&directory.data.join(LOST))?,
            None => {}
        }
        if current == known { Ok(()) } else { directory.write_note(INVENTORY, &current) }
    };
    spawn_blocking(record).await?
}

/// Lists the first segment of each main fork. Later segments come and go with the size of the relation.
fn list(data: &Path, version: u32) -> Inventory {
    let in_base = names(&data.join("base")).into_iter().map(|database| format!("base/{database}"));
    let mut inventory = Inventory::new();
    for path in in_base.chain(locations::databases_in_tablespaces(data, version)) {
        if identify(&path).is_some() {
            let files = names(&data.join(&path)).iter().filter_map(|name| name.parse().ok()).collect();
            inventory.insert(path, files);
        }
    }
    inventory
}

/// The OIDs of the tablespace and the database that a directory belongs to.
fn identify(path: &str) -> Option<(u32, u32)> {
    match path.split('/').collect::<Vec<_>>()[..] {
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
        FROM pg_database WHERE oid = {database} AND datconnlimit <> -2"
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
    // The number may have been reused since the directory was read.
    let is_absent = |file: &&str| !data.join(path).join(file).exists();
    Ok(listed.split_whitespace().filter(is_absent).filter_map(|file| file.parse().ok()).collect())
}
