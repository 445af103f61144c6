//! Records the results of hooks. Nothing is stored before level 5.

use super::step::{NewEvent, Step, clip};
use crate::engine::reporting::event::EventKind;
use crate::engine::scheduling::placement::hook_failures::{HookFailure, HookResult, updated};
use crate::engine::{NodeId, Rejected, Reply};
use crate::package::{PackageName, Resource};

pub(super) fn report(step: &mut Step, package: &PackageName, result: &HookResult) -> Result<Reply, Rejected> {
    let name = step.member(result.node)?;
    let resources = &step.package(package)?.definition.resources;
    let resource = resources.iter().find(|resource| resource.name == result.resource);
    let is_harmless = resource.is_some_and(Resource::is_harmless);
    let result = HookResult { failure: result.failure.as_deref().map(clip), ..result.clone() };
    let known = step.state.stored_hook_failures(package);
    let failures = updated(known, &result);
    if failures == known || (resource.is_none() && result.failure.is_some()) {
        return Ok(Reply::Already);
    }
    if result.failure.is_some() {
        let failure = HookFailure { result: result.clone(), is_current: true };
        let kind = if is_harmless { EventKind::Misconfigured } else { EventKind::HookFailed };
        let event = NewEvent::new(kind, format!("on {name}, {}", failure.describe()));
        step.record(event.package(package).node(Some(name.clone())));
    }
    let why = format!("{name} now has the role {}", result.role.word());
    store(step, package, result.node, failures, &why);
    Ok(Reply::Done)
}

/// An operator has dealt with a node's failures. Returns whether there were any.
pub(super) fn clear(step: &mut Step, package: &PackageName, node: NodeId) -> bool {
    let known = step.state.stored_hook_failures(package);
    let others: Vec<HookFailure> = known.iter().filter(|failure| failure.result.node != node).cloned().collect();
    if others.len() == known.len() {
        return false;
    }
    let why = format!("{} has cleared the failed hook on {}", step.by, step.state.name_of(node));
    store(step, package, node, others, &why);
    true
}

/// `why` explains the end of the node's last failure, if that is the effect.
fn store(step: &mut Step, package: &PackageName, node: NodeId, failures: Vec<HookFailure>, why: &str) {
    let is_open = |failure: &HookFailure| failure.is_current && failure.result.node == node;
    if step.state.stored_hook_failures(package).iter().any(is_open) && !failures.iter().any(is_open) {
        step.record(NewEvent::new(EventKind::HookRecovered, why).package(package).node(step.name(node)));
    }
    step.state.evidence.entry(package.clone()).or_default().hook_failures = failures;
}
