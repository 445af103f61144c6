//! Applies the commands that define and delete packages. `validation` has the rules that a definition must meet.

use std::collections::{BTreeMap, BTreeSet};

use super::step::{NewEvent, Step, clip, listed};
use super::validation::check_definition;
use super::{cleanup, containment, fence, replication, rollout};
use crate::engine::apply::wording;
use crate::engine::model::references;
use crate::engine::model::state::{Cause, Desired, Eligibility, PackageEntry};
use crate::engine::reporting::event::EventKind;
use crate::engine::reporting::marker::Marker;
use crate::engine::{Feature, LogIndex, NodeId, Rejected, Reply, State, Token};
use crate::package::kind::database_replacement;
use crate::package::{NodeName, On, Package, PackageName};

/// The revision of a package that does not exist.
const NO_REVISION: LogIndex = LogIndex(0);

/// Stores a new definition, halted, or replaces the one at revision `replaces` and begins its rollout.
pub(super) fn define(step: &mut Step, definition: &Package, replaces: Option<LogIndex>) -> Result<Reply, Rejected> {
    let definition = &step.state.with_members(definition);
    let name = &definition.name;
    let stored = step.state.packages.get(name);
    if stored.is_some_and(|entry| entry.definition == *definition) {
        return Ok(Reply::Already);
    }
    let current = stored.map_or(NO_REVISION, |entry| entry.revision);
    check_revision(name, current, replaces.unwrap_or(NO_REVISION))?;
    check_definition(step, definition)?;
    if step.state.supports(Feature::FixedDatabaseLocation) {
        check_same_database(step.state, definition)?;
    }
    let baseline = rollout::baseline(step.state, name)?;
    store(step, definition);
    if let Some(baseline) = baseline {
        rollout::begin_update(step, baseline);
    }
    Ok(Reply::Revision(step.index))
}

/// Fails if the package has changed since the proposer read it.
fn check_revision(package: &PackageName, current: LogIndex, expected: LogIndex) -> Result<(), Rejected> {
    if current != expected {
        return Err(Rejected::RevisionMoved { package: package.clone(), current, expected });
    }
    Ok(())
}

/// Fails if the definition points a running package at another database. One that has never had a primary can still be corrected.
///
/// Below level 8, `apply` must accept such an entry, so those who propose a definition call this too.
pub(crate) fn check_same_database(state: &State, new: &Package) -> Result<(), Rejected> {
    let Some(entry) = state.packages.get(&new.name) else { return Ok(()) };
    let is_running = entry.desired == Desired::Running || entry.owner.is_some() || !entry.every_node.is_empty();
    let has_served = state.replication.get(&new.name).is_some_and(|stored| stored.claim.is_some());
    match database_replacement(&entry.definition, new) {
        Some(why) if is_running && has_served => Err(Rejected::Invalid(why)),
        Some(_) | None => Ok(()),
    }
}

/// Stores a definition that has passed [`check_definition`]. This entry's index becomes its revision.
pub(super) fn store(step: &mut Step, definition: &Package) {
    let name = &definition.name;
    let why = describe_change(step.state, definition);
    // These read the stored definition, so they precede its replacement.
    keep_revision(step, name);
    remember_unenforced(step.state, name);
    containment::redefine(step.state, definition);
    replication::redefine(step.state, definition);
    let entry = match references::remove(&mut step.state.packages, name) {
        Some(entry) => redefined_entry(step, entry, definition),
        None => new_entry(definition, step.index, step.cause(&why)),
    };
    references::insert(&mut step.state.packages, entry);
    step.record(NewEvent::new(EventKind::Defined, why).package(name));
}

/// The text of the event for a definition that is about to be stored.
fn describe_change(state: &State, definition: &Package) -> String {
    let nodes = listed(&definition.nodes);
    match state.packages.get(&definition.name) {
        Some(stored) => format!("{} {}; nodes {nodes}", Marker::Redefined, stored.revision),
        None => format!("defined with {} resources on {nodes}; halted until `run`", definition.resources.len()),
    }
}

/// Adds the definition that this entry replaces or deletes to the package's history.
fn keep_revision(step: &mut Step, package: &PackageName) {
    if !step.state.supports(Feature::Revisions) {
        return;
    }
    if let Some(entry) = step.state.packages.get(package) {
        step.state.revisions.keep(entry, step.wall, clip(step.by));
    }
}

