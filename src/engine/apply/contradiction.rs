//! Detects unsatisfiable placement constraints, so that the command that introduces them can be rejected.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;

use super::step::listed;
use crate::engine::State;
use crate::package::{NodeName, Package, PackageName};

/// Returns one message for each constraint of `definition` that no placement could satisfy.
pub(super) fn contradictions(state: &State, definition: &Package) -> Vec<String> {
    let unknown = |name: &&PackageName| !state.packages.contains_key(*name);
    let missing = definition.constraints.bases().filter(unknown);
    let mut problems: Vec<String> = missing
        .map(|base| {
            format!("package '{}' depends on '{base}', which is not defined; define '{base}' first", definition.name)
        })
        .collect();
    problems.extend(cycle(state, definition));
    let together = together(state, definition);
    problems.extend(apart(&together));
    problems.extend(no_suitable_node(state, &together));
    problems
}

/// The packages that list `node` and fit on none of their nodes, each with the reason.
pub(super) fn unplaceable(state: &State, node: &NodeName) -> BTreeMap<PackageName, String> {
    let listed = state.packages.values().map(|entry| &entry.definition).filter(|package| package.nodes.contains(node));
    listed
        .filter_map(|package| Some((package.name.clone(), no_suitable_node(state, &together(state, package))?)))
        .collect()
}

/// Looks up a definition, preferring the new one to the stored one.
fn defined<'s>(state: &'s State, definition: &'s Package, name: &PackageName) -> Option<&'s Package> {
    let stored = || state.packages.get(name).map(|entry| &entry.definition);
    if *name == definition.name { Some(definition) } else { stored() }
}

/// Finds a dependency cycle. The stored definitions are acyclic, so any cycle passes through the new one.
fn cycle(state: &State, definition: &Package) -> Option<String> {
    let mut paths = vec![vec![definition]];
    let mut known = BTreeSet::new();
    while let Some(path) = paths.pop() {
        for base in path.last()?.constraints.bases() {
            if *base == definition.name {
                let needs = path.iter().skip(1).map(|package| format!("depends on '{}'", package.name));
                let needs = needs.chain([format!("depends on '{base}'")]).join(", which ");
                return Some(format!("dependency cycle: package '{base}' {needs}"));
            }
            if let Some(next) = defined(state, definition, base)
                && known.insert(base)
            {
                paths.push(path.iter().copied().chain([next]).collect());
            }
        }
    }
    None
}

/// The package and all packages that must run on the same node.
fn together<'s>(state: &'s State, definition: &'s Package) -> Vec<&'s Package> {
    let mut found = vec![definition];
    let mut at = 0;
    while let Some(package) = found.get(at).copied() {
        at += 1;
        let stored = state.packages.get(&package.name);
        let dependents = stored.into_iter().flat_map(|entry| &entry.needed_by);
        let companions = dependents.filter_map(|name| defined(state, definition, name));
        let companions = companions.filter(|other| other.constraints.with.contains(&package.name));
        let bases = package.constraints.with.iter().filter_map(|name| defined(state, definition, name));
        for other in bases.chain(companions).collect::<Vec<_>>() {
            if found.iter().all(|known| known.name != other.name) {
                found.push(other);
            }
        }
    }
    found
}

fn apart(together: &[&Package]) -> Option<String> {
    let names: BTreeSet<&PackageName> = together.iter().map(|package| &package.name).collect();
    let both = |package: &&Package| {
        let other = package.constraints.apart_from.iter().find(|other| names.contains(other))?;
        Some((package.name.clone(), other.clone()))
    };
    let (one, other) = together.iter().find_map(both)?;
    Some(format!(
        "'{one}' must run apart from '{other}', but 'with' places both on the same node ({}); remove one of the two \
         constraints",
        listed(together.iter().map(|package| &package.name))
    ))
}

/// Returns a message if the packages have no node in common, or if no common node has enough capacity.
fn no_suitable_node(state: &State, together: &[&Package]) -> Option<String> {
    let (first, others) = together.split_first()?;
    let common = |node: &&NodeName| others.iter().all(|other| other.nodes.contains(node));
    let nodes: Vec<&NodeName> = first.nodes.iter().filter(common).collect();
    let names = listed(together.iter().map(|package| &package.name));
    if nodes.is_empty() {
        let lists: Vec<String> =
            together.iter().map(|package| format!("'{}' has {}", package.name, listed(&package.nodes))).collect();
        return (!others.is_empty()).then(|| {
            format!(
                "{names} must run on the same node, but their node lists have no node in common: {}",
                lists.join("; ")
            )
        });
    }
    let capacities: BTreeSet<&String> = together.iter().flat_map(|package| package.constraints.needs.keys()).collect();
    capacities.into_iter().find_map(|capacity| {
        let need = |package: &&Package| package.constraints.needs.get(capacity).copied().map_or(0, u64::from);
        let needed: u64 = together.iter().map(need).sum();
        let has = |node: &&NodeName| {
            let id = state.node_named(node)?;
            state.capacities.get(&id)?.get(capacity).copied()
        };
        let room: Option<Vec<String>> = nodes
            .iter()
            .map(|node| has(node).filter(|has| u64::from(*has) < needed).map(|has| format!("{node} has {has}")))
            .collect();
        let need = if others.is_empty() { "needs" } else { "together need" };
        Some(format!(
            "{names} {need} {capacity} = {needed}, but no listed node has that capacity: {}; reduce `needs`, or \
             set a higher capacity with `pkgctl node set`",
            room?.join(", ")
        ))
    })
}
