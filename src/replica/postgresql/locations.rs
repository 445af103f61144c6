//! The directories outside the data directory: a separate WAL disk, and tablespaces.
//!
//! Each can be a mount point, so a clone is written to a subdirectory, and the contents are exchanged once it is complete.

use std::collections::BTreeMap;
use std::fs;
use std::os::unix::fs::{MetadataExt, symlink};
use std::path::{Path, PathBuf};

use anyhow::{Context, Result, ensure};

use super::directory::{Directory, birth_time, names, remove_all, sync_parent};
use super::wal::is_segment_name;
use super::{relations, write_monitor};

/// The links in a data directory, such as `pg_tblspc/16384`, with their targets.
pub(super) type Links = BTreeMap<String, PathBuf>;

pub(super) const WAL: &str = "pg_wal";
/// Backups and `pg_rewind` copy nothing with this prefix.
const IGNORED: &str = "pgsql_tmp";
const STAGE: &str = "pgsql_tmp.new";
/// In the work directory, so that the locations are still known after the data directory is wiped.
const NOTE: &str = "locations";
/// In the work directory: the identity of each tablespace, so that an emptied or restored one is not taken for the original (R2).
const IDENTITIES: &str = "tablespaces";

/// A tablespace without permanent relations has none. It may be on a disk that every boot empties.
type Identities = BTreeMap<String, Option<String>>;

/// Why a copy is not whole.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Defect {
    #[error("the data directory {} was replaced or restored, so it may be outdated or incomplete", .0.display())]
    ReplacedData(PathBuf),
    #[error("the WAL directory {} is empty or missing", .0.display())]
    NoWal(PathBuf),
    #[error("the tablespace {} is empty or missing", .0.display())]
    NoTablespace(PathBuf),
    #[error("the tablespace {} was replaced, so it may be outdated", .0.display())]
    ReplacedTablespace(PathBuf),
    #[error("the file {} was deleted or replaced, but the database still needs it", .0.display())]
    LostFile(PathBuf),
    #[error("the file {} was overwritten by another program", .0.display())]
    OverwrittenFile(PathBuf),
}

impl Defect {
    /// The write may have been harmless, so the last primary may run with this defect while no standby can take over.
    pub(super) fn is_overwrite(&self) -> bool {
        matches!(self, Self::OverwrittenFile(_))
    }
}

pub(super) fn links(data: &Path) -> Links {
    let tablespaces = names(&data.join("pg_tblspc")).into_iter().map(|oid| format!("pg_tblspc/{oid}"));
    let link = |name: String| {
        let path = data.join(&name);
        Some((name, path.parent()?.join(fs::read_link(&path).ok()?)))
    };
    tablespaces.chain([WAL.to_owned()]).filter_map(link).collect()
}

/// The links that PostgreSQL creates, or replaces, when it first starts a backup. A tar backup has these instead of real ones.
pub(super) fn mapped_links(data: &Path) -> Links {
    if !data.join("backup_label").exists() {
        return Links::new();
    }
    parse_tablespace_map(&fs::read(data.join("tablespace_map")).unwrap_or_default())
}

/// Each line has an OID, a space and a path. A backslash escapes the next byte.
fn parse_tablespace_map(map: &[u8]) -> Links {
    let mut links = Links::new();
    let mut line = Vec::new();
    let mut bytes = map.iter().copied();
    while let Some(byte) = bytes.next() {
        match byte {
            b'\\' => line.extend(bytes.next()),
            b'\n' | b'\r' => {
                if let Some((oid, path)) = String::from_utf8_lossy(&line).split_once(' ') {
                    links.insert(format!("pg_tblspc/{oid}"), PathBuf::from(path));
                }
                line.clear();
            }
            _ => line.push(byte),
        }
    }
    links
}

