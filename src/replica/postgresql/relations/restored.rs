//! Extends the check of relation files to an adopted copy, for which no earlier inventory says what should exist (R21).
//!
//! Two sources replace it. The primary's files show what is missing now. The catalog shows which relations predate the backup,
//! because replay silently creates a missing file as soon as it changes one of its pages.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::ops::RangeInclusive;
use std::path::Path;

use anyhow::{Context, Result};
use itertools::Itertools;

use super::catalog;
use super::inventory::{directories, file_number};
use crate::replica::postgresql::config::literal;
use crate::replica::postgresql::directory::{Directory, names};
use crate::replica::postgresql::installation::TOOL_LIMIT;
use crate::replica::postgresql::locations::{databases_behind, mapped_links};
use crate::replica::postgresql::sql::Link;

/// The relations that have a first segment, by directory.
pub(in crate::replica::postgresql) type FileNumbers = BTreeMap<String, BTreeSet<u32>>;

const PAGE_BYTES: u64 = 8192;
/// The WAL begins after its first segment, which has at least 1 MB. A page with a lower position has a placeholder.
const FIRST_WAL_POSITION: u64 = 1 << 20;
/// Each segment of a main fork, with its size. Unlogged tables, which have an init fork, are not replicated.
const PRIMARY_FILES: &str = "WITH directories(directory) AS (
        SELECT 'global' UNION ALL SELECT 'base/' || name FROM pg_ls_dir('base', true, false) name WHERE name ~ '^[0-9]+$'
        UNION ALL SELECT concat_ws('/', 'pg_tblspc', space, version, name)
        FROM pg_ls_dir('pg_tblspc', true, false) space, pg_ls_dir('pg_tblspc/' || space, true, false) version,
            LATERAL (SELECT pg_ls_dir(concat_ws('/', 'pg_tblspc', space, version), true, false) AS name
                WHERE version LIKE 'PG\\_' || current_setting('server_version_num')::int / 10000 || '\\_%') names
        WHERE name ~ '^[0-9]+$')
    SELECT string_agg(directory || '/' || name || ' ' || (pg_stat_file(directory || '/' || name, true)).size, ' ')
    FROM directories, pg_ls_dir(directory, true, false) name
    WHERE CASE WHEN name ~ '^[0-9]+(\\.[0-9]+)?$'
        THEN (pg_stat_file(directory || '/' || split_part(name, '.', 1) || '_init', true)).size IS NULL END";

pub(in crate::replica::postgresql) fn list(directory: &Directory) -> Result<FileNumbers> {
    let data = &directory.data;
    let version = fs::read_to_string(data.join("PG_VERSION"))?.trim().parse()?;
    let numbers = |real: &Path| names(real).iter().filter_map(|name| name.parse().ok()).collect();
    let mut files = FileNumbers::new();
    for path in directories(data, version) {
        files.insert(path.clone(), numbers(&data.join(path)));
    }
    for (path, real) in databases_behind(&mapped_links(data), version) {
        files.insert(path, numbers(&real));
    }
    Ok(files)
}

/// A file that `files` lacks, although it was created before the transaction `xid`.
pub(in crate::replica::postgresql) async fn find_missing_at_adoption(
    own: &mut Link,
    files: &FileNumbers,
    xid: u32,
) -> Result<Option<String>> {
    // The age of a frozen row can have wrapped around.
    let is_older = format!("age(xmin) NOT BETWEEN 0 AND age('{xid}'::xid)");
    let databases = format!(
        "SELECT string_agg(concat_ws(' ', encode(namesend(datname), 'hex'), {is_older}), ' ') FROM pg_database
        WHERE datallowconn AND datconnlimit <> -2"
    );
    for (name, is_unchanged) in own.execute(&databases, TOOL_LIMIT).await?.split_whitespace().tuples() {
        let name = String::from_utf8(hex::decode(name)?)?;
        let is_unchanged = is_unchanged == "t";
        let paths = own.to_database(&name).execute(&older_files(&is_older, is_unchanged), TOOL_LIMIT).await;
        let paths = paths.with_context(|| format!("cannot check the files of the database '{name}'"))?;
        // A database whose row has changed may have moved to another tablespace.
        let is_expected = |path: &str| {
            is_unchanged || path.rsplit_once('/').is_some_and(|(directory, _)| files.contains_key(directory))
        };
        if let Some(path) = paths.split_whitespace().find(|path| is_expected(path) && !is_listed(files, path)) {
            return Ok(Some(path.to_owned()));
        }
    }
    Ok(None)
}

