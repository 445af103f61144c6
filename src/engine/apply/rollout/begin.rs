//! Begins a rollout: captures what the package runs now, and chooses the targets and their order.

use std::collections::BTreeSet;

use super::rollback::capture_undo;
use super::{TargetStage, runs_copy, standbys_first};
use crate::engine::apply::package::check_maintenance;
use crate::engine::apply::step::{NewEvent, Step};
use crate::engine::lifecycle::rollout::{Progress, Rollout, Target, Undo};
use crate::engine::model::state::PackageEntry;
use crate::engine::reporting::event::EventKind;
use crate::engine::scheduling::dependencies::bases;
use crate::engine::{Feature, Rejected, Reply, State};
use crate::package::text::same_resources;
use crate::package::{On, Package, PackageName, Resource};

/// What a package runs before a rollout.
pub(in crate::engine::apply) struct Baseline {
    definition: Package,
    /// Present if a failure rolls back to `definition`.
    undo: Option<Undo>,
}

/// What a rollout replaces.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum RolloutKind {
    /// The resources that have changed.
    Update,
    /// All resources, with the same definition.
    Restart,
}

/// Captures what the package runs before its definition is replaced. `None` if the package is new, or the cluster's level
/// has no rollouts. Rejects the replacement during a rollout that has begun to take effect.
pub(in crate::engine::apply) fn baseline(state: &State, package: &PackageName) -> Result<Option<Baseline>, Rejected> {
    if !state.supports(Feature::Rollouts) {
        return Ok(None);
    }
    let Some(entry) = state.packages.get(package) else { return Ok(None) };
    let Some(progress) = state.rollout_progress(package) else { return Ok(Some(stored_baseline(state, entry))) };
    // The rollout only waits for a next owner, so no resource depends on it.
    if entry.owner.is_none() && progress.pending == [Target::Owner] {
        return Ok(Some(stored_baseline(state, entry)));
    }
    // Maintenance holds the rollout before its first stop, so every target still runs what it ran before.
    let is_untouched = TargetStage::of(progress) == TargetStage::Stop && progress.done.is_empty();
    if is_untouched && state.maintenance.of(package).is_some() {
        return Ok(Some(Baseline { definition: progress.from.clone(), undo: progress.undo.clone() }));
    }
    Err(Rejected::RolloutInProgress { package: package.clone() })
}

/// The stored definition as a baseline.
fn stored_baseline(state: &State, entry: &PackageEntry) -> Baseline {
    Baseline { definition: entry.definition.clone(), undo: capture_undo(state, entry) }
}

/// Begins an update from `baseline`. The new definition must already be stored.
pub(in crate::engine::apply) fn begin_update(step: &mut Step, baseline: Baseline) {
    begin(step, baseline, RolloutKind::Update);
}

/// Applies `RestartPackage`. A restart changes no definition, so it is never rolled back.
pub(in crate::engine::apply) fn restart(step: &mut Step, package: &PackageName) -> Result<Reply, Rejected> {
    check_maintenance(step, package)?;
    let entry = step.package(package)?;
    let Some(owner) = &entry.owner else { return Err(Rejected::Unowned { package: package.clone() }) };
    if step.state.rollout_progress(package).is_some() {
        return Err(Rejected::RolloutInProgress { package: package.clone() });
    }
    let node = step.name(owner.node);
    let baseline = Baseline { definition: entry.definition.clone(), undo: None };
    begin(step, baseline, RolloutKind::Restart);
    let why = format!("restart requested by {}", step.by);
    step.record(NewEvent::new(EventKind::Restart, why).package(package).node(node));
    Ok(Reply::Done)
}

/// Replaces the package's previous rollout. Only the nodes that it missed carry over.
fn begin(step: &mut Step, baseline: Baseline, kind: RolloutKind) {
    let state = &mut *step.state;
    let package = baseline.definition.name.clone();
    let missed = state.rollouts.remove(&package).map_or_default(|previous| previous.missed);
    let Some(entry) = state.packages.get(&package) else { return };
    let pending = targets(state, entry, &baseline, kind);
    if pending.is_empty() && missed.is_empty() {
        return;
    }
    let dependents = running_dependents(state, &package);
    let progress = Progress {
        from: baseline.definition,
        is_restart: kind == RolloutKind::Restart,
        undo: baseline.undo,
        pending,
        done: Vec::new(),
        is_stopped: false,
        stage: step.index,
    };
    let rollout = Rollout { began: step.index, progress: Some(progress), dependents, missed, ..Rollout::default() };
    state.rollouts.insert(package, rollout);
}

/// The running packages that depend on `package`.
fn running_dependents(state: &State, package: &PackageName) -> BTreeSet<PackageName> {
    let running = state.packages.values().filter(|other| is_running(other));
    let dependents = running.filter(|other| bases(state, other).iter().any(|base| base.definition.name == *package));
    dependents.map(|other| other.definition.name.clone()).collect()
}

/// Whether the owner reports the package as running.
pub(super) fn is_running(entry: &PackageEntry) -> bool {
    entry.is_running()
}

/// The supervisors that have something to stop, start or verify, in the order of their turns.
fn targets(state: &State, entry: &PackageEntry, baseline: &Baseline, kind: RolloutKind) -> Vec<Target> {
    let old = &baseline.definition;
    let new = &entry.definition;
    let mut targets = Vec::new();
    if is_affected(old, new, On::EveryNode, kind) {
        let nodes = new.nodes.iter().filter_map(|name| state.node_named(name));
        targets.extend(nodes.filter(|node| runs_copy(state, entry, *node)).map(Target::Node));
    }
    // An update that can be rolled back waits for the next owner, whose start decides whether it works.
    let awaits_owner = baseline.undo.is_some() && state.supports(Feature::UpdateBeforeStart);
    if (entry.owner.is_some() || awaits_owner) && is_affected(old, new, On::Owner, kind) {
        if converts_to_every_node(old, new) {
            // The owner's service has to release its ports first.
            targets.insert(0, Target::Owner);
        } else {
            targets.push(Target::Owner);
        }
    }
    standbys_first(entry, &mut targets);
    targets
}

/// Whether the rollout concerns the resources that run `on` the owner, or on every node.
fn is_affected(old: &Package, new: &Package, on: On, kind: RolloutKind) -> bool {
    let same_checks = old.on(on).map(|resource| &resource.check).eq(new.on(on).map(|resource| &resource.check));
    if !same_checks || !same_resources(&old.part(on).resources, &new.part(on).resources) {
        return true;
    }
    match kind {
        RolloutKind::Update => false,
        RolloutKind::Restart => needs_restart(new, on),
    }
}

/// Whether a restart of the package has to restart the resources that run `on` the owner, or on every node.
fn needs_restart(definition: &Package, on: On) -> bool {
    if definition.on(on).next().is_none() {
        return false;
    }
    let is_covered = on.is_owner() && definition.replicated().is_some() && definition.on(on).all(moves_with_primary);
    !is_covered
}

/// Restarting the copies moves the primary role and the addresses, so these need no restart of their own.
fn moves_with_primary(resource: &Resource) -> bool {
    resource.is_replicated() || resource.hold().address().is_some()
}

/// Whether one of the owner's resources becomes an every-node resource that is not replicated.
fn converts_to_every_node(old: &Package, new: &Package) -> bool {
    let mut unreplicated = new.on(On::EveryNode).filter(|resource| !resource.is_replicated());
    unreplicated.any(|resource| old.on(On::Owner).any(|before| before.name == resource.name))
}
