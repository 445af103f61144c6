//! Turns on the append-only file, and decides which files a server loads.
//!
//! With `appendonly yes`, Redis ignores its snapshot, even if that makes it start empty or with older data. A note beside the
//! snapshot therefore records whether the append-only files have the data of the last server.

use std::fs;
use std::io;
use std::path::{Path, PathBuf};
use std::time::SystemTime;

use anyhow::{Context, Result};
use nix::sys::statvfs::statvfs;
use serde::{Deserialize, Serialize};

use super::config::Config;
use super::note;
use super::stop_note::StopNote;
use crate::engine::LogIndex;
use crate::host::clock::wall_now;
use crate::replica::driver::log;

/// The first rewrite needs the size of the snapshot, and Redis then lets the file grow by as much.
const SPACE_PER_SNAPSHOT_BYTE: u64 = 2;
const SPACE_MIN_BYTES: u64 = 1 << 20;

/// What outlasts a crash of the server.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(super) struct RunNote {
    /// The append-only files have all of the server's data.
    pub is_current: bool,
    /// The latest claim whose primary the server has followed. That primary has all of its data.
    pub followed: Option<LogIndex>,
}

impl RunNote {
    pub(super) fn read(config: &Config) -> Option<Self> {
        note::read(&path(config))
    }

    /// Returns whether the note is on disk. On a full disk, an earlier one stays unless it would vouch for outdated files.
    pub(super) fn write(&self, config: &Config) -> io::Result<bool> {
        if note::write(&path(config), self).is_ok() {
            return Ok(true);
        }
        if !self.is_current {
            Self::remove(config)?;
        }
        Ok(false)
    }

    pub(super) fn remove(config: &Config) -> io::Result<()> {
        note::remove(&path(config))
    }
}

fn path(config: &Config) -> PathBuf {
    config.snapshot().with_added_extension("pkgctl-run")
}

/// The circumstances of a start.
#[derive(Clone, Copy)]
pub(super) struct Start {
    /// The server must be durable, whatever its configuration file says.
    pub is_durable: bool,
    /// An operator has chosen this copy, perhaps after restoring a snapshot.
    pub is_seed: bool,
    pub last_stop: Option<StopNote>,
}

/// Whether a start would load all the data of the last server.
pub(super) fn is_recoverable(config: &Config, last_stop: Option<StopNote>) -> bool {
    last_stop.is_some() || (RunNote::read(config).is_some_and(|note| note.is_current) && config.has_append_only_files())
}

/// Makes the next server load the data of the last one. Returns the note that describes it.
pub(super) fn prepare(config: &mut Config, start: Start) -> Result<RunNote> {
    let last_run = RunNote::read(config);
    let are_files_current = match (start.last_stop, last_run) {
        // A graceful stop leaves a complete snapshot, which only an operator can have replaced since.
        (Some(stop), _) => stop.is_append_only_file_current && !start.is_seed,
        (None, Some(run)) => run.is_current && !(start.is_seed && is_snapshot_newer(config)),
        // pkgctl did not start the last server, or an earlier release did.
        (None, None) => config.is_on("appendonly"),
    };
    if start.is_durable && ((are_files_current && config.has_append_only_files()) || has_space(config)?) {
        config.add("appendonly", "yes");
    }
    let appends = config.is_on("appendonly");
    if appends {
        if !are_files_current {
            set_aside(&config.append_only_directory())?;
            set_aside(&config.single_append_only_file())?;
        }
        begin_with_snapshot(config)?;
    }
    let note = RunNote { is_current: appends, followed: last_run.and_then(|run| run.followed) };
    let recorded = if start.is_durable { note.write(config).map(drop) } else { RunNote::remove(config) };
    recorded.context("cannot record whether the append-only file is in use")?;
    Ok(note)
}

pub(super) fn free_bytes(config: &Config) -> Result<u64> {
    let directory = config.directory();
    let disk = statvfs(&directory).with_context(|| format!("cannot read the free space of {}", directory.display()))?;
    Ok(disk.blocks_available().saturating_mul(disk.fragment_size()))
}

