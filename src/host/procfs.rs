//! Facts about other processes, from /proc. A process can exit at any time, so every answer is optional.
//!
//! Command lines and environments are read from the process's memory. That can block, so async code must not call these.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::fmt::Display;
use std::fs::{self, File};
use std::io::{self, Read};
use std::path::PathBuf;

use nix::unistd::Pid;
use procfs_core::FromRead;
use procfs_core::process::Stat as RawStat;

/// Microseconds per clock tick in /proc: USER_HZ is 100 on all supported architectures.
const TICK_US: u64 = 10_000;
/// Enough to read most files in /proc/PID with one call.
const READ_BYTES: usize = 4096;

/// The fields of /proc/PID/stat that are used here.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Stat {
    /// The first 15 bytes of the name of the program or script.
    pub name: String,
    pub parent: Pid,
    /// Running, or waiting for a disk.
    pub is_busy: bool,
    /// Time from boot to the fork.
    pub started_us: u64,
}

/// The ids of all processes, in ascending order.
pub(crate) fn pids() -> Vec<Pid> {
    let entries = fs::read_dir("/proc").into_iter().flatten().flatten();
    entries.filter_map(|entry| entry.file_name().to_str()?.parse().ok().map(Pid::from_raw)).collect()
}

/// These processes and their descendants, including those in other process groups. Parents precede their children.
pub(crate) fn with_descendants(roots: impl IntoIterator<Item = Pid>) -> Vec<Pid> {
    let mut roots = roots.into_iter().peekable();
    if roots.peek().is_none() {
        return Vec::new();
    }
    Tree::read().with_descendants(roots)
}

/// A snapshot of all processes and their parents.
#[derive(Default)]
pub(crate) struct Tree {
    pub stats: BTreeMap<Pid, Stat>,
    children: BTreeMap<Pid, Vec<Pid>>,
}

impl Tree {
    pub(crate) fn read() -> Self {
        let mut tree = Self::default();
        for pid in pids() {
            let Some(stat) = stat(pid) else { continue };
            tree.children.entry(stat.parent).or_default().push(pid);
            tree.stats.insert(pid, stat);
        }
        tree
    }

    /// The roots that are in the snapshot, followed by their descendants.
    pub(crate) fn with_descendants(&self, roots: impl IntoIterator<Item = Pid>) -> Vec<Pid> {
        let mut pending = VecDeque::from_iter(roots);
        let mut seen = BTreeSet::new();
        let mut found = Vec::new();
        while let Some(pid) = pending.pop_front() {
            if self.stats.contains_key(&pid) && seen.insert(pid) {
                found.push(pid);
                pending.extend(self.children.get(&pid).into_iter().flatten());
            }
        }
        found
    }
}

/// Whether a process group has a member that is not a zombie.
pub(crate) fn has_live_member(group: Pid) -> bool {
    let mut stats = pids().into_iter().filter_map(|pid| read_stat(pid).ok());
    stats.any(|stat| stat.pgrp == group.as_raw() && stat.state != 'Z')
}

/// The most recently assigned process id.
pub(crate) fn last_pid() -> Option<i32> {
    fs::read_to_string("/proc/sys/kernel/ns_last_pid").ok()?.trim().parse().ok()
}

/// All fields of /proc/PID/stat. `process` is a PID or `self`.
pub(crate) fn read_stat(process: impl Display) -> io::Result<RawStat> {
    RawStat::from_read(&read(process, "stat")?[..]).map_err(io::Error::other)
}

/// None for a process that has exited, even if it has not been reaped.
pub(crate) fn stat(pid: Pid) -> Option<Stat> {
    of_live_process(read_stat(pid).ok()?)
}

fn of_live_process(stat: RawStat) -> Option<Stat> {
    // The first thread is also a zombie while the other threads continue.
    if matches!(stat.state, 'Z' | 'X') && stat.num_threads <= 1 {
        return None;
    }
    Some(Stat {
        name: stat.comm,
        parent: Pid::from_raw(stat.ppid),
        is_busy: matches!(stat.state, 'R' | 'D'),
        started_us: stat.starttime * TICK_US,
    })
}

/// The command line; empty for kernel threads, and during exec and exit.
pub(crate) fn arguments(pid: Pid) -> Vec<String> {
    words(pid, "cmdline").collect()
}

/// The `PKG_*=value` entries of the environment that the process started with, and `SERVICE_RESULT`, which systemd sets for
/// stop commands.
pub(crate) fn package_variables(pid: Pid) -> Vec<String> {
    words(pid, "environ").filter(|entry| entry.starts_with("PKG_") || entry.starts_with("SERVICE_RESULT=")).collect()
}

/// Whether the process has attached the System V shared memory with this id, which its mappings show in place of an inode.
pub(crate) fn is_attached_to(pid: Pid, segment: u64) -> bool {
    String::from_utf8_lossy(&read(pid, "maps").unwrap_or_default()).lines().any(|line| {
        let mut columns = line.split_whitespace().skip(4);
        columns.next().is_some_and(|inode| inode.parse() == Ok(segment))
            && columns.next().is_some_and(|path| path.starts_with("/SYSV"))
    })
}

/// The target of a link in /proc/PID, such as `exe` or `ns/pid`.
pub(crate) fn link(pid: Pid, name: &str) -> Option<PathBuf> {
    fs::read_link(format!("/proc/{pid}/{name}")).ok()
}

/// Reads a file in /proc/PID. `fs::read` would ask for its size, which is always 0, and then begin with tiny reads.
fn read(process: impl Display, file: &str) -> io::Result<Vec<u8>> {
    let mut bytes = Vec::with_capacity(READ_BYTES);
    File::open(format!("/proc/{process}/{file}"))?.take(u64::MAX).read_to_end(&mut bytes)?;
    Ok(bytes)
}

fn words(pid: Pid, file: &str) -> impl Iterator<Item = String> {
    let bytes = read(pid, file).unwrap_or_default();
    let all: Vec<String> = String::from_utf8_lossy(&bytes).split_terminator('\0').map(str::to_owned).collect();
    all.into_iter()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_name_may_contain_parentheses_and_only_a_zombie_without_threads_has_exited() {
        let line = |state, threads| {
            let line =
                format!("7 (a) S (b) {state} 5 7 7 0 -1 0 0 0 0 0 0 0 0 0 20 0 {threads} 0 123{}", " 0".repeat(30));
            RawStat::from_read(line.as_bytes()).unwrap()
        };
        let expected = Stat { name: "a) S (b".into(), parent: Pid::from_raw(5), is_busy: true, started_us: 1_230_000 };
        assert_eq!(of_live_process(line("R", 1)), Some(expected));
        assert_eq!(of_live_process(line("Z", 1)), None);
        assert!(of_live_process(line("Z", 2)).is_some());
    }
}
