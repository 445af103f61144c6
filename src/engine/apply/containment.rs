//! Applies containment reports, and tracks which resources predate containment checks.

use super::step::{NewEvent, Step};
use crate::engine::lifecycle::containment::{ContainmentReport, HazardClass};
use crate::engine::reporting::event::EventKind;
use crate::engine::{Feature, NodeId, Rejected, Reply, State};
use crate::package::{Package, PackageName, Resource};

/// Replaces a node's report. Each new hazard becomes an event, and so a notification.
pub(super) fn report(
    step: &mut Step,
    package: &PackageName,
    node: NodeId,
    report: &ContainmentReport,
) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    let entry = step.package(package)?;
    let report = report.bounded();
    if !entry.definition.nodes.contains(&name) {
        return Err(Rejected::NodeNotListed { package: package.clone(), node: name });
    }
    if step.state.containment_report(package, node) == Some(&report) {
        return Ok(Reply::Already);
    }
    // An owner that has lost its lease can withdraw a hazard before its session expires. The takeover must still wait.
    if let Some(owner) = &entry.owner
        && owner.node == node
        && step.state.is_uncontained(package, node)
    {
        let token = owner.token;
        step.state.was_unenforced.insert(package.clone(), token);
    }
    let reports = &mut step.state.containment.entry(package.clone()).or_default().reports;
    let previous = reports.insert(node, report.clone()).unwrap_or_default();
    for hazard in report.hazards.difference(&previous.hazards) {
        let event = match hazard.class {
            HazardClass::Uncontained => EventKind::Uncontained,
            HazardClass::Duplicate => EventKind::Duplicate,
            HazardClass::Suspected | HazardClass::Warning => EventKind::Misconfigured,
        };
        let text = step.state.describe_hazard(node, hazard);
        step.record(NewEvent::new(event, text).package(package).node(Some(name.clone())));
    }
    let has_duplicate = |report: &ContainmentReport| report.hazards.iter().any(|it| it.class == HazardClass::Duplicate);
    if step.state.supports(Feature::ConflictEndEvents) && has_duplicate(&previous) && !has_duplicate(&report) {
        let text = format!("the service no longer runs outside pkgctl's control on {name}");
        step.record(NewEvent::new(EventKind::DuplicateGone, text).package(package).node(Some(name)));
    }
    Ok(Reply::Done)
}

/// Exempts every stored resource when the cluster reaches level 3: an upgrade must not prevent the next failover.
pub(super) fn exempt_existing(state: &mut State) {
    for (name, entry) in &state.packages {
        for resource in entry.definition.resources.iter().filter(|resource| resource.has_leased_processes()) {
            state.containment.entry(name.clone()).or_default().exempt.insert(resource.name.clone());
        }
    }
}

/// Called before `new` replaces a definition. An exemption ends only with a change that restarts the resource, so that
/// the operator sees a failure at the update and not at a later failover.
pub(super) fn redefine(state: &mut State, new: &Package) {
    let (Some(old), Some(containment)) = (state.packages.get(&new.name), state.containment.get_mut(&new.name)) else {
        return;
    };
    let is_unchanged =
        |was: &Resource| new.resources.iter().any(|is| is.name == was.name && is.on == was.on && is.runs_alike(was));
    for resource in old.definition.resources.iter().filter(|resource| !is_unchanged(resource)) {
        containment.exempt.remove(&resource.name);
    }
    containment.reports.retain(|id, _| state.nodes.get(id).is_some_and(|node| new.nodes.contains(&node.name)));
}
