//! Writes, rotates and deletes logs. Rotation copies and truncates, because programs keep their log open.
//!
//! If a log has grown far beyond the size limit between two checks, only its end is kept. The writers of a package's
//! log wait between the copy and the truncation (`host::timed_log`). Other logs lose what is written in those few
//! microseconds.

use std::collections::BTreeSet;
use std::fs::{self, File, OpenOptions};
use std::io::{self, Seek, SeekFrom};
use std::os::unix::fs::OpenOptionsExt;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::sync::mpsc;

use super::history::is_older;
use crate::config::Places;
use crate::engine::reporting::log_times::{Record, index_path};
use crate::engine::reporting::package_log::{ROTATED_COPIES, time_of};
use crate::host::clock::{boot_now, wall_now};
use crate::host::own_files;
use crate::host::timed_log::{LockedIndex, TimedLog, existing_index, remove_index};
use crate::package::PackageName;

/// A log longer than this is rotated.
const SIZE_MAX_BYTES: u64 = 16 << 20;
/// A rotation copies at most this multiple of the size limit.
const GROWTH_MAX: u64 = 2;
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// A node that has just started may not know all packages yet.
const FIRST_EXPIRY_AFTER: Duration = Duration::from_secs(600);
const EXPIRY_INTERVAL: Duration = Duration::from_secs(3600);

/// Lines that may wait for the disk.
const QUEUED_LINES_MAX: usize = 8192;

/// Appends the agent's lines to package logs in order, without making the agent wait for the disk.
#[derive(Clone)]
pub(super) struct PackageLogs(mpsc::Sender<(PathBuf, String)>);

impl PackageLogs {
    pub(super) fn start() -> Self {
        let (sender, mut queue) = mpsc::channel::<(PathBuf, String)>(QUEUED_LINES_MAX);
        tokio::spawn(async move {
            while let Some((path, line)) = queue.recv().await {
                let write = move || {
                    let time = time_of(line.as_bytes()).unwrap_or_else(wall_now);
                    let log = own_files::append(&path).map(|log| TimedLog::new(log, &path));
                    if let Err(error) = log.and_then(|mut log| log.append(line.as_bytes(), time)) {
                        tracing::warn!(path = %path.display(), "dropped a log line: {error}");
                    }
                };
                // One at a time, so a hung disk occupies one thread. Fails only at shutdown.
                let _ = tokio::task::spawn_blocking(write).await;
            }
        });
        Self(sender)
    }

    pub(super) fn append(&self, path: PathBuf, line: String) {
        if self.0.try_send((path, line)).is_err() {
            tracing::warn!("dropped a log line: the log directory is unresponsive");
        }
    }
}

/// Rotates the agent's logs and those of the existing `packages`, and deletes the others after `age`. Never returns.
pub(super) async fn maintain(places: Places, age: Duration, packages: impl Fn() -> BTreeSet<PackageName>) {
    let mut expire_at = boot_now() + FIRST_EXPIRY_AFTER;
    loop {
        tokio::time::sleep(POLL_INTERVAL).await;
        let is_expiry_due = boot_now() >= expire_at;
        if is_expiry_due {
            expire_at = boot_now() + EXPIRY_INTERVAL;
        }
        let places = places.clone();
        let packages = packages();
        // Copying can block on the disk, so it runs off the async workers.
        let looked = tokio::task::spawn_blocking(move || {
            rotate_in(&places.log_dir(), SIZE_MAX_BYTES);
            rotate_each(packages.iter().map(|name| places.package_log(name)), SIZE_MAX_BYTES);
            if is_expiry_due {
                expire(&places.package_log_dir(), &packages, age);
            }
        });
        if let Err(error) = looked.await {
            tracing::warn!("logs were not rotated: {error}; check the free space in the log directory");
        }
    }
}

/// Deletes the old logs, rotated copies and indexes of deleted packages.
fn expire(directory: &Path, existing: &BTreeSet<PackageName>, age: Duration) {
    for path in files_in(directory) {
        if package_of(&path).is_some_and(|package| !existing.contains(&package))
            && is_older(&path, age)
            && let Err(error) = fs::remove_file(&path)
        {
            tracing::warn!(path = %path.display(), "cannot delete this log of a deleted package: {error}");
        }
    }
}

/// `None` unless pkgctl gives such a name to a log, a rotated copy or an index.
fn package_of(path: &Path) -> Option<PackageName> {
    let name = path.file_name()?.to_str()?;
    let log = match name.strip_prefix('.') {
        Some(index) => index.strip_suffix(".times")?,
        None => name,
    };
    let (package, suffix) = log.rsplit_once(".log")?;
    let is_own = suffix.is_empty() || (0..=ROTATED_COPIES).any(|number| suffix == format!(".{number}"));
    if is_own { package.parse().ok() } else { None }
}

