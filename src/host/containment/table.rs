//! A snapshot of the host's processes, read once and shared by all resources of an inspection.

use std::cell::OnceCell;
use std::collections::{BTreeMap, BTreeSet};
use std::path::Path;
use std::sync::{Arc, Mutex, PoisonError};

use nix::unistd::{Pid, getpid};

use crate::host::loopback_demo;
use crate::host::procfs::{self, Stat, Tree};
use crate::host::units::tag::Tag;
use crate::package::{NodeName, PackageName, Resource};

/// The process name of the init of a leash.
pub(super) const LEASH_INIT: &str = "pkgctl-init";

/// PID namespaces, by the id and start time of a process.
type Namespaces = BTreeMap<(Pid, u64), Arc<Path>>;

/// The namespaces of the previous table. A process never changes its PID namespace.
#[derive(Default)]
pub(super) struct NamespaceCache(Mutex<Arc<Namespaces>>);

/// The host's processes.
#[derive(Default)]
pub(super) struct Table {
    tree: Tree,
    namespace_of: Arc<Namespaces>,
    /// Processes in leashes and containers, by PID namespace.
    namespaces: BTreeMap<Arc<Path>, Vec<Pid>>,
    /// Processes in the agent's PID namespace, by the fingerprint of their command line.
    commands: BTreeMap<u32, Vec<Pid>>,
    /// The `PKG_*` variables of processes in the agent's PID namespace, by the unit or package that they name.
    variables: BTreeMap<String, Vec<(Pid, Vec<String>)>>,
    /// Read for the first unit that has a tag.
    tags: OnceCell<BTreeMap<Tag, Vec<Pid>>>,
}

impl Table {
    pub fn read(cache: &NamespaceCache) -> Self {
        let tree = Tree::read();
        // Without namespaces, a health check or another demo's program would look like an escaped process.
        if loopback_demo::is_node() {
            return Self { tree, ..Self::default() };
        }
        // The lock is not held while reading, which can block.
        let known = cache.0.lock().unwrap_or_else(PoisonError::into_inner).clone();
        let own = procfs::link(getpid(), "ns/pid");
        let mut table = Self::default();
        let mut namespace_of = Namespaces::new();
        for (&pid, stat) in &tree.stats {
            let key = (pid, stat.started_us);
            let namespace = known.get(&key).cloned().or_else(|| procfs::link(pid, "ns/pid").map(Arc::from));
            let Some(namespace) = namespace else { continue };
            if Some(&*namespace) != own.as_deref() {
                table.namespaces.entry(namespace.clone()).or_default().push(pid);
            } else if let Some(command) = fingerprint(&procfs::arguments(pid)) {
                table.commands.entry(command).or_default().push(pid);
                table.add_variables(pid, &procfs::package_variables(pid));
            }
            namespace_of.insert(key, namespace);
        }
        let namespace_of = Arc::new(namespace_of);
        *cache.0.lock().unwrap_or_else(PoisonError::into_inner) = namespace_of.clone();
        Self { tree, namespace_of, ..table }
    }

