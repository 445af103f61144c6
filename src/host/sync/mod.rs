//! Copies a package's files from another node, for `pkgctl sync`.
//!
//! - `manifest`: lists the selected files on the source. `changes`: compares another node with that list.
//! - `install`: replaces the files, and restores them. `access`: modes and owners by name.
//!
//! Unlike the comparison of `doctor`, nothing here follows a link in the last component of a path.

mod access;
mod changes;
mod install;
mod manifest;
#[cfg(test)]
mod tests;

use std::collections::BTreeSet;
use std::fs::File;
use std::io::{self, Read, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};

pub(crate) use self::changes::changes;
pub(crate) use self::install::{install, restore};
pub(crate) use self::manifest::manifest;
use super::inventory::roots::unit_files;
use super::inventory::units_with_jobs;
use super::needs::links::resolve;
use crate::config::Places;
use crate::engine::reporting::drift::sync::{PART_BYTES, Selection, SkipCause};

const KERNEL_DIRS: [&str; 3] = ["/dev", "/proc", "/sys"];

/// A [`Selection`] as it applies to this node.
pub(crate) struct Scope {
    selection: Selection,
    /// The package's units, and the jobs of its timers.
    units: BTreeSet<String>,
    own_dirs: Vec<PathBuf>,
}

impl Scope {
    pub(crate) async fn new(selection: Selection, places: &Places) -> Result<Self, String> {
        let units = units_with_jobs(&selection.package).await?;
        let config_dir = places.config_file().parent().map(Path::to_owned);
        let own_dirs = config_dir.into_iter().chain([places.state_dir(), places.run_dir(), places.log_dir()]).collect();
        Ok(Self { selection, units, own_dirs })
    }

    fn unit_files(&self) -> Vec<PathBuf> {
        self.units.iter().flat_map(|unit| unit_files(unit)).map(|path| real_path(&path)).collect()
    }

    fn exclusions(&self) -> Exclusions {
        let mounts = self.selection.mounts.iter().filter(|mount| mount.starts_with('/'));
        let storage = mounts.map(|mount| (resolve(Path::new(mount)), SkipCause::Storage));
        let own = self.own_dirs.iter().map(|directory| (resolve(directory), SkipCause::Pkgctl));
        let kernel = KERNEL_DIRS.iter().map(|directory| (PathBuf::from(directory), SkipCause::Special));
        Exclusions(storage.chain(own).chain(kernel).collect())
    }
}

/// The real paths of the directories that a sync stays out of.
struct Exclusions(Vec<(PathBuf, SkipCause)>);

impl Exclusions {
    fn cause(&self, path: &Path) -> Option<SkipCause> {
        self.0.iter().find(|(directory, _)| path.starts_with(directory)).map(|(_, cause)| *cause)
    }
}

/// Follows the links in all components but the last.
fn real_path(path: &Path) -> PathBuf {
    match path.parent().zip(path.file_name()) {
        Some((parent, name)) => resolve(parent).join(name),
        None => resolve(path),
    }
}

/// Opens a regular file. It may have been replaced since its type was checked.
fn open_regular(path: &Path) -> io::Result<File> {
    let file =
        File::options().read(true).custom_flags(libc::O_NOFOLLOW | libc::O_NONBLOCK | libc::O_NOCTTY).open(path)?;
    if file.metadata()?.is_file() { Ok(file) } else { Err(io::Error::other("it is not a regular file")) }
}

/// One part of a file of the source's manifest.
pub(crate) fn read_part(path: &Path, offset: u64) -> io::Result<Vec<u8>> {
    let mut file = open_regular(path)?;
    file.seek(SeekFrom::Start(offset))?;
    let mut part = Vec::new();
    file.take(PART_BYTES).read_to_end(&mut part)?;
    Ok(part)
}

fn digest(path: &Path) -> io::Result<String> {
    let mut file = open_regular(path)?;
    let mut context = ring::digest::Context::new(&ring::digest::SHA256);
    let mut buffer = vec![0; 64 << 10];
    loop {
        match file.read(&mut buffer)? {
            0 => return Ok(hex::encode(context.finish())),
            length => context.update(&buffer[..length]),
        }
    }
}