fn files_in(directory: &Path) -> impl Iterator<Item = PathBuf> + use<> {
    fs::read_dir(directory).into_iter().flatten().flatten().map(|entry| entry.path())
}

fn rotate_in(directory: &Path, size_max: u64) {
    let is_log = |path: &PathBuf| path.extension().is_some_and(|extension| extension == "log");
    rotate_each(files_in(directory).filter(is_log), size_max);
}

fn rotate_each(logs: impl Iterator<Item = PathBuf>, size_max: u64) {
    for path in logs {
        // Check the size before opening, since there may be hundreds of logs.
        if !is_long(&path, size_max) {
            continue;
        }
        if let Err(error) = rotate_one(&path, size_max) {
            tracing::warn!(path = %path.display(), "cannot rotate this log, so it keeps growing: {error}; check the free space");
        }
    }
}

/// Whether a log or its index exceeds the limit. Very short lines make the index the larger one.
fn is_long(path: &Path, size_max: u64) -> bool {
    let size = |path: &Path| path.symlink_metadata().ok().filter(fs::Metadata::is_file).map_or(0, |file| file.len());
    let log_size = size(path);
    log_size > size_max || (log_size > size_max / Record::BYTES as u64 && size(&index_path(path)) > size_max)
}

fn rotate_one(path: &Path, size_max: u64) -> io::Result<()> {
    let mut log = OpenOptions::new().read(true).write(true).custom_flags(libc::O_NOFOLLOW).open(path)?;
    let metadata = log.metadata()?;
    if !metadata.is_file() {
        return Ok(());
    }
    let skipped = log.seek(SeekFrom::Start(metadata.len().saturating_sub(GROWTH_MAX * size_max)))?;
    let numbered = |number: u32| PathBuf::from(format!("{}.{number}", path.display()));
    let fresh = numbered(0);
    if let Err(error) = copy(&mut log, &fresh) {
        // Remove the partial copy, since the disk may be full.
        let _ = fs::remove_file(&fresh);
        return Err(error);
    }
    for number in (0..ROTATED_COPIES).rev() {
        let (from, to) = (numbered(number), numbered(number + 1));
        rename_if_exists(&from, &to)?;
        remove_index(&to)?;
        rename_if_exists(&index_path(&from), &index_path(&to))?;
    }
    let index = existing_index(path);
    let index = index.as_ref().and_then(|index| LockedIndex::lock(index).ok());
    // Also copy what the program wrote during the first pass.
    let mut copied = OpenOptions::new().append(true).open(numbered(1))?;
    io::copy(&mut log, &mut copied)?;
    log.set_len(0)?;
    if let Some(index) = index
        && let Err(error) = index.move_to(&numbered(1), skipped)
    {
        tracing::warn!(path = %path.display(), "cannot keep the times of the rotated lines: {error}; check the free space");
    }
    Ok(())
}

fn rename_if_exists(from: &Path, to: &Path) -> io::Result<()> {
    match fs::rename(from, to) {
        Err(error) if error.kind() != io::ErrorKind::NotFound => Err(error),
        Ok(()) | Err(_) => Ok(()),
    }
}

fn copy(log: &mut File, to: &Path) -> io::Result<()> {
    let mut copied = OpenOptions::new()
        .write(true)
        .create(true)
        .truncate(true)
        .mode(0o640)
        .custom_flags(libc::O_NOFOLLOW)
        .open(to)?;
    io::copy(log, &mut copied).map(|_| ())
}

#[cfg(test)]
mod tests {
    use std::io::Write;

    use super::*;
    use crate::api::routes::read_log;
    use crate::api::types::LogWindow;
    use crate::engine::WallMillis;
    use crate::engine::reporting::log_times::timed_lines;

    fn read(dir: &Path, name: &str) -> String {
        fs::read_to_string(dir.join(name)).unwrap_or_default()
    }

