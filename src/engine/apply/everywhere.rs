//! Applies a node's reports on every-node resources. They guide placement but never grant ownership.

use super::step::{NewEvent, Step};
use crate::engine::lifecycle::everywhere::{LocalHealth, LocalReport};
use crate::engine::lifecycle::supervisor::Grounds;
use crate::engine::model::state::{Desired, ResourceState};
use crate::engine::reporting::event::{EventKind, ResourceStep};
use crate::engine::{Feature, Level, NodeId, Rejected, Reply, State};
use crate::package::PackageName;

/// Replaces a node's report; `None` means that none of the resources runs there. Only a change of condition is an
/// event.
pub(super) fn report_condition(
    step: &mut Step,
    package: &PackageName,
    node: NodeId,
    reported: Option<&LocalReport>,
    steps: &[ResourceStep],
) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    let wall = step.wall;
    let level = step.state.level;
    let entry = step.package_mut(package)?;
    let before = entry.every_node.get(&node).cloned();
    let Some(reported) = reported else {
        entry.every_node.remove(&node);
        let was_awaited = step.state.unconfirmed_halts.remove(&(package.clone(), node));
        return Ok(if before.is_some() || was_awaited { Reply::Done } else { Reply::Already });
    };
    if !entry.definition.nodes.contains(&name) {
        return Err(Rejected::NodeNotListed { package: package.clone(), node: name });
    }
    let report = LocalReport::after(before.as_ref(), &LocalReport { since: wall, ..reported.clone() });
    if before.as_ref().is_some_and(|before| before.is_like(&report)) {
        return Ok(Reply::Already);
    }
    let is_news = before.is_none_or(|before| recorded_health(&before, level) != recorded_health(&report, level));
    let what = match recorded_health(&report, level) {
        LocalHealth::Starting => EventKind::EveryNodeStarting,
        LocalHealth::Healthy => EventKind::EveryNodeHealthy,
        LocalHealth::Unhealthy => EventKind::EveryNodeUnhealthy,
    };
    let why = format!("on {name}: {}", report.note);
    entry.every_node.insert(node, report);
    if is_news {
        step.record(NewEvent::new(what, why).package(package).node(Some(name)).steps(steps));
    }
    Ok(Reply::Done)
}

/// The health for the history. A resource that is left down, as during maintenance, does not change the reported condition.
fn recorded_health(report: &LocalReport, level: Level) -> LocalHealth {
    let is_any_down = report.resources.iter().any(|resource| resource.state != ResourceState::Up);
    match report.condition {
        LocalHealth::Healthy if is_any_down && level.supports(Feature::RecoveryRecords) => LocalHealth::Unhealthy,
        condition => condition,
    }
}

/// Called before a halt. A node starts the resources before it reports them, so the absence of a report proves nothing.
pub(super) fn await_unreported(state: &mut State, package: &PackageName) {
    let Some(entry) = state.packages.get(package) else { return };
    if !state.supports(Feature::UnconfirmedHalts) || entry.desired == Desired::Halted {
        return;
    }
    for &node in state.nodes.keys().filter(|node| !entry.every_node.contains_key(node)) {
        if Grounds::everywhere(state, node, entry).is_some_and(|grounds| !grounds.yields()) {
            state.unconfirmed_halts.insert((package.clone(), node));
        }
    }
}
