//! Reads one root and what is below it. Any call can hang, so the entries are valid at every moment: a path is entered as unknown
//! before it is read.

use std::collections::{BTreeMap, VecDeque};
use std::ffi::OsStr;
use std::fmt::Write as _;
use std::fs::{Metadata, OpenOptions};
use std::io::{self, ErrorKind, Read};
use std::os::unix::ffi::OsStrExt;
use std::os::unix::fs::{MetadataExt, OpenOptionsExt};
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};

use ring::hmac;

use super::roots::{Root, Source, unit_files};
use crate::engine::WallMillis;
use crate::engine::reporting::drift::{DEPTH_MAX, ENTRIES_MAX, FILE_MAX_BYTES, FileEntry, GapCause};
use crate::host::needs::links::{resolve, resolve_until};
use crate::host::systemd::SEARCH_PATH;

/// Keeps a node's response below the limit for a message between agents.
const RESPONSE_MAX_BYTES: usize = 4 << 20;
/// The encoded size of an entry without its path, rounded up.
const ENTRY_BYTES: usize = 160;
/// Larger files are read last, so that they cannot use up the time of the others.
const SMALL_FILE_BYTES: u64 = 1 << 20;
/// The end of the year 9999. A later time cannot be printed.
const MODIFIED_MAX_SECONDS: i64 = 253_402_300_799;
/// Their files describe the node, and a read can have side effects.
const KERNEL_DIRS: [&str; 2] = ["/proc", "/sys"];

/// The limits that all walks of one request share.
#[derive(Default)]
pub(super) struct Limits {
    response_bytes: AtomicUsize,
    is_stopped: AtomicBool,
}

impl Limits {
    pub(super) fn stop(&self) {
        self.is_stopped.store(true, Ordering::Relaxed);
    }

    fn is_stopped(&self) -> bool {
        self.is_stopped.load(Ordering::Relaxed)
    }

    /// Whether the response has space for that many more bytes.
    fn reserve(&self, bytes: usize) -> bool {
        let fits = self.response_bytes.fetch_add(bytes, Ordering::Relaxed) + bytes <= RESPONSE_MAX_BYTES;
        if !fits {
            self.response_bytes.fetch_sub(bytes, Ordering::Relaxed);
        }
        fits
    }
}

pub(super) struct Walk {
    pub root: Root,
    key: hmac::Key,
    limits: Arc<Limits>,
    entries: Mutex<BTreeMap<String, FileEntry>>,
}

/// A path that has yet to be read.
struct Pending {
    name: String,
    path: PathBuf,
    /// The real paths of the directories through which it was reached.
    parents: Vec<PathBuf>,
}

/// The state of a running walk.
#[derive(Default)]
struct Progress {
    /// The real paths of the package's mount points.
    mounts: Vec<PathBuf>,
    /// Breadth first, so that a limit cuts off the deepest paths.
    pending: VecDeque<Pending>,
    large_files: Vec<(String, PathBuf)>,
    count: usize,
}

impl Walk {
    pub(super) fn new(root: Root, key: [u8; 32], limits: Arc<Limits>) -> Self {
        let walk = Self { root, key: hmac::Key::new(hmac::HMAC_SHA256, &key), limits, entries: Mutex::default() };
        walk.set(&walk.name(), FileEntry::Unknown(GapCause::NotReached));
        walk
    }

    pub(super) fn name(&self) -> String {
        let (Source::File(name) | Source::Command(name) | Source::Unit(name) | Source::Listed(name)) =
            &self.root.source;
        printable(OsStr::new(name))
    }

