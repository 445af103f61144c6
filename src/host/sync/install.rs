//! Replaces files with the source's, and restores them.
//!
//! Every new file is complete and verified beside its destination, and every old one is saved, before the first is replaced.

use std::fs::{self, DirBuilder, File};
use std::io::{self, ErrorKind, Write as _};
use std::os::unix::fs::{DirBuilderExt, symlink};
use std::path::{Path, PathBuf};

use tempfile::{Builder, TempPath};

use super::access::LocalAccess;
use super::{Scope, changes, digest, open_regular};
use crate::atomic_file::sync_parent;
use crate::engine::reporting::drift::sync::{Item, SyncOutcome, Transfer, Write};

/// A hidden name, which no service's pattern for includes matches.
const TEMPORARY_PREFIX: &str = ".pkgctl-sync.";
const PRIVATE_DIRECTORY: u32 = 0o700;

/// Reads a part of a file of the source, by its path and offset.
type Fetch<'f> = &'f dyn Fn(&str, u64) -> Result<Vec<u8>, String>;

/// The replaced versions go below `kept`, by their full paths.
pub(crate) fn install(scope: &Scope, transfer: &Transfer, kept: &Path, fetch: Fetch<'_>) -> SyncOutcome {
    match changes(scope, &transfer.manifest) {
        Ok(now) if now.writes == transfer.writes => {}
        Ok(_) => {
            return SyncOutcome::Failed { why: "the files have changed meanwhile; run the command again".to_owned() };
        }
        Err(why) => return SyncOutcome::Failed { why },
    }
    let mut written = Vec::new();
    if let Err(why) = write_all(transfer, kept, fetch, &mut written) {
        return match undo(written.into_iter(), kept) {
            Ok(()) => SyncOutcome::Failed { why },
            Err(also) => SyncOutcome::Unknown { why: format!("{why}; {also}") },
        };
    }
    let has_replaced = transfer.writes.values().any(|write| *write == Write::Replace);
    SyncOutcome::Written { kept: has_replaced.then(|| kept.display().to_string()), unverified: Vec::new() }
}

/// Undoes a complete [`install`].
pub(crate) fn restore(transfer: &Transfer, kept: &Path) -> Result<(), String> {
    undo(transfer.writes.iter(), kept)
}

fn write_all<'t>(
    transfer: &'t Transfer,
    kept: &Path,
    fetch: Fetch<'_>,
    written: &mut Vec<(&'t String, &'t Write)>,
) -> Result<(), String> {
    let mut staged = Vec::new();
    for (name, write) in &transfer.writes {
        let path = Path::new(name);
        let failed = |error: io::Error| format!("cannot write {name}: {error}");
        match &transfer.manifest.items[name] {
            Item::Directory(access) => {
                let access = LocalAccess::look_up(access).map_err(failed)?;
                DirBuilder::new().mode(PRIVATE_DIRECTORY).create(path).map_err(failed)?;
                written.push((name, write));
                File::open(path)
                    .and_then(|directory| access.apply(&directory))
                    .and(sync_parent(path))
                    .map_err(failed)?;
            }
            Item::Link { target, .. } => {
                staged.push((name, write, stage_link(path, Path::new(target)).map_err(failed)?))
            }
            Item::File { digest: wanted, bytes, access } => {
                let access = LocalAccess::look_up(access).map_err(failed)?;
                let temporary = stage_file(path, access, |file| download(name, *bytes, file, fetch)).map_err(failed)?;
                if digest(&temporary).map_err(failed)? != *wanted {
                    return Err(format!("{name} has changed on the source meanwhile; run the command again"));
                }
                staged.push((name, write, temporary));
            }
        }
        if *write == Write::Replace {
            keep(path, kept).map_err(|error| format!("cannot save {name} in {}: {error}", kept.display()))?;
        }
    }
    for (name, write, temporary) in staged {
        let failed = |error: io::Error| format!("cannot replace {name}: {error}");
        temporary.persist(name).map_err(|refused| failed(refused.error))?;
        written.push((name, write));
        sync_parent(Path::new(name)).map_err(failed)?;
    }
    Ok(())
}

/// Goes backwards, so that a new directory is empty when its turn comes, and continues after a failure.
fn undo<'t>(written: impl DoubleEndedIterator<Item = (&'t String, &'t Write)>, kept: &Path) -> Result<(), String> {
    let mut result = Ok(());
    for (name, write) in written.rev() {
        let path = Path::new(name);
        let undone = match write {
            Write::Replace => copy(&kept_path(path, kept), path),
            Write::Create => remove(path),
        };
        if let Err(error) = undone {
            result = Err(format!("cannot restore {name}: {error}; the previous versions are in {}", kept.display()));
        }
    }
    result
}

fn remove(path: &Path) -> io::Result<()> {
    if !path.symlink_metadata()?.is_dir() {
        return fs::remove_file(path);
    }
    match fs::remove_dir(path) {
        // What another program has put there stays.
        Err(error) if error.kind() == ErrorKind::DirectoryNotEmpty => Ok(()),
        result => result,
    }
}

fn download(name: &str, bytes: u64, file: &mut File, fetch: Fetch<'_>) -> io::Result<()> {
    let mut offset = 0;
    while offset < bytes {
        let part = fetch(name, offset).map_err(|why| io::Error::other(format!("the source did not send it: {why}")))?;
        // The digest shows that the file has shrunk.
        if part.is_empty() {
            break;
        }
        file.write_all(&part)?;
        offset += part.len() as u64;
    }
    Ok(())
}

fn kept_path(path: &Path, kept: &Path) -> PathBuf {
    kept.join(path.strip_prefix("/").unwrap_or(path))
}

fn keep(path: &Path, kept: &Path) -> io::Result<()> {
    let saved = kept_path(path, kept);
    DirBuilder::new().recursive(true).mode(PRIVATE_DIRECTORY).create(directory_of(&saved))?;
    copy(path, &saved)
}

/// Copies a file or a link atomically, with its mode, owner and time.
fn copy(from: &Path, to: &Path) -> io::Result<()> {
    let metadata = from.symlink_metadata()?;
    let temporary = if metadata.is_symlink() {
        stage_link(to, &fs::read_link(from)?)?
    } else {
        stage_file(to, LocalAccess::of(&metadata), |file| {
            io::copy(&mut open_regular(from)?, file)?;
            file.set_modified(metadata.modified()?)
        })?
    };
    temporary.persist(to)?;
    sync_parent(to)
}

/// The file is private until it is complete.
fn stage_file(
    path: &Path,
    access: LocalAccess,
    fill: impl FnOnce(&mut File) -> io::Result<()>,
) -> io::Result<TempPath> {
    let (mut file, temporary) = Builder::new().prefix(TEMPORARY_PREFIX).tempfile_in(directory_of(path))?.into_parts();
    fill(&mut file)?;
    access.apply(&file)?;
    file.sync_all()?;
    Ok(temporary)
}

fn stage_link(path: &Path, target: &Path) -> io::Result<TempPath> {
    let link = Builder::new().prefix(TEMPORARY_PREFIX).make_in(directory_of(path), |name| symlink(target, name))?;
    Ok(link.into_temp_path())
}

fn directory_of(path: &Path) -> &Path {
    path.parent().unwrap_or(path)
}
