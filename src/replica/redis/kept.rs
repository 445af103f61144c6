//! Keeps a copy's files before it follows a primary that may lack some of its data (R24).
//!
//! Each set is a directory of hard links, named after its time. Redis replaces its files by renaming, so the links keep their data.

use std::fs::{self, DirBuilder};
use std::io;
use std::os::unix::fs::DirBuilderExt;
use std::path::{Path, PathBuf};

use super::config::Config;
use crate::atomic_file::sync_parent;
use crate::engine::WallMillis;

const SETS_MAX: usize = 3;

fn root(config: &Config) -> PathBuf {
    config.snapshot().with_added_extension("kept")
}

/// The kept sets, the oldest first.
pub(super) fn list(config: &Config) -> Vec<PathBuf> {
    let entries = fs::read_dir(root(config)).into_iter().flatten().flatten();
    let mut sets: Vec<(u64, PathBuf)> =
        entries.filter_map(|entry| Some((entry.file_name().to_str()?.parse().ok()?, entry.path()))).collect();
    sets.sort();
    sets.into_iter().map(|(_, path)| path).collect()
}

/// Keeps the snapshot and, if they have the data, the append-only files. Returns the new set.
pub(super) fn keep(config: &Config, with_append_only_files: bool, now: WallMillis) -> io::Result<PathBuf> {
    // A set that is incomplete must not count, or displace another.
    let unfinished = root(config).join("unfinished");
    if unfinished.exists() {
        fs::remove_dir_all(&unfinished)?;
    }
    DirBuilder::new().recursive(true).mode(0o700).create(&unfinished)?;
    if config.snapshot().exists() {
        link_into(&unfinished, &config.snapshot())?;
    }
    if with_append_only_files {
        link_into(&unfinished, &config.append_only_directory())?;
    }
    let set = root(config).join(now.0.to_string());
    fs::rename(&unfinished, &set)?;
    sync_parent(&set)?;
    sync_parent(&root(config))?;
    remove_surplus(config, &set)?;
    Ok(set)
}

/// Links a file, or a directory's files, into `target`. A file on another filesystem is copied.
fn link_into(target: &Path, source: &Path) -> io::Result<()> {
    let target = target.join(source.file_name().unwrap_or_default());
    if source.is_dir() {
        fs::create_dir(&target)?;
        for entry in fs::read_dir(source)? {
            link_into(&target, &entry?.path())?;
        }
    } else if fs::hard_link(source, &target).is_err() {
        fs::copy(source, &target)?;
        fs::File::open(&target)?.sync_all()?;
    }
    sync_parent(&target)
}

/// Removes the oldest sets. The largest stays, because a series of failures may have overwritten the data with ever less.
fn remove_surplus(config: &Config, newest: &Path) -> io::Result<()> {
    let sets = list(config);
    let largest = sets.iter().max_by_key(|set| size(set));
    let removable = sets.iter().filter(|set| Some(*set) != largest && *set != newest);
    removable.take(sets.len().saturating_sub(SETS_MAX)).try_for_each(fs::remove_dir_all)
}

fn size(path: &Path) -> u64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| size(&entry.path())).sum(),
        Err(_) => fs::metadata(path).map_or(0, |file| file.len()),
    }
}

#[cfg(test)]
mod tests {
    use super::super::config::tests::config;
    use super::*;

    #[test]
    fn the_newest_sets_and_the_largest_outlast_the_files() {
        let directory = tempfile::tempdir().unwrap();
        let config = config(&format!("dir {}", directory.path().display()));
        fs::create_dir(config.append_only_directory()).unwrap();
        let log = config.append_only_directory().join("log");
        for (time, data) in (1..).zip(["a", "the most", "b", "c", "d"]) {
            fs::write(&log, data).unwrap();
            keep(&config, true, WallMillis(time)).unwrap();
            fs::remove_file(&log).unwrap();
        }
        let kept: Vec<String> =
            list(&config).iter().map(|set| fs::read_to_string(set.join("appendonlydir/log")).unwrap()).collect();
        assert_eq!(kept, ["the most", "c", "d"]);
    }
}