/// Records the locations, and the identities of new tablespaces. A server must have been running on the copy, or be about to.
pub(super) fn remember(directory: &Directory, version: u32) -> Result<()> {
    let links = links(&directory.data);
    let known: Identities = directory.note(IDENTITIES).unwrap_or_default();
    let mut identities = Identities::new();
    for (link, location) in links.iter().filter(|(link, _)| *link != WAL) {
        let found = version_directory(location, version);
        let entry = match (known.get(link).cloned(), found) {
            // `DROP DATABASE` can leave a tablespace empty.
            (Some(known), Some(found)) if known == identity(&found) && names(&found).is_empty() => Some(None),
            (None | Some(None), Some(found)) => match identity(&found) {
                Some(identity) if has_relations(&found) => Some(Some(identity)),
                Some(_) | None => Some(None),
            },
            (known, _) => known,
        };
        identities.extend(entry.map(|entry| (link.clone(), entry)));
    }
    directory.write_note(IDENTITIES, &identities)?;
    directory.write_note(NOTE, &links)
}

/// Accepts the tablespaces and the relation files as they are.
pub(super) fn forget_identities(directory: &Directory) -> Result<()> {
    relations::forget(directory)?;
    let Some(mut known) = directory.note::<Identities>(IDENTITIES) else { return Ok(()) };
    known.retain(|_, identity| identity.is_none());
    directory.write_note(IDENTITIES, &known)
}

fn version_directory(tablespace: &Path, version: u32) -> Option<PathBuf> {
    Some(tablespace.join(contents("", tablespace, version).pop()?))
}

fn has_relations(version_directory: &Path) -> bool {
    names(version_directory).iter().any(|database| database_has_relations(&version_directory.join(database)))
}

/// The files of temporary tables and sorts begin with a letter.
fn database_has_relations(directory: &Path) -> bool {
    let mut files = fs::read_dir(directory).into_iter().flatten().flatten();
    files.any(|file| file.file_name().as_encoded_bytes().first().is_some_and(u8::is_ascii_digit))
}

/// The directories in tablespaces that hold a database's relations, relative to the data directory.
pub(super) fn databases_in_tablespaces(data: &Path, version: u32) -> Vec<String> {
    databases_behind(&links(data), version).into_iter().map(|(relative, _)| relative).collect()
}

/// The directories behind `links` that hold a database's relations: each one's path in the data directory, and its real path.
pub(super) fn databases_behind(links: &Links, version: u32) -> Vec<(String, PathBuf)> {
    let mut directories = Vec::new();
    for (link, location) in links.iter().filter(|(link, _)| *link != WAL) {
        for name in contents(link, location, version) {
            for database in names(&location.join(&name)) {
                directories.push((format!("{link}/{name}/{database}"), location.join(&name).join(database)));
            }
        }
    }
    directories.retain(|(_, real)| database_has_relations(real));
    directories
}

/// Inodes of directories are not stable on every filesystem, so they count only if there is no birth time.
fn identity(directory: &Path) -> Option<String> {
    let metadata = fs::metadata(directory).ok()?;
    Some(birth_time(&metadata).map_or_else(|| metadata.ino().to_string(), |born| born.to_string()))
}

/// PostgreSQL starts without a tablespace's files, and fails only when one is read.
pub(super) fn defect(directory: &Directory, version: u32) -> Option<Defect> {
    let data = &directory.data;
    // The programs of another major version cannot start the data at all.
    let is_own_version =
        fs::read_to_string(data.join("PG_VERSION")).is_ok_and(|text| text.trim().parse() == Ok(version));
    if !is_own_version {
        return None;
    }
    let known: Identities = directory.note(IDENTITIES).unwrap_or_default();
    let mut links = links(data);
    links.extend(mapped_links(data));
    let wal = links.remove(WAL).unwrap_or_else(|| data.join(WAL));
    let mut entries = fs::read_dir(&wal).into_iter().flatten().flatten();
    // A backup may get its WAL from the archive.
    if !entries.any(|entry| is_segment_name(&entry.file_name().to_string_lossy()))
        && !data.join("backup_label").exists()
    {
        return Some(Defect::NoWal(wal));
    }
    let check = |(link, location): (String, PathBuf)| match (known.get(&link), version_directory(&location, version)) {
        (Some(None), _) | (None, Some(_)) => None,
        (_, None) => Some(Defect::NoTablespace(location)),
        (Some(_), Some(found)) if names(&found).is_empty() => Some(Defect::NoTablespace(location)),
        (Some(known), Some(found)) => (*known != identity(&found)).then_some(Defect::ReplacedTablespace(location)),
    };
    let missing = links.into_iter().find_map(check).or_else(|| relations::lost(data).map(Defect::LostFile));
    missing.or_else(|| write_monitor::overwritten(directory).map(Defect::OverwrittenFile))
}

