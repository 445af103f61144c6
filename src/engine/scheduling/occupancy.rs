//! Tracks which packages are on or moving to each node, and the capacity that remains.

use std::collections::{BTreeMap, BTreeSet};

use crate::engine::NodeId;
use crate::engine::model::state::{Desired, PackageEntry, State};
use crate::engine::scheduling::placement::Obstacle;
use crate::package::{Package, PackageName};

/// The load of all nodes. The planner updates it as it decides, so that later decisions account for earlier ones.
#[derive(Clone, Debug, Default)]
pub(crate) struct Occupancy<'s> {
    locations: BTreeMap<&'s PackageName, NodeId>,
    nodes: BTreeMap<NodeId, Load<'s>>,
    empty_load: Load<'s>,
}

/// The packages and used capacity of one node.
#[derive(Clone, Debug, Default)]
pub struct Load<'s> {
    packages: BTreeMap<&'s PackageName, &'s PackageEntry>,
    used: BTreeMap<&'s str, u64>,
}

/// Where packages are still owned. Unlike in [`Occupancy`], a package that is halted or moving counts until it is released.
pub(crate) struct Owners<'s>(Occupancy<'s>);

impl<'s> Owners<'s> {
    pub(crate) fn of(state: &'s State) -> Self {
        if state.packages.values().all(|entry| entry.definition.constraints.apart_from.is_empty()) {
            return Self(Occupancy::default());
        }
        Self::with(state.packages.values())
    }

    /// The part of [`Owners::of`] that matters to this package.
    pub(crate) fn against(state: &'s State, entry: &PackageEntry) -> Self {
        Self::with(entries(state, entry.separated().collect()))
    }

    fn with(entries: impl Iterator<Item = &'s PackageEntry>) -> Self {
        Self(Occupancy::at(entries.filter_map(|entry| Some((entry, entry.owner.as_ref()?.node))).collect()))
    }

    /// Whether `node` owns no package from which this one must be apart.
    pub(crate) fn is_separate(&self, entry: &PackageEntry, node: NodeId) -> bool {
        self.0.on(node).has_capacity_for(entry, None).is_ok()
    }
}

/// Whether no load can keep the package off a node. Callers then need not work out where the other packages will be.
pub(crate) fn fits_anywhere(state: &State, entry: &PackageEntry) -> bool {
    let is_limited = |what: &String| state.capacities.values().any(|capacities| capacities.contains_key(what));
    entry.separated().next().is_none() && !entry.definition.constraints.needs.keys().any(is_limited)
}

fn entries<'s>(state: &'s State, names: BTreeSet<&PackageName>) -> impl Iterator<Item = &'s PackageEntry> {
    names.into_iter().filter_map(|name| state.packages.get(name))
}

/// Where a package is, or is moving to.
fn seat(entry: &PackageEntry) -> Option<NodeId> {
    let owner = entry.owner.as_ref()?;
    Some(owner.moving_to.as_ref().map_or(owner.node, |switch| switch.to))
}

impl<'s> Occupancy<'s> {
    /// The occupancy according to the replicated state.
    pub fn of(state: &'s State) -> Self {
        Self::with(state.packages.values())
    }

    /// The part of [`Occupancy::of`] that decides where this package fits. It is much cheaper to build.
    pub(crate) fn against(state: &'s State, entry: &PackageEntry) -> Self {
        let mut competitors: BTreeSet<&PackageName> = entry.separated().collect();
        for what in entry.definition.constraints.needs.keys() {
            let users = state.packages.values().filter(|other| other.definition.constraints.needs.contains_key(what));
            competitors.extend(users.map(PackageEntry::name));
        }
        Self::with(entries(state, competitors))
    }

    fn with(entries: impl Iterator<Item = &'s PackageEntry>) -> Self {
        let running = entries.filter(|entry| entry.desired == Desired::Running);
        Self::at(running.filter_map(|entry| Some((entry, seat(entry)?))).collect())
    }

