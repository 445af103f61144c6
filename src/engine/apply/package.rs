//! Applies the commands with which an operator decides whether and where a package may run.
//!
//! They change the package's [`Desired`] state and each listed node's [`Eligibility`]. The planner and the supervisors then
//! assign, start and stop it.
//!
//! | command | desired state | eligibility |
//! |---|---|---|
//! | [`run`] | becomes `Running` | every listed node, or the one named, becomes `Eligible` |
//! | [`stop`] everywhere | becomes `Halted` | unchanged |
//! | [`stop`] on a node or the owner | unchanged | that node becomes `Withdrawn` |
//! | [`clear_failure`] | unchanged | a `Failed` node becomes `Eligible` |

use super::step::{NewEvent, Step, clip, listed};
use super::{copy_history, everywhere, hooks, recovery, switchover};
use crate::engine::apply::wording;
use crate::engine::model::command::StopScope;
use crate::engine::model::state::{Cause, Desired, Eligibility, PackageEntry};
use crate::engine::reporting::event::EventKind;
use crate::engine::{Rejected, Reply};
use crate::package::{NodeName, PackageName};

/// Lets the package run on every listed node, or adds only `node` to those where it may run.
pub(super) fn run(step: &mut Step, package: &PackageName, node: Option<&NodeName>) -> Result<Reply, Rejected> {
    if let Some(node) = node {
        check_listed(step, package, node)?;
    }
    check_maintenance(step, package)?;
    let why = match node {
        Some(node) => wording::run_on_node(step.state.level, node),
        None => wording::run_anywhere(step.state.level, listed(&step.package(package)?.definition.nodes)),
    };
    let cause = step.cause(&why);
    let entry = step.package_mut(package)?;
    let was_halted = entry.desired == Desired::Halted;
    let has_new_nodes = entry.make_eligible(node);
    if !was_halted && !has_new_nodes {
        return Ok(Reply::Already);
    }
    entry.desired = Desired::Running;
    entry.halted = None;
    entry.failing_since = None;
    entry.note_assignable(cause);
    let is_unowned = entry.owner.is_none();
    if was_halted && is_unowned {
        copy_history::restarted(step.state, package);
        super::jobs::end_halt(step.state, package);
    }
    if was_halted || is_unowned {
        recovery::start_requested(step, package);
    }
    step.record(NewEvent::new(EventKind::Run, why).package(package).node(node.cloned()));
    Ok(Reply::Done)
}

/// Stops the package on its owner, on one node, or everywhere. Withdrawing the last eligible node leaves `desired` at
/// `Running`, although `view` shows the package as halted.
pub(super) fn stop(step: &mut Step, package: &PackageName, scope: &StopScope) -> Result<Reply, Rejected> {
    check_maintenance(step, package)?;
    match scope {
        StopScope::Everywhere => halt(step, package),
        StopScope::Node(node) => {
            check_listed(step, package, node)?;
            withdraw(step, package, node)
        }
        StopScope::Owner => withdraw_owner(step, package),
    }
}

/// Stops the package everywhere until the next `run`, and cancels its switchover.
fn halt(step: &mut Step, package: &PackageName) -> Result<Reply, Rejected> {
    everywhere::await_unreported(step.state, package);
    let why = format!("stopped everywhere by {}", step.by);
    let cause = step.cause(&why);
    let entry = step.package_mut(package)?;
    if entry.desired == Desired::Halted {
        return Ok(Reply::Already);
    }
    entry.desired = Desired::Halted;
    entry.halted = Some(cause);
    entry.failing_since = None;
    if let Some(owner) = &mut entry.owner {
        owner.moving_to = None;
    }
    switchover::halted(step.state, package);
    step.record(NewEvent::new(EventKind::Stopped, why).package(package));
    Ok(Reply::Done)
}