    #[test]
    fn open_log_is_rotated_and_three_copies_are_kept() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("p.log");
        let mut program = OpenOptions::new().append(true).create(true).open(&path).unwrap();
        for round in 1..=5 {
            writeln!(program, "round {round}: {}", "x".repeat(100)).unwrap();
            rotate_in(dir.path(), 100);
        }
        writeln!(program, "short").unwrap();
        rotate_in(dir.path(), 100);
        assert_eq!(read(dir.path(), "p.log"), "short\n");
        for (name, round) in [("p.log.1", "round 5"), ("p.log.2", "round 4"), ("p.log.3", "round 3")] {
            assert!(read(dir.path(), name).starts_with(round), "{name}");
        }
        assert_eq!(fs::read_dir(dir.path()).unwrap().count(), 4);
    }

    #[test]
    fn only_old_files_of_deleted_packages_expire() {
        let dir = tempfile::tempdir().unwrap();
        let kept = [".db.log.times", "db.log", "db.log.1", "gone.log.2.gz", "gone.log.keep", "notes.txt", "recent.log"];
        for name in kept.iter().chain(&["db.log.old.log", "gone.log", "gone.log.2", ".gone.log.2.times"]) {
            let file = File::create(dir.path().join(name)).unwrap();
            if *name != "recent.log" {
                file.set_modified(std::time::UNIX_EPOCH).unwrap();
            }
        }
        expire(dir.path(), &BTreeSet::from(["db".parse().unwrap()]), Duration::from_secs(3600));
        let left: BTreeSet<PathBuf> = files_in(dir.path()).collect();
        assert_eq!(left, kept.map(|name| dir.path().join(name)).into());
    }

    #[test]
    fn rotation_keeps_the_end_of_a_flooded_log() {
        let dir = tempfile::tempdir().unwrap();
        fs::write(dir.path().join("p.log"), format!("{}the end", "x".repeat(1000))).unwrap();
        rotate_in(dir.path(), 100);
        let kept = read(dir.path(), "p.log.1");
        assert_eq!((kept.len(), kept.ends_with("the end")), (200, true));
        assert_eq!(read(dir.path(), "p.log"), "");
    }

    fn open(path: &Path) -> TimedLog {
        TimedLog::new(own_files::append(path).unwrap(), path)
    }

    /// The lines of a file, each after the milliseconds of its time.
    async fn timed(path: &Path) -> Vec<String> {
        let part = read_log(path, LogWindow { offset: Some(0), tail: None }).await.unwrap();
        let lines = timed_lines(&part.bytes, &part.times).into_iter();
        lines.map(|line| format!("{} {}", line.time.unwrap_or_default().0, line.text.escape_ascii())).collect()
    }

    #[tokio::test]
    async fn lines_keep_their_times_through_rotations_and_truncation() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("p.log");
        let mut log = open(&path);
        log.append(b"skipped\nkept\n", WallMillis(1)).unwrap();
        log.append(b"1234\n", WallMillis(2)).unwrap();
        rotate_in(dir.path(), 5);
        log.append(b"second\n", WallMillis(3)).unwrap();
        rotate_in(dir.path(), 5);
        log.append(b"third\n", WallMillis(4)).unwrap();
        assert_eq!(timed(&dir.path().join("p.log.2")).await, ["1 kept\\n", "2 1234\\n"]);
        assert_eq!(timed(&dir.path().join("p.log.1")).await, ["3 second\\n"]);
        assert_eq!(timed(&path).await, ["4 third\\n"]);
        fs::write(&path, "a\n").unwrap();
        assert_eq!(timed(&path).await, ["0 a\\n"]);
        log.append(b"b\n", WallMillis(5)).unwrap();
        assert_eq!(timed(&path).await, ["0 a\\n", "5 b\\n"]);
    }

    #[test]
    fn nothing_that_is_written_during_a_rotation_is_lost() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("p.log");
        let mut log = open(&path);
        let lines: Vec<String> = (0..20_000).map(|number| format!("{number}\n")).collect();
        let mut found = String::new();
        std::thread::scope(|scope| {
            let writer = scope.spawn(|| {
                for line in &lines {
                    log.append(line.as_bytes(), WallMillis(1)).unwrap();
                }
            });
            while !writer.is_finished() {
                rotate_one(&path, SIZE_MAX_BYTES).unwrap();
                found.push_str(&read(dir.path(), "p.log.1"));
            }
        });
        assert!(found + &read(dir.path(), "p.log") == lines.concat());
    }

    #[test]
    fn only_logs_are_touched_and_links_are_not_followed() {
        let dir = tempfile::tempdir().unwrap();
        let other = dir.path().join("other.txt");
        fs::write(&other, "x".repeat(200)).unwrap();
        std::os::unix::fs::symlink(&other, dir.path().join("link.log")).unwrap();
        rotate_in(dir.path(), 100);
        assert_eq!(read(dir.path(), "other.txt").len(), 200);
    }
}
