//! Asks a server which relation files it needs.

use std::collections::BTreeSet;
use std::path::Path;

use anyhow::Result;
use itertools::Itertools;

use super::inventory::{Checked, file_number, identify};
use crate::replica::postgresql::config::literal;
use crate::replica::postgresql::sql::{Link, QUICK};

const OLDEST_RUNNING_XID: &str = "SELECT txid_snapshot_xmin(txid_current_snapshot()) % 4294967296";

/// How the catalog of a directory's database can be read.
enum Access {
    /// Through the existing link.
    Connected,
    /// Through a new link to the database of this name.
    Connect(String),
    /// The database exists, but has lost its `PG_VERSION` and therefore admits no session.
    Broken,
    /// The database was dropped, or does not allow connections.
    Unavailable,
}

/// No older transaction can still create a relation.
pub(super) async fn oldest_running_xid(link: &mut Link) -> Result<u32> {
    Ok(link.execute(OLDEST_RUNNING_XID, QUICK).await?.parse()?)
}

/// The vanished files that the catalog still lists, and the missing files of the relations that are newer than `since`.
pub(super) async fn needed_files(
    data: &Path,
    link: &mut Link,
    path: &str,
    vanished: &BTreeSet<String>,
    since: Option<Checked>,
) -> Result<BTreeSet<String>> {
    let Some((tablespace, database)) = identify(path) else { return Ok(BTreeSet::new()) };
    // Read before the catalog, like the other files.
    let has_version = data.join(path).join("PG_VERSION").exists();
    let mut other_link = match find_access(link, tablespace, database, has_version).await? {
        Access::Connected => None,
        Access::Connect(name) => Some(link.to_database(&name)),
        Access::Broken => return Ok(vanished.clone()),
        Access::Unavailable => return Ok(BTreeSet::new()),
    };
    let link = other_link.as_mut().unwrap_or(link);

    let mut suspects = vanished.clone();
    if let Some(since) = since {
        suspects.extend(missing_new_files(link, path, since).await?);
    }
    if suspects.is_empty() {
        return Ok(suspects);
    }
    // A second query, with a newer snapshot, excludes a relation that was dropped during the first.
    let listed = listed_numbers(link, path, tablespace, &suspects).await?;
    suspects.retain(|name| file_number(name).is_some_and(|file| listed.contains(&file)));
    Ok(suspects)
}

/// Whether the file `name` in `path` belongs to an index whose concurrent build is still running, or has failed.
pub(super) async fn is_unbuilt_index(link: &mut Link, path: &str, name: &str) -> Result<bool> {
    let Some(((tablespace, database), file)) = identify(path).zip(file_number(name)) else { return Ok(false) };
    let select =
        format!("SELECT indisready FROM pg_index WHERE indexrelid = pg_filenode_relation({tablespace}, '{file}')");
    let is_ready = match find_access(link, tablespace, database, true).await? {
        Access::Connected => link.execute(&select, QUICK).await?,
        Access::Connect(name) => link.to_database(&name).execute(&select, QUICK).await?,
        Access::Broken | Access::Unavailable => return Ok(false),
    };
    Ok(is_ready == "f")
}

/// Looks up a database by its OID. 0 stands for the shared catalogs, which every database can read.
async fn find_access(link: &mut Link, tablespace: u32, database: u32, has_version: bool) -> Result<Access> {
    // `DROP DATABASE` sets the limit to -2 before it removes the files.
    let describe = format!(
        "SELECT concat_ws(' ', encode(namesend(datname), 'hex'), dattablespace = {tablespace}, datallowconn,
            datname = current_database())
        FROM pg_database WHERE (oid = {database} OR {database} = 0 AND datname = current_database()) AND datconnlimit <> -2"
    );
    let row = link.execute(&describe, QUICK).await?;
    let [hex_name, is_default_tablespace, allows_connections, is_current] = row.split(' ').collect::<Vec<_>>()[..]
    else {
        return Ok(Access::Unavailable);
    };
    if is_default_tablespace == "t" && !has_version {
        return Ok(Access::Broken);
    }
    if is_current == "t" {
        return Ok(Access::Connected);
    }
    if allows_connections == "t" {
        return Ok(Access::Connect(String::from_utf8(hex::decode(hex_name)?)?));
    }
    Ok(Access::Unavailable)
}

/// The files in `path` that do not exist, of the relations that were created after `since`.
async fn missing_new_files(link: &mut Link, path: &str, since: Checked) -> Result<Vec<String>> {
    let Checked { oldest_running_xid, highest_file, .. } = since;
    let select = format!(
        "SELECT string_agg(relfilenode::text, ' ') FROM pg_class
            WHERE relfilenode > '{highest_file}' AND age(xmin) <= age('{oldest_running_xid}'::xid) AND {}
            AND pg_stat_file(pg_relation_filepath(oid), true) IS NULL",
        is_stored_in(path, "relfilenode")
    );
    Ok(link.execute(&select, QUICK).await?.split_whitespace().map(str::to_owned).collect())
}

/// The file numbers of those `files` in `path` that belong to a relation.
async fn listed_numbers(
    link: &mut Link,
    path: &str,
    tablespace: u32,
    files: &BTreeSet<String>,
) -> Result<BTreeSet<u32>> {
    let numbers = files.iter().filter_map(|name| file_number(name)).join(",");
    let select = format!(
        "SELECT string_agg(file::text, ' ') FROM unnest('{{{numbers}}}'::oid[]) file
        JOIN pg_class ON pg_class.oid = pg_filenode_relation({tablespace}, file) WHERE {}",
        is_stored_in(path, "file")
    );
    Ok(link.execute(&select, QUICK).await?.split_whitespace().filter_map(file_number).collect())
}

/// Whether the server has data in one of these files, which are relative to its data directory.
pub(super) async fn has_content_in_any(link: &mut Link, paths: &[String]) -> Result<bool> {
    let paths = paths.iter().map(|path| format!("E{}", literal(path))).join(",");
    // A dropped relation's file is empty until the next checkpoint removes it.
    let select =
        format!("SELECT bool_or((pg_stat_file(path, true)).size > 0) FROM unnest(ARRAY[{paths}]::text[]) path");
    Ok(link.execute(&select, QUICK).await? == "t")
}

/// A condition on `pg_class`. A replica has no files for unlogged tables, and an extension's access method may use none.
/// `pg_filenode_relation` finds some system catalogs under any tablespace, so the path is compared too.
fn is_stored_in(path: &str, file: &str) -> String {
    format!(
        "relpersistence = 'p' AND relam < 16384 AND pg_relation_filepath(pg_class.oid) = E{} || '/' || {file}",
        literal(path)
    )
}
