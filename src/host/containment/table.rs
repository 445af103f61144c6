//! A snapshot of the host's processes, read once and shared by all resources of an inspection.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use nix::unistd::{Pid, getpid};

use crate::host::loopback_demo;
use crate::host::procfs::{self, Stat};
use crate::package::{NodeName, PackageName, Resource};

/// The process name of the init of a leash.
pub(super) const LEASH_INIT: &str = "pkgctl-init";

/// The host's processes.
#[derive(Default)]
pub(super) struct Table {
    stats: BTreeMap<Pid, Stat>,
    children: BTreeMap<Pid, Vec<Pid>>,
    /// Processes in leashes and containers, by PID namespace.
    namespaces: BTreeMap<PathBuf, Vec<Pid>>,
    /// Processes in the agent's PID namespace, by the fingerprint of their command line.
    commands: BTreeMap<u32, Vec<Pid>>,
    /// Processes in the agent's PID namespace that have `PKG_*` variables.
    variables: Vec<(Pid, Vec<String>)>,
}

impl Table {
    pub fn read() -> Self {
        let (mut table, own) = (Self::default(), procfs::link(getpid(), "ns/pid"));
        for pid in procfs::pids() {
            let Some(stat) = procfs::stat(pid) else { continue };
            table.children.entry(stat.parent).or_default().push(pid);
            table.stats.insert(pid, stat);
            // Without namespaces, a health check or another demo's program would look like an escaped process.
            if loopback_demo::is_node() {
                continue;
            }
            let Some(namespace) = procfs::link(pid, "ns/pid") else { continue };
            if Some(&namespace) != own.as_ref() {
                table.namespaces.entry(namespace).or_default().push(pid);
            } else if let Some(command) = fingerprint(&procfs::arguments(pid)) {
                table.commands.entry(command).or_default().push(pid);
                let variables = procfs::package_variables(pid);
                table.variables.extend((!variables.is_empty()).then_some((pid, variables)));
            }
        }
        table
    }

    pub fn count(&self) -> u32 {
        u32::try_from(self.stats.len()).unwrap_or(u32::MAX)
    }

    pub fn stat(&self, pid: Pid) -> Option<&Stat> {
        self.stats.get(&pid)
    }

    pub fn pids(&self) -> impl Iterator<Item = Pid> {
        self.stats.keys().copied()
    }

    /// The roots that are in the table, and their descendants.
    pub fn with_descendants(&self, roots: impl IntoIterator<Item = Pid>) -> BTreeSet<Pid> {
        let (mut pending, mut found) = (Vec::from_iter(roots), BTreeSet::new());
        while let Some(pid) = pending.pop() {
            if self.stats.contains_key(&pid) && found.insert(pid) {
                pending.extend(self.children.get(&pid).into_iter().flatten());
            }
        }
        found
    }

    /// The members of a set whose parent is not in the set.
    pub fn roots(&self, set: &BTreeSet<Pid>) -> impl Iterator<Item = (Pid, &Stat)> {
        set.iter().filter_map(|pid| Some((*pid, self.stat(*pid).filter(|stat| !set.contains(&stat.parent))?)))
    }

    /// All processes in the leash whose main process is given; none if the leash has ended.
    pub fn leash(&self, main: Pid) -> Option<BTreeSet<Pid>> {
        let init = self.stat(main)?.parent;
        self.stat(init).filter(|stat| stat.name == LEASH_INIT)?;
        // The namespace also has daemons whose parent exited while the table was being read.
        let namespace = procfs::link(init, "ns/pid").and_then(|namespace| self.namespaces.get(&namespace));
        Some(self.with_descendants(namespace.into_iter().flatten().copied().chain([init])))
    }

    /// The processes outside any leash that have this command line.
    pub fn running(&self, fingerprint: u32) -> &[Pid] {
        self.commands.get(&fingerprint).map_or(&[], Vec::as_slice)
    }

    /// The processes outside any leash that inherited a resource's environment, as `at` jobs do.
    pub fn marked(&self, package: &PackageName, node: &NodeName, resource: &Resource) -> Vec<Pid> {
        let found = self.variables.iter().filter(|(_, variables)| is_marked(variables, package, node, resource));
        found.map(|(pid, _)| *pid).collect()
    }
}

/// Whether these `PKG_*` variables are those of the resource.
pub(super) fn is_marked(variables: &[String], package: &PackageName, node: &NodeName, resource: &Resource) -> bool {
    let has = |name: &str, value: &str| variables.iter().any(|entry| entry.split_once('=') == Some((name, value)));
    match resource.kind.hold().unit() {
        Some(unit) => has("PKG_UNIT", unit),
        None => {
            has("PKG_NAME", package.as_str())
                && has("PKG_NODE", node.as_str())
                && has("PKG_RESOURCE", resource.name.as_str())
        }
    }
}

/// A checksum of a command line, which itself can contain secrets. Servers pad rewritten command lines to varying lengths.
pub(super) fn fingerprint(command: &[String]) -> Option<u32> {
    (!command.is_empty()).then(|| crc32fast::hash(command.join(" ").trim_end().as_bytes()))
}