/// Withdraws whichever node owns the package.
fn withdraw_owner(step: &mut Step, package: &PackageName) -> Result<Reply, Rejected> {
    let entry = step.package(package)?;
    if entry.desired == Desired::Halted {
        return Ok(Reply::Already);
    }
    let Some(owner) = &entry.owner else { return Err(Rejected::Unowned { package: package.clone() }) };
    let node = step.member(owner.node)?;
    withdraw(step, package, &node)
}

/// Makes `node` ineligible until the next `run`, and cancels a switchover to it.
fn withdraw(step: &mut Step, package: &PackageName, node: &NodeName) -> Result<Reply, Rejected> {
    super::replication::check_stop(step.state, package, node)?;
    let withdrawn = Eligibility::Withdrawn { since: step.wall, by: clip(step.by) };
    let id = step.state.node_named(node);
    let entry = step.package_mut(package)?;
    if matches!(entry.eligibility.get(node), Some(Eligibility::Withdrawn { .. })) {
        return Ok(Reply::Already);
    }
    entry.eligibility.insert(node.clone(), withdrawn);
    if let Some(owner) = &mut entry.owner {
        owner.moving_to.take_if(|switchover| Some(switchover.to) == id);
    }
    let why = wording::stopped_on_node(step.state.level, node, step.by);
    step.record(NewEvent::new(EventKind::Stopped, why).package(package).node(Some(node.clone())));
    Ok(Reply::Done)
}

/// Makes a node on which the package failed eligible again, and clears its failed hooks.
pub(super) fn clear_failure(step: &mut Step, package: &PackageName, node: &NodeName) -> Result<Reply, Rejected> {
    check_listed(step, package, node)?;
    let why = wording::failure_cleared(step.state.level, node);
    let cause = step.cause(&why);
    let had_failed_hooks = match step.state.node_named(node) {
        Some(id) => hooks::clear(step, package, id),
        None => false,
    };
    let entry = step.package_mut(package)?;
    if !matches!(entry.eligibility.get(node), Some(Eligibility::Failed { .. })) {
        return Ok(if had_failed_hooks { Reply::Done } else { Reply::Already });
    }
    entry.eligibility.insert(node.clone(), Eligibility::Eligible);
    entry.note_assignable(cause);
    step.record(NewEvent::new(EventKind::Cleared, why).package(package).node(Some(node.clone())));
    Ok(Reply::Done)
}

/// Fails if the package is in maintenance.
pub(super) fn check_maintenance(step: &Step, package: &PackageName) -> Result<(), Rejected> {
    match step.state.maintenance.of(package) {
        Some(directive) => Err(Rejected::Maintenance { package: package.clone(), by: directive.by.clone() }),
        None => Ok(()),
    }
}

/// Fails unless the package exists and lists `node`.
fn check_listed(step: &Step, package: &PackageName, node: &NodeName) -> Result<(), Rejected> {
    if step.package(package)?.definition.nodes.contains(node) {
        return Ok(());
    }
    Err(Rejected::NodeNotListed { package: package.clone(), node: node.clone() })
}

impl PackageEntry {
    /// The eligibility of a node that is added to an `all_nodes` package: eligible if `run` was issued for every other
    /// node.
    pub(super) fn eligibility_of_new(&self) -> Eligibility {
        let was_run = self.eligibility.values().all(|eligibility| *eligibility != Eligibility::NotRun);
        if was_run { Eligibility::Eligible } else { Eligibility::NotRun }
    }

    /// Makes every listed node eligible, or `only` one, and clears their failures. Returns whether any was ineligible.
    fn make_eligible(&mut self, only: Option<&NodeName>) -> bool {
        let mut was_ineligible = false;
        for (node, eligibility) in &mut self.eligibility {
            if only.is_some_and(|only| only != node) {
                continue;
            }
            was_ineligible |= *eligibility != Eligibility::Eligible;
            *eligibility = Eligibility::Eligible;
            self.failures.remove(node);
        }
        was_ineligible
    }

    /// Records why an unowned package can now be assigned.
    fn note_assignable(&mut self, cause: Cause) {
        if self.owner.is_none() {
            self.unowned = Some(cause);
        }
    }
}
