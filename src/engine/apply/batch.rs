//! Validates and orders a batch of definitions and deletions by applying it to a copy of the state.

use std::collections::{BTreeMap, BTreeSet};

use itertools::Itertools;
use serde::{Deserialize, Serialize};

use super::check_same_database;
use crate::engine::model::command::Entry;
use crate::engine::scheduling::planner::Observations;
use crate::engine::scheduling::preflight::update_outage;
use crate::engine::{Command, LogIndex, Reply, State, WallMillis, apply};
use crate::package::{Package, PackageName};

/// Changes to several packages.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(default, deny_unknown_fields)]
pub(crate) struct Batch {
    /// Packages to create or update.
    pub define: Vec<Package>,
    /// Packages to delete.
    pub delete: Vec<PackageName>,
    /// Accept updates that would leave a running package down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// The result of [`plan`].
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
pub(crate) struct BatchPlan {
    /// An order in which the cluster accepts the changes. It is complete only if there are no problems.
    pub order: Vec<PackageName>,
    /// Why changes would be refused.
    pub problems: BTreeMap<PackageName, String>,
}

/// Orders a batch so that every package follows its dependencies, and the change that frees an address or device precedes the
/// one that claims it.
pub(crate) fn plan(mut state: State, batch: &Batch) -> BatchPlan {
    let mut pending: BTreeMap<&PackageName, &Package> = batch.define.iter().map(|one| (&one.name, one)).collect();
    let mut deletions: BTreeSet<&PackageName> = batch.delete.iter().collect();
    let mut order = Vec::new();
    loop {
        let done = order.len();
        for (name, definition) in pending.clone() {
            let waits = definition.constraints.bases().any(|base| pending.contains_key(base));
            if !waits && define(&mut state, definition.clone(), batch.force).is_ok() {
                pending.remove(name);
                order.push(name.clone());
            }
        }
        // Deletions cannot be undone, so they wait until nothing else can proceed.
        if order.len() == done {
            order.extend(deletions.extract_if(.., |name| delete(&mut state, name).is_ok()).cloned());
        }
        if order.len() == done {
            return BatchPlan { order, problems: problems(state, &pending, &deletions, batch.force) };
        }
    }
}

/// Explains why the remaining changes cannot proceed. A package that only waits for a refused one is not reported.
fn problems(
    mut state: State,
    pending: &BTreeMap<&PackageName, &Package>,
    deletions: &BTreeSet<&PackageName>,
    force: bool,
) -> BTreeMap<PackageName, String> {
    let mut problems = BTreeMap::new();
    for name in deletions {
        problems.extend(delete(&mut state, name).err().map(|why| ((*name).clone(), why)));
    }
    for (name, definition) in pending {
        let mut alone = (*definition).clone();
        alone.constraints.after.retain(|base| !pending.contains_key(base));
        alone.constraints.with.retain(|base| !pending.contains_key(base));
        let found: Vec<String> =
            cycle(definition, pending).into_iter().chain(define(&mut state, alone, force).err()).collect();
        if !found.is_empty() {
            problems.insert((*name).clone(), found.join("\n"));
        }
    }
    if problems.is_empty()
        && let Some(name) = pending.keys().next()
    {
        let names = pending.keys().join(", ");
        let why = format!("the changes to {names} depend on each other; apply them in two steps");
        problems.insert((*name).clone(), why);
    }
    problems
}

/// A dependency cycle through `start`, reported only for the member with the lowest name.
fn cycle(start: &Package, pending: &BTreeMap<&PackageName, &Package>) -> Option<String> {
    let mut paths = vec![vec![start]];
    let mut seen = BTreeSet::new();
    while let Some(path) = paths.pop() {
        for base in path.last()?.constraints.bases() {
            if *base == start.name {
                let names = path.iter().map(|package| &package.name).join(" -> ");
                return Some(format!("dependency cycle: {names} -> {base}; remove one dependency"));
            }
            if let Some(next) = pending.get(base)
                && *base > start.name
                && seen.insert(base)
            {
                paths.push(path.iter().copied().chain([*next]).collect());
            }
        }
    }
    None
}

fn define(state: &mut State, definition: Package, force: bool) -> Result<(), String> {
    check_same_database(state, &definition).map_err(|rejected| rejected.to_string())?;
    if !force && let Some(why) = update_outage(state, &Observations::default(), &definition) {
        return Err(format!("cannot update package '{}': {why}; use --force to update it anyway", definition.name));
    }
    let replaces = state.packages.get(&definition.name).map(|entry| entry.revision);
    submit(state, Command::DefinePackage { definition, replaces })
}

fn delete(state: &mut State, package: &PackageName) -> Result<(), String> {
    let revision = state.packages.get(package).map_or(LogIndex(0), |entry| entry.revision);
    submit(state, Command::DeletePackage { package: package.clone(), revision })
}

fn submit(state: &mut State, command: Command) -> Result<(), String> {
    if command.level() > state.level {
        return Err(format!("the definition requires {} or later on every member", command.level().release()));
    }
    let index = LogIndex(state.applied.0 + 1);
    let reply: Reply = apply(state, index, &Entry { wall: WallMillis(0), by: String::new(), command }).reply;
    reply.accepted().map(drop).map_err(|rejected| rejected.to_string())
}