/// The query for the files that are certain to predate the rows for which `is_older` is false.
///
/// A `GRANT` or `ALTER` renews a row, so a new row proves nothing. Two more facts outlast that: a relation's first file is as old as
/// its columns, and file numbers and the OIDs of databases come from one counter, which only rises until it wraps around. A new
/// database has the old rows of its template. A mapped catalog, whose `relfilenode` is 0, can get a new file without a new row.
fn older_files(is_older: &str, is_database_older: bool) -> String {
    format!(
        "WITH older AS (SELECT CASE WHEN max(relfilenode) < (pg_control_checkpoint()).next_oid THEN max(relfilenode) END AS highest
            FROM pg_class WHERE {is_older})
        SELECT string_agg(pg_relation_filepath(oid), ' ') FROM pg_class, older
        WHERE relpersistence = 'p' AND relam < 16384 AND relfilenode <> 0
        AND ({is_older} OR relfilenode < highest
            OR relfilenode = oid AND EXISTS (SELECT FROM pg_attribute WHERE attrelid = pg_class.oid AND {is_older}))
        AND ({is_database_older}
            OR EXISTS (SELECT FROM pg_database WHERE datname = current_database() AND (oid < 16384 OR oid < highest)))"
    )
}

fn is_listed(files: &FileNumbers, path: &str) -> bool {
    let Some((directory, name)) = path.rsplit_once('/') else { return false };
    files.get(directory).zip(file_number(name)).is_some_and(|(numbers, number)| numbers.contains(&number))
}

/// A file that is missing or too short, although the copy has replayed the WAL up to `replayed`.
pub(in crate::replica::postgresql) async fn find_missing_now(
    data: &Path,
    own: &mut Link,
    primary: &mut Link,
    replayed: u64,
) -> Result<Option<String>> {
    let listing = primary.execute(PRIMARY_FILES, TOOL_LIMIT).await?;
    let mut suspects: BTreeMap<&str, BTreeSet<String>> = BTreeMap::new();
    for (path, size) in listing.split_whitespace().tuples() {
        let (directory, name) = path.rsplit_once('/').context("the primary has listed an invalid path")?;
        if is_short(data, primary, path, size.parse()?, 1..=replayed).await? {
            suspects.entry(directory).or_default().insert(name.to_owned());
        }
    }
    // The catalog excludes a relation that is newer than `replayed`, and one that has been dropped.
    for (directory, names) in suspects {
        for name in catalog::needed_files(data, own, directory, &names, None).await? {
            let path = format!("{directory}/{name}");
            // A GiST build gives its pages the position 1, and logs them later or, if it fails, never. They can keep that position
            // once they are logged, so it counts for a finished index.
            let first = if catalog::is_unbuilt_index(own, directory, &name).await? { FIRST_WAL_POSITION } else { 1 };
            // Replay may have created the file in the meantime.
            if is_short(data, primary, &path, u64::MAX, first..=replayed).await? {
                return Ok(Some(path));
            }
        }
    }
    Ok(None)
}

/// A primary extends files with empty pages that no WAL describes, so a longer file proves nothing. The first extra page does, if
/// its position is among those that the copy has `replayed`.
async fn is_short(
    data: &Path,
    primary: &mut Link,
    path: &str,
    size_on_primary: u64,
    replayed: RangeInclusive<u64>,
) -> Result<bool> {
    let is_first_segment = !path.rsplit('/').next().is_some_and(|name| name.contains('.'));
    let size = match fs::metadata(data.join(path)) {
        Ok(metadata) => metadata.len() / PAGE_BYTES * PAGE_BYTES,
        Err(_) if is_first_segment => return Ok(true),
        Err(_) => 0,
    };
    if size >= size_on_primary {
        return Ok(false);
    }
    let header = format!("SELECT encode(pg_read_binary_file(E{}, {size}, 8, true), 'hex')", literal(path));
    let header = hex::decode(primary.execute(&header, TOOL_LIMIT).await?)?;
    Ok(page_position(&header).is_some_and(|position| replayed.contains(&position)))
}

/// The position of the last WAL record that has changed a page.
fn page_position(header: &[u8]) -> Option<u64> {
    let (high, low) = header.split_first_chunk()?;
    Some(u64::from(u32::from_ne_bytes(*high)) << 32 | u64::from(u32::from_ne_bytes(*low.first_chunk()?)))
}
