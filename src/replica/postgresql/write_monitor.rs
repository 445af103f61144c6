//! Detects writes by other programs to the data files of a running server, as by a restore into a live directory.
//!
//! The server runs in the controller's PID namespace, so every writer outside that namespace is another program.

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};
use std::sync::atomic::{AtomicBool, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use futures::future::RemoteHandle;
use nix::errno::Errno;
use tokio::task::spawn_blocking;
use tokio::time::sleep;

use super::directory::{CONTROL, Directory, remove};
use super::installation::Installation;
use super::sql::{Link, QUICK};
use super::{damage, in_background, relations};
use crate::engine::replication::CopyId;
use crate::host::write_events::{Handle, WriteEvents};
use crate::replica::driver::log;

/// In the data directory, where a replica can read it. Each line is an overwritten file. Backups skip names with this prefix.
pub(super) const OVERWRITTEN: &str = "pgsql_tmp.overwritten";
/// A duplicate of that list, with the copy's id. The copies still differ after the list has been deleted.
const NOTE: &str = "overwritten";
/// In the meantime, the kernel merges the events of each process and file.
const CHECK_EVERY: Duration = Duration::from_millis(500);
/// One failed query must not discard a complete clone.
const QUERY_RETRIES: u32 = 4;
const RETRY_AFTER: Duration = Duration::from_secs(1);
const TRANSACTION_DIRECTORIES: [&str; 4] = ["pg_xact", "pg_multixact/offsets", "pg_multixact/members", "pg_twophase"];

pub(super) struct WriteMonitor {
    queue: Arc<Queue>,
    /// Continues after the server has stopped, so that events never accumulate.
    task: Option<RemoteHandle<()>>,
}

struct Queue {
    events: WriteEvents,
    directory: Directory,
    version: u32,
    /// Set while pkgctl's server owns the files.
    is_armed: AtomicBool,
    has_new_finding: AtomicBool,
    /// Overwritten files that are not yet in the marker, because writing it has failed.
    unsaved: Mutex<BTreeSet<String>>,
}

/// Must be called before the controller drops its privileges.
pub(super) fn open_events() -> Option<WriteEvents> {
    WriteEvents::open().inspect_err(|errno| log_failure(&format!("fanotify: {}", errno.desc()))).ok()
}

fn log_failure(cause: &str) {
    log(&format!("writes by other programs to the files of the running server cannot be detected: {cause}"));
}

/// Whether the name is that of a relation's fork, a transaction status file or a control file. Caches, free space maps and spare
/// copies such as `16384.bak` do not count.
fn is_permanent(name: &str) -> bool {
    let (fork, segment) = name.split_once('.').unwrap_or((name, "0"));
    let number = ["_vm", "_init"].iter().find_map(|suffix| fork.strip_suffix(suffix)).unwrap_or(fork);
    let is_number = !number.is_empty() && number.bytes().all(|digit| matches!(digit, b'0'..=b'9' | b'A'..=b'F'));
    (is_number && segment.parse::<u16>().is_ok()) || ["pg_control", "pg_filenode.map"].contains(&name)
}

/// The directories of permanent files, relative to the data directory.
fn permanent_directories(data: &Path, version: u32) -> impl Iterator<Item = String> {
    relations::directories(data, version).chain(TRANSACTION_DIRECTORIES.map(str::to_owned))
}

fn listed(data: &Path) -> BTreeSet<String> {
    fs::read_to_string(data.join(OVERWRITTEN)).unwrap_or_default().lines().map(str::to_owned).collect()
}

/// The marked files that still exist. Dropping or rebuilding a relation removes its file.
fn marked(directory: &Directory) -> BTreeSet<String> {
    let mut files = listed(&directory.data);
    match directory.note::<(Option<CopyId>, Vec<String>)>(NOTE) {
        Some((id, duplicate)) if id == directory.id() => files.extend(duplicate),
        // Only a placeholder remains. The control file stands for the unknown files.
        None if files.is_empty() && directory.work.join(NOTE).exists() => files.extend([CONTROL.to_owned()]),
        Some(_) | None => {}
    }
    files.retain(|path| directory.data.join(path).exists());
    files
}

fn mark(directory: &Directory, files: &BTreeSet<String>) -> Result<()> {
    let files = &marked(directory) | files;
    damage::record(directory, OVERWRITTEN, &files.iter().flat_map(|path| [path, "\n"]).collect::<String>())?;
    directory.write_note(NOTE, &(directory.id(), files)).or_else(|_| create_placeholder(directory))
}

/// Replaces the duplicate on a full disk. An empty file needs no block, and a link needs no inode.
fn create_placeholder(directory: &Directory) -> Result<()> {
    directory.remove_note(NOTE)?;
    let path = directory.work.join(NOTE);
    let created = fs::write(&path, "").or_else(|_| fs::hard_link(directory.data.join(OVERWRITTEN), &path));
    created.or_else(|_| directory.remove_marker())
}

/// Writes a deleted or emptied list again, because replicas cannot read the duplicate.
pub(super) fn restore_list(directory: &Directory) -> Result<()> {
    let files = marked(directory);
    if files.is_empty() || !files.is_disjoint(&listed(&directory.data)) { Ok(()) } else { mark(directory, &files) }
}

pub(super) fn overwritten(directory: &Directory) -> Option<PathBuf> {
    marked(directory).first().map(|path| directory.data.join(path))
}

/// Fails if the primary has an overwritten file. A rewind or a clone would copy it without the marker.
pub(super) async fn ensure_intact(primary: &mut Link) -> Result<()> {
    let marker = format!("encode(pg_read_binary_file('{OVERWRITTEN}', 0, 1 << 20, true), 'escape')");
    let select = format!(
        "SELECT min(path) FROM unnest(string_to_array({marker}, chr(10))) path
        WHERE NOT (pg_stat_file('./' || path, true)).isdir"
    );
    let mut retries = 0..QUERY_RETRIES;
    let path = loop {
        match primary.execute(&select, QUICK).await {
            Err(_) if retries.next().is_some() => sleep(RETRY_AFTER).await,
            result => break result.context("cannot check the primary for overwritten files")?,
        }
    };
    ensure!(path.is_empty(), "another program has overwritten {path} on the primary; resolve that problem first");
    Ok(())
}

/// Accepts the files as they are.
pub(super) fn forget(directory: &Directory) -> Result<()> {
    directory.remove_note(NOTE)?;
    remove(&directory.data.join(OVERWRITTEN))
}

impl WriteMonitor {
    pub(super) fn new(events: WriteEvents, site: &Installation) -> Self {
        let queue = Queue {
            events,
            directory: site.directory.clone(),
            version: site.version,
            is_armed: AtomicBool::new(false),
            has_new_finding: AtomicBool::new(false),
            unsaved: Mutex::default(),
        };
        Self { queue: Arc::new(queue), task: None }
    }

    /// Discards earlier events, and reports later ones.
    pub(super) fn arm(&mut self) {
        self.disarm();
        // The task logs a failure that persists.
        let _ = self.queue.check().and_then(|()| self.queue.watch_directories());
        self.queue.is_armed.store(true, Ordering::SeqCst);
        self.task.get_or_insert_with(|| in_background(check_periodically(self.queue.clone())));
    }

    pub(super) fn disarm(&self) {
        self.queue.is_armed.store(false, Ordering::SeqCst);
    }

    /// Marks every file that has been overwritten so far.
    pub(super) async fn flush(&self) {
        let queue = self.queue.clone();
        // The task logs a failure that persists.
        let _ = spawn_blocking(move || queue.check()).await;
    }

    /// Whether a file has been marked since the last call.
    pub(super) fn take_new_finding(&self) -> bool {
        self.queue.has_new_finding.swap(false, Ordering::SeqCst)
    }
}

/// The controller exits when the server crashes, which an overwrite may have caused.
impl Drop for WriteMonitor {
    fn drop(&mut self) {
        // Another thread may be waiting for a hung disk.
        if let Ok(mut unsaved) = self.queue.unsaved.try_lock() {
            let _ = self.queue.read_events(&mut unsaved);
        }
    }
}

async fn check_periodically(queue: Arc<Queue>) {
    let mut has_failed = false;
    loop {
        sleep(CHECK_EVERY).await;
        let queue = queue.clone();
        let Ok(result) = spawn_blocking(move || queue.check().and(queue.watch_directories())).await else { return };
        if let Err(error) = &result
            && !has_failed
        {
            log_failure(&format!("{error:#}"));
        }
        has_failed = result.is_err();
    }
}

impl Queue {
    /// Repeated, because the server creates a directory for each new database.
    fn watch_directories(&self) -> Result<()> {
        let data = &self.directory.data;
        let mut result = Ok(());
        // One tablespace may be on a filesystem without support.
        for path in permanent_directories(data, self.version) {
            match self.events.watch(&data.join(&path)) {
                Ok(()) | Err(Errno::ENOENT) => {}
                failed => result = failed.with_context(|| format!("fanotify cannot watch {path}")),
            }
        }
        result
    }

    fn check(&self) -> Result<()> {
        self.read_events(&mut self.unsaved.lock().unwrap_or_else(PoisonError::into_inner))
    }

    fn read_events(&self, unsaved: &mut BTreeSet<String>) -> Result<()> {
        let is_armed = self.is_armed.load(Ordering::SeqCst);
        let mut written = self.events.read()?;
        written.retain(|(_, name)| is_armed && is_permanent(name));
        if !written.is_empty() {
            // A directory that a clone has set aside is still watched, but is not among these.
            let parents = self.directories();
            unsaved
                .extend(written.iter().filter_map(|(parent, name)| Some(format!("{}/{name}", parents.get(parent)?))));
        }
        // A server that was restarted by hand may write before the exit of pkgctl's server is noticed.
        if is_armed && !unsaved.is_empty() && !self.directory.was_started_by_hand() {
            mark(&self.directory, unsaved)?;
            self.has_new_finding.store(true, Ordering::SeqCst);
        }
        unsaved.clear();
        Ok(())
    }

    fn directories(&self) -> BTreeMap<Handle, String> {
        let data = &self.directory.data;
        permanent_directories(data, self.version)
            .filter_map(|path| Some((Handle::of(&data.join(&path)).ok()?, path)))
            .collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn caches_and_spare_copies_are_not_permanent() {
        for name in ["16384", "16384.12", "16384_vm", "16384_vm.1", "00AF", "pg_control"] {
            assert!(is_permanent(name), "{name}");
        }
        for name in ["16384.bak", "16384.20270102", "16384_fsm", ".16384.Xk3", "bad", "t3_16384", "pg_internal.init"] {
            assert!(!is_permanent(name), "{name}");
        }
    }
}