pub(super) fn has_space(config: &Config) -> Result<bool> {
    let free = free_bytes(config)?;
    let snapshot = fs::metadata(config.snapshot()).map_or(0, |file| file.len());
    Ok(free >= snapshot.saturating_mul(SPACE_PER_SNAPSHOT_BYTE).saturating_add(SPACE_MIN_BYTES))
}

/// Whether the snapshot was written or copied here after the last write to the append-only files.
pub(super) fn is_snapshot_newer(config: &Config) -> bool {
    let Ok(snapshot) = fs::metadata(config.snapshot()) else { return false };
    let files = fs::read_dir(config.append_only_directory()).into_iter().flatten().flatten();
    let last_write: Option<SystemTime> = files.filter_map(|file| file.metadata().ok()?.modified().ok()).max();
    // A copy can have the modification time of its original.
    snapshot.modified().ok().max(snapshot.created().ok()) > last_write
}

/// Renames append-only files that may be outdated, if they exist.
fn set_aside(path: &Path) -> Result<()> {
    if !path.exists() {
        return Ok(());
    }
    let aside = path.with_added_extension(format!("old-{}", wall_now().0));
    fs::rename(path, &aside).with_context(|| format!("cannot rename {}", path.display()))?;
    log(&format!("{} may be older than the snapshot, and is kept as {}", path.display(), aside.display()));
    Ok(())
}

fn begin_with_snapshot(config: &Config) -> Result<()> {
    if config.has_append_only_files() || !config.snapshot().exists() {
        return Ok(());
    }
    // A snapshot is a valid beginning of an append-only file, and Redis never appends to the file that it converts.
    fs::hard_link(config.snapshot(), config.single_append_only_file())
        .context("cannot begin the append-only file with the snapshot")?;
    log("began the append-only file with the snapshot");
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::super::config::tests::config;
    use super::*;
    use crate::engine::replication::CopyId;

    const AFTER_A_CRASH: Start = Start { is_durable: true, is_seed: false, last_stop: None };

    /// Starts on a snapshot and an append-only file, each of which contains its name. Returns the one that Redis would load.
    fn loaded(lines: &str, last_run: Option<bool>, start: Start) -> String {
        let directory = tempfile::tempdir().unwrap();
        let mut config = config(&format!("dir {}\n{lines}", directory.path().display()));
        fs::write(config.snapshot(), "snapshot").unwrap();
        fs::write(config.single_append_only_file(), "log").unwrap();
        if let Some(is_current) = last_run {
            RunNote { is_current, followed: None }.write(&config).unwrap();
        }
        prepare(&mut config, start).unwrap();
        let file = if config.is_on("appendonly") { config.single_append_only_file() } else { config.snapshot() };
        fs::read_to_string(file).unwrap()
    }

    #[test]
    fn only_the_append_only_files_of_the_last_server_are_loaded() {
        assert_eq!(loaded("appendonly no", Some(true), AFTER_A_CRASH), "log");
        assert_eq!(loaded("appendonly yes", Some(false), AFTER_A_CRASH), "snapshot");
        assert_eq!(loaded("appendonly no", None, AFTER_A_CRASH), "snapshot");
        assert_eq!(loaded("appendonly yes", None, AFTER_A_CRASH), "log");
    }

    #[test]
    fn a_seed_after_a_graceful_stop_loads_the_snapshot() {
        let last_stop = Some(StopNote { id: CopyId(1), keys: 1, is_append_only_file_current: true, end: None });
        assert_eq!(loaded("", Some(true), Start { last_stop, ..AFTER_A_CRASH }), "log");
        assert_eq!(loaded("", Some(true), Start { last_stop, is_seed: true, ..AFTER_A_CRASH }), "snapshot");
    }

    #[test]
    fn a_cache_or_a_server_without_space_starts_as_its_file_says() {
        let directory = tempfile::tempdir().unwrap();
        let mut config = config(&format!("dir {}", directory.path().display()));
        assert!(!prepare(&mut config, Start { is_durable: false, ..AFTER_A_CRASH }).unwrap().is_current);
        // A sparse file takes no space.
        let disk = statvfs(directory.path()).unwrap();
        fs::File::create(config.snapshot()).unwrap().set_len(disk.blocks() * disk.fragment_size()).unwrap();
        assert!(!prepare(&mut config, AFTER_A_CRASH).unwrap().is_current);
        assert!(!config.is_on("appendonly"));
    }
}
