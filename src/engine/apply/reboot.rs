//! Advances the stages of planned reboots, and records the problems that outlast them. Nothing is stored before level 6.

use super::step::{NewEvent, Step};
use crate::engine::model::state::Desired;
use crate::engine::reporting::event::EventKind;
use crate::engine::reporting::marker::Marker;
use crate::engine::reporting::outage::reboot::Reboot;
use crate::engine::{NodeId, SessionId, State};
use crate::package::PackageName;

/// Called before a session ends. Returns the reason to record if this is a clean shutdown, in which every package was stopped.
pub(super) fn session_ends(step: &mut Step, node: NodeId, session: SessionId) -> Option<String> {
    if !step.state.is_rebooting(node) {
        return None;
    }
    let is_clean = step.state.ending.contains_key(&session) && !step.state.owns_packages(session);
    let name = step.state.name_of(node);
    let stranded = if is_clean { stranded_package(step.state, node) } else { None };
    let why = match stranded {
        Some(package) => format!("{name} has shut down, and '{package}' stays down until its maintenance ends"),
        None => format!("{}{name} has shut down", Marker::PlannedDowntime),
    };
    let stage = if is_clean && stranded.is_none() { Reboot::Down { since: step.wall } } else { Reboot::Missed };
    step.state.reboots.insert(node, stage);
    is_clean.then_some(why)
}

/// A package of the node that nothing restarts, and whose outage is not notified either, because it is in maintenance.
fn stranded_package(state: &State, node: NodeId) -> Option<&PackageName> {
    let name = &state.nodes.get(&node)?.name;
    let down = state.packages.values().filter(|entry| entry.desired == Desired::Running && entry.owner.is_none());
    let listed = down.map(|entry| &entry.definition).filter(|package| package.nodes.contains(name));
    listed.map(|package| &package.name).find(|package| state.maintenance.of(package).is_some())
}

/// Called when a node registers a session, and before it cancels a shutdown.
pub(super) fn node_is_up(step: &mut Step, node: NodeId) {
    if step.state.is_rebooting(node) {
        step.state.reboots.insert(node, Reboot::Up { since: step.wall });
    }
}

/// The reason to record for a problem that a node reports about itself.
pub(super) fn qualified(state: &State, node: NodeId, why: String) -> String {
    if state.is_rebooting(node) { format!("{}{why}", Marker::PlannedDowntime) } else { why }
}

/// Ends the stages that have run out of time. Returns whether there were any.
pub(super) fn advance(step: &mut Step) -> bool {
    let due = step.state.due_reboots(step.wall);
    for &(node, stage) in &due {
        step.state.reboots.remove(&node);
        let Some(name) = step.name(node) else { continue };
        let events = if let Reboot::Down { .. } = stage {
            step.state.reboots.insert(node, Reboot::Missed);
            let why = format!("{}{name} has not returned within ten minutes of its shutdown", Marker::Overdue);
            vec![NewEvent::new(EventKind::Expired, why)]
        } else {
            let network = super::node::network_problems(step.state, node, &name);
            network.into_iter().chain(super::readiness::readiness_problems(step.state, node, &name)).collect()
        };
        for event in events {
            step.record(event.node(Some(name.clone())));
        }
    }
    !due.is_empty()
}
