//! After force-standalone, records the confirmations that the former members are off and that the old cluster is gone.

use super::step::{NewEvent, Step, clip};
use crate::engine::apply::wording;
use crate::engine::membership::fence::FenceAction;
use crate::engine::membership::standalone::{Confirmation, Standalone};
use crate::engine::reporting::event::EventKind;
use crate::engine::{NodeId, Rejected, Reply};
use crate::package::NodeName;

/// Records an operator's confirmation that the former members named `name` are off. Returns whether any was
/// unconfirmed.
pub(super) fn confirm(step: &mut Step, name: &NodeName) -> bool {
    let found = step.state.standalone.iter().flat_map(Standalone::unconfirmed);
    let found: Vec<NodeId> = found.filter(|(_, former)| former.name == *name).map(|(id, _)| id).collect();
    let why = wording::former_confirmed(step.state.level, step.by, name);
    for id in &found {
        confirm_off(step, *id, &why);
    }
    if !found.is_empty() {
        step.record(NewEvent::new(EventKind::FenceConfirmed, why).node(Some(name.clone())));
    }
    !found.is_empty()
}

/// Called when fencing succeeds. A reboot does not count, because the node may be running again with its old store.
pub(super) fn fenced(step: &mut Step, node: NodeId, action: FenceAction, why: &str) {
    match action {
        FenceAction::Off => confirm_off(step, node, why),
        FenceAction::Reboot => {}
    }
}

fn confirm_off(step: &mut Step, node: NodeId, how: &str) {
    let confirmation = Confirmation { at: step.wall, how: clip(how) };
    let former = step.state.standalone.as_mut().and_then(|standalone| standalone.formers.get_mut(&node));
    if let Some(former) = former.filter(|former| former.off.is_none()) {
        former.off = Some(confirmation);
    }
    if !step.state.to_be_fenced().contains(&node) {
        step.state.fencing.remove(&node);
    }
}

/// Records an operator's confirmation that no unlisted node is active.
pub(super) fn confirm_unlisted(step: &mut Step) -> Result<Reply, Rejected> {
    let how = wording::unlisted_confirmed(step.state.level, step.by);
    let confirmation = Confirmation { at: step.wall, how: clip(&how) };
    let standalone = step.state.standalone.as_mut().ok_or(Rejected::NotAlone)?;
    if standalone.unlisted.is_some() {
        return Ok(Reply::Already);
    }
    standalone.unlisted = Some(confirmation);
    step.record(NewEvent::new(EventKind::FenceConfirmed, how));
    Ok(Reply::Done)
}

/// Refuses to reboot a former member, which would resume as part of the old cluster.
pub(super) fn check_order(step: &Step, node: NodeId, action: FenceAction) -> Result<(), Rejected> {
    let former = step.state.standalone.as_ref().is_some_and(|standalone| standalone.formers.contains_key(&node));
    match action {
        FenceAction::Reboot if former && !step.state.nodes.contains_key(&node) => Err(Rejected::Invalid(
            "cannot reboot a node of the old cluster: it would restart with its old state; use `pkgctl fence off` \
             instead"
                .to_owned(),
        )),
        FenceAction::Reboot | FenceAction::Off => Ok(()),
    }
}

/// Refuses a new member that has the name of a former member not yet confirmed off.
pub(super) fn check_no_former(step: &Step, name: &NodeName) -> Result<(), Rejected> {
    let mut unconfirmed = step.state.standalone.iter().flat_map(Standalone::unconfirmed);
    if unconfirmed.any(|(_, former)| former.name == *name) {
        Err(Rejected::FormerNode { name: name.clone() })
    } else {
        Ok(())
    }
}

/// Deletes the former members and their fence devices once an operator declares the old cluster gone.
pub(super) fn end_standalone(step: &mut Step) -> Result<Reply, Rejected> {
    let standalone = step.state.standalone.as_ref().ok_or(Rejected::NotAlone)?;
    if let Some(why) = standalone.wait() {
        return Err(Rejected::FormersLeft { why });
    }
    let why = wording::standalone_ended(step.state.level, step.by, standalone.from);
    step.state.standalone = None;
    let nodes = &step.state.nodes;
    step.state.fence_devices.retain(|node, _| nodes.contains_key(node));
    step.state.added_fence_devices.retain(|node, _| nodes.contains_key(node));
    step.state.fencing.retain(|node, _| nodes.contains_key(node));
    step.state.fenced.retain(|node, _| nodes.contains_key(node));
    step.record(NewEvent::new(EventKind::StandaloneEnded, why));
    Ok(Reply::Done)
}
