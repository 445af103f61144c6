//! Applies the nodes' reports on whether they could start a package. Nothing is stored before level 3.
//!
//! Only a change between ready and unready is an event, and so a notification. A changed description is just stored.

use super::reboot::qualified;
use super::step::{NewEvent, Step, clip};
use crate::engine::reporting::event::EventKind;
use crate::engine::scheduling::placement::readiness::{LISTENERS_MAX, Probed, RESULTS_MAX};
use crate::engine::{Feature, NodeId, Rejected, Reply, State};
use crate::package::{NodeName, PackageName};

/// Replaces a node's report on a package's requirements. `problem` is the one that is unmet.
pub(super) fn report_readiness(
    step: &mut Step,
    package: &PackageName,
    node: NodeId,
    problem: Option<&str>,
) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    let entry = step.package(package)?;
    let problem = problem.map(clip);
    if problem.is_some() && !entry.definition.nodes.contains(&name) {
        return Err(Rejected::NodeNotListed { package: package.clone(), node: name });
    }
    let before = step.state.unready(package, node);
    if before == problem.as_deref() {
        return Ok(Reply::Already);
    }
    let event = match (before, problem.as_deref()) {
        (None, Some(problem)) => {
            Some(NewEvent::new(EventKind::Unready, qualified(step.state, node, describe_unready(&name, problem))))
        }
        (Some(_), None) => {
            Some(NewEvent::new(EventKind::Ready, format!("{name} no longer reports an unmet requirement")))
        }
        (Some(_), Some(_)) | (None, None) => None,
    };
    step.state.set_readiness(package, node, problem);
    if let Some(event) = event {
        step.record(event.package(package).node(Some(name)));
    }
    Ok(Reply::Done)
}

/// Replaces the results of a node's probes. `None` withdraws a result.
pub(super) fn report_probes(
    step: &mut Step,
    node: NodeId,
    results: &[(PackageName, Option<Probed>)],
) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    let had_fence_failure = fence_failure(step.state, node).is_some();
    for (package, result) in results.iter().take(RESULTS_MAX) {
        store_probe(step.state, package, node, result.as_ref());
    }
    if !step.state.supports(Feature::FenceReadiness) {
        return Ok(Reply::Done);
    }
    let event = match (had_fence_failure, fence_failure(step.state, node)) {
        (false, Some(why)) => {
            NewEvent::new(EventKind::FenceUnready, qualified(step.state, node, describe_fence_failure(&name, why)))
        }
        (true, None) => {
            NewEvent::new(EventKind::FenceReady, format!("{name} no longer reports an unusable fence device"))
        }
        (true, Some(_)) | (false, None) => return Ok(Reply::Done),
    };
    step.record(event.node(Some(name)));
    Ok(Reply::Done)
}

/// Stores one result, unless its package has been deleted meanwhile.
fn store_probe(state: &mut State, package: &PackageName, node: NodeId, result: Option<&Probed>) {
    if !state.packages.contains_key(package) {
        return;
    }
    let probed = &mut state.evidence.entry(package.clone()).or_default().probed;
    match result {
        Some(result) => probed.insert(node, bounded(result)),
        None => probed.remove(&node),
    };
}

/// Limits the size of a result, so that no report can bloat the state.
fn bounded(result: &Probed) -> Probed {
    Probed {
        unknown: result.unknown.as_deref().map(clip),
        fence_failure: result.fence_failure.as_deref().map(clip),
        listeners: result.listeners.iter().take(LISTENERS_MAX).cloned().collect(),
        ..*result
    }
}

/// The events for the unmet requirements that the node currently reports.
pub(super) fn readiness_problems(state: &State, node: NodeId, name: &NodeName) -> Vec<NewEvent> {
    let mut events = Vec::new();
    for package in state.packages.keys() {
        if let Some(problem) = state.unready(package, node) {
            events.push(NewEvent::new(EventKind::Unready, describe_unready(name, problem)).package(package));
        }
    }
    if let Some(why) = fence_failure(state, node) {
        events.push(NewEvent::new(EventKind::FenceUnready, describe_fence_failure(name, why)));
    }
    events
}

/// Why the node cannot use a fence device, according to its probes of any package.
fn fence_failure(state: &State, node: NodeId) -> Option<&str> {
    state.evidence.values().find_map(|evidence| evidence.probed.get(&node)?.fence_failure.as_deref())
}

fn describe_unready(name: &NodeName, problem: &str) -> String {
    format!("{name} cannot start the package: {problem}")
}

fn describe_fence_failure(name: &NodeName, why: &str) -> String {
    format!("{name} {why}")
}