    fn add_variables(&mut self, pid: Pid, variables: &[String]) {
        let name = |entry: &'_ String| {
            entry.strip_prefix("PKG_UNIT=").or_else(|| entry.strip_prefix("PKG_NAME=")).map(str::to_owned)
        };
        for name in variables.iter().filter_map(name).collect::<BTreeSet<_>>() {
            self.variables.entry(name).or_default().push((pid, variables.to_vec()));
        }
    }

    pub fn count(&self) -> u32 {
        u32::try_from(self.tree.stats.len()).unwrap_or(u32::MAX)
    }

    pub fn stat(&self, pid: Pid) -> Option<&Stat> {
        self.tree.stats.get(&pid)
    }

    /// The processes that have a unit's tag.
    pub(crate) fn tagged(&self, tag: Tag) -> &[Pid] {
        let tags = self.tags.get_or_init(|| {
            let mut tags: BTreeMap<Tag, Vec<Pid>> = BTreeMap::new();
            for (tag, pid) in self.tree.stats.keys().filter_map(|pid| Some((Tag::of(*pid)?, *pid))) {
                tags.entry(tag).or_default().push(pid);
            }
            tags
        });
        tags.get(&tag).map_or(&[], Vec::as_slice)
    }

    /// The roots that are in the table, and their descendants.
    pub(crate) fn with_descendants(&self, roots: impl IntoIterator<Item = Pid>) -> BTreeSet<Pid> {
        self.tree.with_descendants(roots).into_iter().collect()
    }

    /// The members of a set whose parent is not in the set.
    pub(crate) fn roots(&self, set: &BTreeSet<Pid>) -> impl Iterator<Item = (Pid, &Stat)> {
        set.iter().filter_map(|pid| Some((*pid, self.stat(*pid).filter(|stat| !set.contains(&stat.parent))?)))
    }

    /// All processes in the leash whose main process is given; none if the leash has ended.
    pub fn leash(&self, main: Pid) -> Option<BTreeSet<Pid>> {
        let init = self.stat(main)?.parent;
        let started_us = self.stat(init).filter(|stat| stat.name == LEASH_INIT)?.started_us;
        // The namespace also has daemons whose parent exited while the table was being read.
        let namespace = self.namespace_of.get(&(init, started_us)).and_then(|namespace| self.namespaces.get(namespace));
        Some(self.with_descendants(namespace.into_iter().flatten().copied().chain([init])))
    }

    /// The processes outside any leash that have this command line.
    pub fn running(&self, fingerprint: u32) -> &[Pid] {
        self.commands.get(&fingerprint).map_or(&[], Vec::as_slice)
    }

    /// The processes outside any leash that inherited a resource's environment, as `at` jobs do.
    pub fn marked(&self, package: &PackageName, node: &NodeName, resource: &Resource) -> Vec<Pid> {
        let named = self.variables.get(resource.hold().unit().unwrap_or(package.as_str()));
        let found = named.into_iter().flatten().filter(|(_, variables)| is_marked(variables, package, node, resource));
        found.map(|(pid, _)| *pid).collect()
    }
}

/// Whether these `PKG_*` variables are those of the resource.
pub(super) fn is_marked(variables: &[String], package: &PackageName, node: &NodeName, resource: &Resource) -> bool {
    let has = |name: &str, value: &str| variables.iter().any(|entry| entry.split_once('=') == Some((name, value)));
    match resource.hold().unit() {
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::package::parse;

    #[test]
    fn a_cached_namespace_applies_only_to_the_same_process() {
        let started_us = procfs::stat(getpid()).unwrap().started_us;
        let other: Arc<Path> = Path::new("pid:[1]").into();
        for (cached_us, is_used) in [(started_us, true), (started_us + 1, false)] {
            let cache = NamespaceCache(Mutex::new(Arc::new([((getpid(), cached_us), other.clone())].into())));
            assert_eq!(Table::read(&cache).namespaces.contains_key(&other), is_used);
            assert_eq!(cache.0.lock().unwrap().contains_key(&(getpid(), cached_us)), is_used);
        }
    }

    #[test]
    fn marked_processes_are_found_by_package_or_unit() {
        let text = "name = 'p'\nnodes = ['n1']\n[[resource]]\nname = 's'\nkind = 'script'\nscript = '/bin/db'\n\
                    [[resource]]\nkind = 'systemd'\nunit = 'db.service'\n";
        let package = parse("p", text).unwrap();
        let mut table = Table::default();
        let environments =
            ["PKG_NAME=p PKG_NODE=n1 PKG_RESOURCE=s", "PKG_NAME=p PKG_NODE=n2 PKG_RESOURCE=s", "PKG_UNIT=db.service"];
        for (pid, variables) in (1..).zip(environments) {
            table.add_variables(Pid::from_raw(pid), &variables.split(' ').map(str::to_owned).collect::<Vec<_>>());
        }
        for (resource, pid) in package.resources.iter().zip([1, 3]) {
            assert_eq!(table.marked(&package.name, &package.nodes[0], resource), [Pid::from_raw(pid)]);
        }
    }
}