    fn at(seated: Vec<(&'s PackageEntry, NodeId)>) -> Self {
        let mut by_node = BTreeMap::<NodeId, Vec<&PackageEntry>>::new();
        for (entry, node) in &seated {
            by_node.entry(*node).or_default().push(entry);
        }
        Self {
            locations: seated.into_iter().map(|(entry, node)| (entry.name(), node)).collect(),
            nodes: by_node.into_iter().map(|(node, entries)| (node, Load::with(entries))).collect(),
            empty_load: Load::default(),
        }
    }

    /// Places a package on `node`, removing it from its previous node.
    pub fn put(&mut self, entry: &'s PackageEntry, node: NodeId) {
        let name = entry.name();
        self.take(name);
        self.locations.insert(name, node);
        self.nodes.entry(node).or_default().put(entry);
    }

    /// Removes a package from its node.
    pub fn take(&mut self, package: &PackageName) {
        let before = self.locations.remove(package);
        before.and_then(|node| self.nodes.get_mut(&node)).into_iter().for_each(|load| load.take(package));
    }

    /// The node that a package is on, or is planned to move to.
    pub(crate) fn seat(&self, package: &PackageName) -> Option<NodeId> {
        self.locations.get(package).copied()
    }

    /// The load of `node`.
    pub fn on(&self, node: NodeId) -> &Load<'s> {
        self.nodes.get(&node).unwrap_or(&self.empty_load)
    }
}

impl<'s> Load<'s> {
    /// A map is built much faster from sorted keys than by insertions.
    fn with(entries: Vec<&'s PackageEntry>) -> Self {
        let mut load =
            Self { packages: entries.iter().map(|entry| (entry.name(), *entry)).collect(), ..Self::default() };
        for entry in entries {
            load.add_needs(entry);
        }
        load
    }

    /// Adds a package.
    pub fn put(&mut self, entry: &'s PackageEntry) {
        if self.packages.insert(entry.name(), entry).is_none() {
            self.add_needs(entry);
        }
    }

    fn add_needs(&mut self, entry: &'s PackageEntry) {
        for (what, count) in &entry.definition.constraints.needs {
            *self.used.entry(what).or_default() += u64::from(*count);
        }
    }

    /// Removes a package.
    pub fn take(&mut self, package: &PackageName) {
        let Some(entry) = self.packages.remove(package) else { return };
        for (what, count) in &entry.definition.constraints.needs {
            self.used.entry(what).and_modify(|used| *used -= u64::from(*count));
        }
    }

    /// The node's packages, excluding `but`.
    pub fn others(&self, but: &PackageName) -> impl Iterator<Item = (&'s PackageName, &'s PackageEntry)> {
        self.packages.iter().filter(move |(name, _)| **name != but).map(|(name, entry)| (*name, *entry))
    }

    /// The number of packages, excluding `but`.
    pub fn count(&self, but: &PackageName) -> usize {
        self.packages.len() - usize::from(self.packages.contains_key(but))
    }

    /// Checks that the package fits alongside the others, given `apart_from` and the node's capacities.
    ///
    /// # Errors
    /// The violated constraint.
    pub(crate) fn has_capacity_for(
        &self,
        entry: &PackageEntry,
        capacities: Option<&BTreeMap<String, u32>>,
    ) -> Result<(), Obstacle> {
        let Package { name, constraints, .. } = &entry.definition;
        if let Some(other) = entry.separated().filter(|other| *other != name && self.packages.contains_key(other)).min()
        {
            return Err(Obstacle::Apart { other: other.clone() });
        }
        for (what, needed) in &constraints.needs {
            let Some(has) = capacities.and_then(|capacities| capacities.get(what)) else { continue };
            let free = self.free(entry, what, *has);
            if u64::from(*needed) > free {
                return Err(Obstacle::Full {
                    what: format!("the package needs {what} = {needed}, with only {free} free"),
                });
            }
        }
        Ok(())
    }

    /// The capacity that the other packages leave free.
    fn free(&self, entry: &PackageEntry, what: &str, has: u32) -> u64 {
        let Package { name, .. } = &entry.definition;
        let own = self.packages.get(name).and_then(|stored| stored.definition.constraints.needs.get(what));
        let others = self.used.get(what).copied().unwrap_or(0) - own.copied().map_or(0, u64::from);
        u64::from(has).saturating_sub(others)
    }

    /// The smallest share, in thousandths, that would remain free of any capacity that the package needs.
    pub fn room(&self, entry: &PackageEntry, capacities: Option<&BTreeMap<String, u32>>) -> u64 {
        let left = |(what, needed): (&String, &u32)| {
            let has = *capacities?.get(what)?;
            Some(self.free(entry, what, has).saturating_sub(u64::from(*needed)) * 1000 / u64::from(has.max(1)))
        };
        entry.definition.constraints.needs.iter().filter_map(left).min().unwrap_or(1000)
    }
}