/// Records that the current ownership ran unenforced resources. A partitioned owner keeps using the old definition,
/// even if the new one is enforced.
fn remember_unenforced(state: &mut State, package: &PackageName) {
    let Some(entry) = state.packages.get(package) else { return };
    let Some(owner) = &entry.owner else { return };
    if entry.definition.unenforced().is_some() || state.is_uncontained(package, owner.node) {
        state.was_unenforced.insert(package.clone(), entry.last_token);
    }
}

/// The entry of a new package, which is halted and eligible nowhere.
fn new_entry(definition: &Package, revision: LogIndex, defined: Cause) -> PackageEntry {
    PackageEntry {
        definition: definition.clone(),
        revision,
        desired: Desired::Halted,
        eligibility: definition.nodes.iter().map(|node| (node.clone(), Eligibility::NotRun)).collect(),
        last_token: Token(0),
        owner: None,
        report: None,
        halted: None,
        unowned: Some(defined),
        failures: BTreeMap::new(),
        every_node: BTreeMap::new(),
        failing_since: None,
        needed_by: BTreeSet::new(),
        avoided_by: BTreeSet::new(),
    }
}

/// Updates an entry for a new definition. It drops everything about nodes that are no longer listed, including a
/// switchover to one of them.
fn redefined_entry(step: &Step, mut entry: PackageEntry, definition: &Package) -> PackageEntry {
    entry.eligibility = redefined_eligibility(&entry, definition);
    entry.failures.retain(|node, _| definition.nodes.contains(node));
    if definition.on(On::EveryNode).next().is_some() {
        entry.every_node.retain(|node, _| is_listed(step, definition, *node));
    } else {
        entry.every_node.clear();
    }
    if let Some(owner) = &mut entry.owner {
        owner.moving_to.take_if(|switchover| !is_listed(step, definition, switchover.to));
    }
    entry.definition = definition.clone();
    entry.revision = step.index;
    entry
}

/// Nodes that are still listed keep their eligibility. An added node waits for `run`, unless the package is for all nodes.
fn redefined_eligibility(entry: &PackageEntry, definition: &Package) -> BTreeMap<NodeName, Eligibility> {
    let of_added = if definition.constraints.all_nodes { entry.eligibility_of_new() } else { Eligibility::NotRun };
    let nodes = definition.nodes.iter();
    nodes.map(|node| (node.clone(), entry.eligibility.get(node).unwrap_or(&of_added).clone())).collect()
}

/// Whether `node` is a member that the definition lists.
fn is_listed(step: &Step, definition: &Package, node: NodeId) -> bool {
    step.name(node).is_some_and(|name| definition.nodes.contains(&name))
}

/// Deletes the package at `revision`.
pub(super) fn delete(step: &mut Step, package: &PackageName, revision: LogIndex) -> Result<Reply, Rejected> {
    let entry = step.package(package)?;
    check_revision(package, entry.revision, revision)?;
    check_deletable(step, package, entry)?;
    if step.state.supports(Feature::DeletedPackagesLimit) {
        let State { revisions, packages, .. } = &mut *step.state;
        revisions.make_room_for_deletion(|name| packages.contains_key(name));
    }
    keep_revision(step, package);
    cleanup::remove_package(step.state, package);
    step.record(NewEvent::new(EventKind::Deleted, wording::package_deleted(step.state.level)).package(package));
    super::operator::end_grants(step, package);
    Ok(Reply::Done)
}

/// A package can be deleted once it is halted, nothing depends on it, and it is known to have stopped everywhere.
fn check_deletable(step: &Step, package: &PackageName, entry: &PackageEntry) -> Result<(), Rejected> {
    match entry.desired {
        Desired::Halted => {}
        desired @ Desired::Running => return Err(Rejected::NotHalted { package: package.clone(), desired }),
    }
    if entry.owner.is_some() {
        return Err(Rejected::Owned { package: package.clone() });
    }
    if let Some(other) = entry.needed_by.first() {
        return Err(Rejected::Invalid(format!(
            "cannot delete package '{package}': '{other}' depends on it; remove the dependency or delete '{other}' \
             first"
        )));
    }
    fence::check_not_awaiting_fencing(step, package)?;
    if let Some(why) = step.state.unconfirmed_stops(package).first() {
        return Err(Rejected::Invalid(format!("cannot delete package '{package}': {why}")));
    }
    Ok(())
}