/// Former contents that had to stay inside a location, where `pg_rewind` would delete them.
pub(super) fn kept_inside(data: &Path) -> Option<PathBuf> {
    let prefix = format!("{IGNORED}.old-");
    let mut locations = links(data).into_values();
    locations.find_map(|path| Some(path.join(names(&path).into_iter().find(|name| name.starts_with(&prefix))?)))
}

/// The entries of a location that a clone replaces. A tablespace can be shared with other major versions.
fn contents(link: &str, location: &Path, version: u32) -> Vec<String> {
    let mut entries = names(location);
    entries.retain(|name| match link {
        WAL => name != "lost+found" && !name.starts_with(IGNORED),
        _ => name.starts_with(&format!("PG_{version}_")),
    });
    entries
}

/// The locations of a clone.
pub(super) struct Layout {
    pub links: Links,
    version: u32,
}

impl Layout {
    /// Keeps this node's locations, and otherwise uses the primary's. Also returns the arguments for `pg_basebackup`.
    pub(super) fn plan(directory: &Directory, primary: &Links, version: u32) -> Result<(Self, Vec<String>)> {
        let mut own: Links = directory.note(NOTE).unwrap_or_default();
        own.extend(links(&directory.data));
        let mut layout = Self { links: Links::new(), version };
        let mut arguments = Vec::new();
        let mut wanted = primary.clone();
        wanted.extend(own.get(WAL).map(|location| (WAL.to_owned(), location.clone())));
        for (link, theirs) in wanted {
            let location = own.get(&link).unwrap_or(&theirs);
            let is_own = own.values().any(|known| known == location);
            let is_free = is_own || contents(&link, location, version).is_empty();
            let stage = location.join(STAGE);
            // Without the primary's WAL disk, the copy still works, and `doctor` reports the difference.
            if link == WAL && !is_own && !(is_free && fs::create_dir_all(&stage).is_ok()) {
                continue;
            }
            ensure!(is_free, "{} holds another database's files; move them away", location.display());
            fs::create_dir_all(&stage)
                .with_context(|| format!("the database's user cannot write {}", location.display()))?;
            let escaped = |path: &Path| path.display().to_string().replace('=', "\\=");
            arguments.push(match link.as_str() {
                WAL => format!("--waldir={}", stage.display()),
                _ => format!("--tablespace-mapping={}={}", escaped(&theirs), escaped(&stage)),
            });
            layout.links.insert(link, location.clone());
        }
        own.extend(layout.links.clone());
        directory.write_note(NOTE, &own)?;
        Ok((layout, arguments))
    }

    /// Removes a partial clone.
    pub(super) async fn clear(&self) -> Result<()> {
        for location in self.links.values() {
            remove_all(location.join(STAGE)).await?;
        }
        Ok(())
    }

    /// Exchanges the contents of each location, and points the links in `new` and `old` at their own.
    pub(super) fn install(&self, new: &Path, old: &Path, suffix: &str) -> Result<()> {
        for (link, location) in &self.links {
            let entries = contents(link, location, self.version);
            if !entries.is_empty() {
                let mut aside = location.with_added_extension(suffix);
                if move_entries(location, &entries, &aside).is_err() {
                    let _ = fs::remove_dir(&aside);
                    aside = location.join(format!("{IGNORED}.{suffix}"));
                    move_entries(location, &entries, &aside)?;
                }
                for (link, _) in links(old).iter().filter(|(_, target)| *target == location) {
                    relink(&old.join(link), &aside)?;
                }
            }
            let stage = location.join(STAGE);
            move_entries(&stage, &names(&stage), location)?;
            fs::remove_dir(&stage).and_then(|()| sync_parent(&stage))?;
            relink(&new.join(link), location)?;
        }
        Ok(())
    }
}

