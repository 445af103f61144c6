//! Records the stops that nodes owe, and their confirmation. Nothing is stored before level 4.

use super::step::{NewEvent, Step, clip};
use crate::engine::lifecycle::containment::OwedStop;
use crate::engine::reporting::event::EventKind;
use crate::engine::{Feature, NodeId, Rejected, Reply, SessionId};
use crate::package::{On, PackageName, Resource};

/// A node's report, or an operator's waiver.
pub(super) fn report(
    step: &mut Step,
    package: &PackageName,
    node: NodeId,
    reported: Option<&OwedStop>,
) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    step.package(package)?;
    match (step.state.owed_stop(package, node), reported) {
        (None | Some(OwedStop::Unconfirmed), Some(OwedStop::Failed(why))) => {
            record_owed_stop(step, package, node, OwedStop::Failed(clip(why)));
        }
        (Some(OwedStop::Failed(_) | OwedStop::Waived), None) => {
            settle(step, package, node, None, &format!("{name} has stopped the service"));
        }
        (Some(OwedStop::Unconfirmed | OwedStop::Failed(_)), Some(OwedStop::Waived)) => {
            let why = format!("{} has confirmed that the service is stopped on {name}", step.by);
            waive(step, package, node, &why);
            super::fence::service_is_stopped(step, package, node, &why);
        }
        _ => return Ok(Reply::Already),
    }
    Ok(Reply::Done)
}

/// Called when the lease of the packages' owner has expired.
pub(super) fn lease_expired(step: &mut Step, node: NodeId, session: SessionId, packages: &[PackageName]) {
    if !step.state.supports(Feature::OwedStops) {
        return;
    }
    for package in packages {
        let state = &*step.state;
        let Some(entry) = state.packages.get(package) else { continue };
        let outlives_lease =
            entry.definition.on(On::Owner).any(Resource::is_unfenced) || state.is_uncontained(package, node);
        let is_fenced = state.fenced.get(&node).is_some_and(|begun| session.0 < begun.0);
        if outlives_lease && !is_fenced && state.unconfirmed_stop(package, node).is_none() {
            record_owed_stop(step, package, node, OwedStop::Unconfirmed);
        }
    }
}

/// A new session confirms every stop that the node has not reported as failed.
pub(super) fn registered(step: &mut Step, node: NodeId) {
    for package in stops_owed_by(step, node) {
        if step.state.owed_stop(&package, node) == Some(&OwedStop::Unconfirmed) {
            let why = format!("{} is back and no longer runs the service", step.state.name_of(node));
            settle(step, &package, node, None, &why);
        }
    }
}

/// The node has been powered off.
pub(super) fn waive_all(step: &mut Step, node: NodeId, why: &str) {
    for package in stops_owed_by(step, node) {
        waive(step, &package, node, why);
    }
}

fn stops_owed_by(step: &Step, node: NodeId) -> Vec<PackageName> {
    let packages = step.state.owed_stops.keys();
    packages.filter(|package| step.state.unconfirmed_stop(package, node).is_some()).cloned().collect()
}

fn record_owed_stop(step: &mut Step, package: &PackageName, node: NodeId, owed: OwedStop) {
    step.state.owed_stops.entry(package.clone()).or_default().insert(node, owed);
    let why = step.state.unconfirmed_stop(package, node).unwrap_or_default();
    let event = NewEvent::new(EventKind::StopOwed, format!("{} {why}", step.state.name_of(node)));
    step.record(event.package(package).node(step.name(node)));
}

fn waive(step: &mut Step, package: &PackageName, node: NodeId, why: &str) {
    let is_retrying = matches!(step.state.owed_stop(package, node), Some(OwedStop::Failed(_)));
    settle(step, package, node, is_retrying.then_some(OwedStop::Waived), why);
}

fn settle(step: &mut Step, package: &PackageName, node: NodeId, rest: Option<OwedStop>, why: &str) {
    if step.state.unconfirmed_stop(package, node).is_some() {
        step.record(NewEvent::new(EventKind::StopConfirmed, why).package(package).node(step.name(node)));
    }
    let stops = step.state.owed_stops.entry(package.clone()).or_default();
    stops.remove(&node);
    stops.extend(rest.map(|rest| (node, rest)));
    step.state.owed_stops.retain(|_, stops| !stops.is_empty());
}
