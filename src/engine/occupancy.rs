//! Which packages are on which node, or on their way there, and what they leave of it for others.

use std::collections::BTreeMap;

use super::NodeId;
use super::placement::Obstacle;
use super::state::{Desired, PackageEntry, State};
use crate::package::{Package, PackageName};

/// Of every node. The planner keeps it while it decides, so that a later decision sees the earlier ones.
#[derive(Clone, Debug, Default)]
pub struct Occupancy<'s> {
    seats: BTreeMap<&'s PackageName, NodeId>,
    nodes: BTreeMap<NodeId, Load<'s>>,
    nothing: Load<'s>,
}

/// What one node has.
#[derive(Clone, Debug, Default)]
pub struct Load<'s> {
    packages: BTreeMap<&'s PackageName, &'s PackageEntry>,
    used: BTreeMap<&'s str, u64>,
    /// How many of them stay apart from others.
    apart: usize,
}

/// Where a package is, or is moving to.
fn seat(entry: &PackageEntry) -> Option<NodeId> {
    let owner = entry.owner.as_ref()?;
    Some(owner.moving_to.as_ref().map_or(owner.node, |switch| switch.to))
}

impl<'s> Occupancy<'s> {
    /// As the state has it.
    pub fn of(state: &'s State) -> Self {
        let mut all = Self::default();
        for entry in state.packages.values().filter(|entry| entry.desired == Desired::Running) {
            seat(entry).into_iter().for_each(|node| all.put(entry, node));
        }
        all
    }

    /// It was decided that a package goes there.
    pub fn put(&mut self, entry: &'s PackageEntry, node: NodeId) {
        let name = &entry.definition.name;
        self.take(name);
        self.seats.insert(name, node);
        self.nodes.entry(node).or_default().put(entry);
    }

    /// It was decided that a package leaves its node.
    pub fn take(&mut self, package: &PackageName) {
        let before = self.seats.remove(package);
        before.and_then(|node| self.nodes.get_mut(&node)).into_iter().for_each(|load| load.take(package));
    }

    /// Where a package is, or is decided to go.
    pub fn seat(&self, package: &PackageName) -> Option<NodeId> {
        self.seats.get(package).copied()
    }

    /// What a node has.
    pub fn on(&self, node: NodeId) -> &Load<'s> {
        self.nodes.get(&node).unwrap_or(&self.nothing)
    }
}

impl<'s> Load<'s> {
    /// The packages that are on `node` or moving there.
    pub(crate) fn of(state: &'s State, node: NodeId) -> Self {
        let mut load = Self::default();
        let is_there = |entry: &&PackageEntry| entry.desired == Desired::Running && seat(entry) == Some(node);
        state.packages.values().filter(is_there).for_each(|entry| load.put(entry));
        load
    }

    /// One more.
    pub fn put(&mut self, entry: &'s PackageEntry) {
        let Package { name, wishes, .. } = &entry.definition;
        if self.packages.insert(name, entry).is_none() {
            self.apart += usize::from(!wishes.apart_from.is_empty());
            wishes.needs.iter().for_each(|(what, count)| *self.used.entry(what).or_default() += u64::from(*count));
        }
    }

    /// One less.
    pub fn take(&mut self, package: &PackageName) {
        let Some(entry) = self.packages.remove(package) else { return };
        let wishes = &entry.definition.wishes;
        self.apart -= usize::from(!wishes.apart_from.is_empty());
        for (what, count) in &wishes.needs {
            self.used.entry(what).and_modify(|used| *used -= u64::from(*count));
        }
    }

    /// Its packages, but for one.
    pub fn others(&self, but: &PackageName) -> impl Iterator<Item = (&'s PackageName, &'s PackageEntry)> {
        self.packages.iter().filter(move |(name, _)| **name != but).map(|(name, entry)| (*name, *entry))
    }

    /// How many packages are there, but for one.
    pub fn count(&self, but: &PackageName) -> usize {
        self.packages.len() - usize::from(self.packages.contains_key(but))
    }

    /// Whether there is room for a package beside the others, on a node that has so much.
    ///
    /// # Errors
    /// What is in its way.
    pub fn bears(&self, entry: &PackageEntry, capacities: Option<&BTreeMap<String, u32>>) -> Result<(), Obstacle> {
        let Package { name, wishes, .. } = &entry.definition;
        if self.apart > 0 || !wishes.apart_from.is_empty() {
            let apart = |(other, stored): &(&PackageName, &PackageEntry)| {
                wishes.apart_from.contains(other) || stored.definition.wishes.apart_from.contains(name)
            };
            if let Some((other, _)) = self.others(name).find(apart) {
                return Err(Obstacle::Apart { other: other.clone() });
            }
        }
        for (what, needed) in &wishes.needs {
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

    /// What is left for a package, itself left out.
    fn free(&self, entry: &PackageEntry, what: &str, has: u32) -> u64 {
        let Package { name, .. } = &entry.definition;
        let own = self.packages.get(name).and_then(|stored| stored.definition.wishes.needs.get(what));
        let others = self.used.get(what).copied().unwrap_or(0) - own.copied().map_or(0, u64::from);
        u64::from(has).saturating_sub(others)
    }

    /// How much would be left beside a package, in thousandths of what the node has, of what it needs and is scarcest.
    pub fn room(&self, entry: &PackageEntry, capacities: Option<&BTreeMap<String, u32>>) -> u64 {
        let left = |(what, needed): (&String, &u32)| {
            let has = *capacities?.get(what)?;
            Some(self.free(entry, what, has).saturating_sub(u64::from(*needed)) * 1000 / u64::from(has.max(1)))
        };
        entry.definition.wishes.needs.iter().filter_map(left).min().unwrap_or(1000)
    }
}