fn move_entries(from: &Path, entries: &[String], to: &Path) -> Result<()> {
    let moved = fs::create_dir_all(to)
        .and_then(|()| entries.iter().try_for_each(|name| fs::rename(from.join(name), to.join(name))));
    moved.with_context(|| format!("cannot move the contents of {} to {}", from.display(), to.display()))
}

fn relink(link: &Path, target: &Path) -> std::io::Result<()> {
    fs::remove_file(link)?;
    symlink(target, link)?;
    sync_parent(link)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_tablespace_map_may_have_spaces_and_escapes() {
        let links = parse_tablespace_map(b"1 /srv/a b\r\n2 /srv/c\\\nd\\\\e\n");
        let found: Vec<_> = links.iter().map(|(link, path)| (link.as_str(), path.to_str().unwrap())).collect();
        assert_eq!(found, [("pg_tblspc/1", "/srv/a b"), ("pg_tblspc/2", "/srv/c\nd\\e")]);
    }

    #[test]
    fn an_emptied_or_restored_location_is_a_defect_until_the_original_returns() {
        let root = tempfile::tempdir().unwrap();
        let path = |name: &str| root.path().join(name);
        for name in ["main/pg_tblspc", "main/pg_wal", "work", "space/PG_15_1/5", "space/PG_14_1", "temp/PG_15_1/5"] {
            fs::create_dir_all(path(name)).unwrap();
        }
        fs::write(path("main/PG_VERSION"), "15\n").unwrap();
        symlink(path("space"), path("main/pg_tblspc/1")).unwrap();
        symlink(path("temp"), path("main/pg_tblspc/2")).unwrap();
        fs::write(path("space/PG_15_1/5/16384"), "").unwrap();
        fs::write(path("temp/PG_15_1/5/t3_16385"), "").unwrap();
        let directory = Directory { data: path("main"), config: path("main"), work: path("work") };
        assert_eq!(defect(&directory, 15), Some(Defect::NoWal(path("main/pg_wal"))));
        fs::write(path("main/pg_wal/000000010000000000000001"), "").unwrap();
        remember(&directory, 15).unwrap();
        fs::remove_dir_all(path("temp")).unwrap();
        assert_eq!(defect(&directory, 15), None);

        fs::rename(path("space/PG_15_1"), path("unmounted")).unwrap();
        remember(&directory, 15).unwrap();
        assert_eq!(defect(&directory, 15), Some(Defect::NoTablespace(path("space"))));
        fs::rename(path("unmounted"), path("space/PG_15_1")).unwrap();
        assert_eq!(defect(&directory, 15), None);

        fs::rename(path("space/PG_15_1/5"), path("deleted")).unwrap();
        assert_eq!(defect(&directory, 15), Some(Defect::NoTablespace(path("space"))));
        fs::rename(path("deleted"), path("space/PG_15_1/5")).unwrap();
        assert_eq!(databases_in_tablespaces(&directory.data, 15), ["pg_tblspc/1/PG_15_1/5"]);

        fs::File::open(path("space/PG_15_1")).unwrap().set_modified(std::time::UNIX_EPOCH).unwrap();
        assert_eq!(defect(&directory, 15), None, "a backup has put the directory's times back");

        // A new directory could get the same birth time, which has the resolution of a clock tick.
        directory.write_note(IDENTITIES, &serde_json::json!({"pg_tblspc/1": "0", "pg_tblspc/2": null})).unwrap();
        remember(&directory, 15).unwrap();
        assert_eq!(defect(&directory, 15), Some(Defect::ReplacedTablespace(path("space"))));
        forget_identities(&directory).unwrap();
        assert_eq!(defect(&directory, 15), None);
    }
}