    pub(super) fn entries(&self) -> BTreeMap<String, FileEntry> {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner).clone()
    }

    fn set(&self, name: &str, entry: FileEntry) {
        self.entries.lock().unwrap_or_else(PoisonError::into_inner).insert(name.to_owned(), entry);
    }

    /// Records the result of `read`, and until then that it has begun.
    fn record(&self, name: &str, read: impl FnOnce() -> io::Result<FileEntry>) {
        if self.limits.is_stopped() {
            return;
        }
        self.set(name, FileEntry::Unknown(GapCause::Unfinished));
        self.set(name, read().unwrap_or_else(|error| FileEntry::Unknown(GapCause::Error(error.to_string()))));
    }

    pub(super) fn run(&self) {
        let mut progress = Progress::default();
        self.record(&self.name(), || self.visit_root(&mut progress));
        while let Some(next) = progress.pending.pop_front() {
            self.record(&next.name, || self.visit(&next, &mut progress));
        }
        for (name, path) in progress.large_files {
            self.record(&name, || self.digest(&[path]));
        }
    }

    fn visit_root(&self, progress: &mut Progress) -> io::Result<FileEntry> {
        let mounts = self.root.mounts.iter().filter(|mount| mount.starts_with('/'));
        progress.mounts = mounts.map(|mount| resolve(Path::new(mount))).collect();
        let path = match &self.root.source {
            Source::Unit(unit) => return self.visit_unit(unit, &progress.mounts),
            Source::File(path) | Source::Listed(path) => PathBuf::from(path),
            Source::Command(name) => {
                let mut candidates = SEARCH_PATH.iter().map(|directory| Path::new(directory).join(name));
                let Some(path) = candidates.find(|path| path.is_symlink() || path.exists()) else {
                    return Ok(FileEntry::Missing);
                };
                path
            }
        };
        self.visit(&Pending { name: self.name(), path, parents: Vec::new() }, progress)
    }

    fn visit_unit(&self, unit: &str, mounts: &[PathBuf]) -> io::Result<FileEntry> {
        let mut files = unit_files(unit);
        if files.is_empty() {
            return Ok(FileEntry::Missing);
        }
        // A link to /dev/null masks a file.
        files.retain(|path| !is_below_any(&resolve_until(path, mounts), mounts) && path.is_file());
        self.digest(&files)
    }

    fn visit(&self, pending: &Pending, progress: &mut Progress) -> io::Result<FileEntry> {
        // The storage is recognized by its path, because a standby has not mounted it.
        let real = resolve_until(&pending.path, &progress.mounts);
        if is_below_any(&real, &progress.mounts) {
            return Ok(FileEntry::Storage);
        }
        if KERNEL_DIRS.iter().any(|directory| real.starts_with(directory)) {
            return Ok(FileEntry::Special);
        }
        let metadata = match pending.path.metadata() {
            Err(error) if leads_nowhere(&error) && pending.path.is_symlink() => return Ok(FileEntry::BrokenLink),
            Err(error) if leads_nowhere(&error) => return Ok(FileEntry::Missing),
            result => result?,
        };
        if metadata.is_dir() {
            return self.visit_directory(pending, &real, progress);
        }
        if !metadata.is_file() {
            return Ok(FileEntry::Special);
        }
        if metadata.len() > SMALL_FILE_BYTES {
            progress.large_files.push((pending.name.clone(), real));
            return Ok(FileEntry::Unknown(GapCause::NotReached));
        }
        self.digest(&[real])
    }

    /// A directory is listed completely or not at all, so that a name without an entry is known to be missing.
    fn visit_directory(&self, directory: &Pending, real: &Path, progress: &mut Progress) -> io::Result<FileEntry> {
        if !matches!(self.root.source, Source::Listed(_)) {
            return Ok(FileEntry::Directory);
        }
        if directory.parents.iter().any(|parent| parent.starts_with(real)) {
            return Ok(FileEntry::Loop);
        }
        if directory.parents.len() >= DEPTH_MAX {
            return Ok(FileEntry::Unknown(GapCause::TooDeep));
        }
        let parents = [directory.parents.clone(), vec![real.to_owned()]].concat();
        let mut children = Vec::new();
        for entry in real.read_dir()? {
            if progress.count + children.len() >= ENTRIES_MAX {
                return Ok(FileEntry::Unknown(GapCause::TooMany));
            }
            let entry = entry?;
            let name = format!("{}/{}", directory.name, printable(&entry.file_name()));
            children.push(Pending { name, path: entry.path(), parents: parents.clone() });
        }
        if !self.limits.reserve(children.iter().map(|child| child.name.len() + ENTRY_BYTES).sum()) {
            return Ok(FileEntry::Unknown(GapCause::TooMany));
        }
        // With the same order, all nodes reach a limit at the same path.
        children.sort_by(|one, other| one.name.cmp(&other.name));
        for child in &children {
            self.set(&child.name, FileEntry::Unknown(GapCause::NotReached));
        }
        progress.count += children.len();
        progress.pending.extend(children);
        let is_above_storage = progress.mounts.iter().any(|mount| mount.starts_with(real));
        Ok(if is_above_storage { FileEntry::AboveStorage } else { FileEntry::Directory })
    }

    /// One entry for all of these regular files.
    fn digest(&self, paths: &[PathBuf]) -> io::Result<FileEntry> {
        let mut context = hmac::Context::with_key(&self.key);
        let mut modified = None;
        let mut is_partial = false;
        let mut buffer = vec![0; 64 << 10];
        for path in paths {
            // The file may have been replaced since its type was checked.
            let file = OpenOptions::new().read(true).custom_flags(libc::O_NONBLOCK | libc::O_NOCTTY).open(path)?;
            let metadata = file.metadata()?;
            if !metadata.is_file() {
                return Ok(FileEntry::Special);
            }
            modified = modified.max(Some(modified_at(&metadata)));
            is_partial |= metadata.len() > FILE_MAX_BYTES;
            context.update(&metadata.len().to_be_bytes());
            let mut beginning = file.take(FILE_MAX_BYTES);
            loop {
                if self.limits.is_stopped() {
                    return Ok(FileEntry::Unknown(GapCause::Unfinished));
                }
                match beginning.read(&mut buffer)? {
                    0 => break,
                    length => context.update(&buffer[..length]),
                }
            }
        }
        Ok(FileEntry::File { digest: hex::encode(&context.sign().as_ref()[..16]), modified, is_partial })
    }
}

fn is_below_any(path: &Path, mounts: &[PathBuf]) -> bool {
    mounts.iter().any(|mount| path.starts_with(mount))
}

fn leads_nowhere(error: &io::Error) -> bool {
    matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) || error.raw_os_error() == Some(libc::ELOOP)
}

fn modified_at(metadata: &Metadata) -> WallMillis {
    let seconds = metadata.mtime().clamp(0, MODIFIED_MAX_SECONDS);
    WallMillis((seconds * 1000 + metadata.mtime_nsec() / 1_000_000).unsigned_abs())
}

/// Escapes invalid UTF-8, backslashes and unprintable characters, so that different names remain different.
fn printable(name: &OsStr) -> String {
    let mut text = String::new();
    for chunk in name.as_bytes().utf8_chunks() {
        for character in chunk.valid().chars() {
            match character {
                '\'' | '"' => text.push(character),
                _ => text.extend(character.escape_debug()),
            }
        }
        for byte in chunk.invalid() {
            let _ = write!(text, "\\x{byte:02x}");
        }
    }
    text
}
