//! Applies the changes of a roll, together with the drains that belong to its steps.

use std::collections::BTreeMap;

use super::step::{NewEvent, Step};
use super::{clip, node};
use crate::engine::membership::roll::{Baseline, Roll, RollChange, RollOrder, RollState, RollStep};
use crate::engine::reporting::event::EventKind;
use crate::engine::{LogIndex, NodeId, Rejected, Reply, State};
use crate::package::NodeName;

pub(super) fn change(step: &mut Step, change: &RollChange) -> Result<Reply, Rejected> {
    let unfinished = step.state.roll.clone().filter(|roll| !roll.is_over());
    let active_in = |id: &LogIndex| unfinished.clone().filter(|roll| roll.is_active() && roll.step_id == *id);
    let refuse = |why: &str| Rejected::Roll(why.to_owned());
    let changed = match change {
        RollChange::Begin { .. } if unfinished.is_some() => {
            return Err(refuse("another roll has not ended; see `pkgctl node roll --follow`"));
        }
        RollChange::Begin { order, nodes, baseline } => Some(begin(step, order, nodes, baseline)?),
        RollChange::Advance { step: id } => {
            active_in(id).filter(|roll| may_advance(step.state, roll)).map(|roll| advance(step, roll))
        }
        RollChange::Wait { step: id, why } => {
            active_in(id).map(|roll| Roll { state: RollState::Active { waits_for: Some(clip(why)) }, ..roll })
        }
        RollChange::Stop { step: id, why, has_step_failed } => {
            active_in(id).map(|roll| stop(step, roll, why, *has_step_failed))
        }
        RollChange::Resume { baseline } => {
            let roll = unfinished.ok_or_else(|| refuse("there is no roll to resume"))?;
            (!roll.is_active()).then(|| resume(step, roll, baseline))
        }
        RollChange::Abort => unfinished.map(|roll| abort(step, roll)),
    };
    let Some(roll) = changed else { return Ok(Reply::Already) };
    step.state.roll = Some(roll);
    Ok(Reply::Done)
}

/// Called when an operator drains or undrains a node. Returns whether the drain had been the roll's.
pub(super) fn release_drain(state: &mut State, node: &NodeName) -> bool {
    state.roll.as_mut().filter(|roll| roll.node() == node).is_some_and(|roll| std::mem::take(&mut roll.owns_drain))
}

fn begin(step: &mut Step, order: &RollOrder, nodes: &[NodeName], baseline: &Baseline) -> Result<Roll, Rejected> {
    if nodes.is_empty() {
        return Err(Rejected::Invalid("a roll needs a node".to_owned()));
    }
    let work = match (order.command.is_empty(), order.reboot) {
        (false, false) => "runs a command",
        (false, true) => "runs a command and reboots",
        (true, _) => "reboots",
    };
    let names: Vec<&str> = nodes.iter().map(NodeName::as_str).collect();
    step.record(NewEvent::new(EventKind::Roll, format!("a roll {work} on {}", names.join(", "))));
    Ok(Roll {
        id: step.index,
        by: clip(step.by),
        order: order.clone(),
        nodes: nodes.to_vec(),
        turn: 0,
        step: RollStep::Checking,
        step_id: step.index,
        since: step.wall,
        state: RollState::Active { waits_for: None },
        owns_drain: false,
        baseline: baseline.clone(),
        runs: BTreeMap::new(),
    })
}

/// A package can return to the node, or an operator can undrain it, after the leader has found it empty.
fn may_advance(state: &State, roll: &Roll) -> bool {
    let is_empty = |node: NodeId| state.drained.contains_key(&node) && state.is_idle(node);
    roll.step != RollStep::Draining || state.node_named(roll.node()).is_none_or(is_empty)
}

/// A node that has been removed is skipped.
fn advance(step: &mut Step, mut roll: Roll) -> Roll {
    let is_member = step.state.node_named(roll.node()).is_some();
    if is_member && let Some(next) = roll.next_step() {
        return enter(step, roll, next);
    }
    roll.owns_drain = false;
    if roll.turn + 1 < roll.nodes.len() {
        roll.turn += 1;
        return enter(step, roll, RollStep::Checking);
    }
    step.record(NewEvent::new(EventKind::Roll, "the roll has finished".to_owned()));
    Roll { state: RollState::Finished, ..roll }
}

fn enter(step: &mut Step, roll: Roll, next: RollStep) -> Roll {
    let mut roll = Roll {
        step: next,
        step_id: step.index,
        since: step.wall,
        state: RollState::Active { waits_for: None },
        ..roll
    };
    step.record(NewEvent::new(EventKind::Roll, roll.describe_step()).node(Some(roll.node().clone())));
    match next {
        RollStep::Draining => drain(step, &mut roll),
        RollStep::Running => drop(roll.runs.insert(roll.node().clone(), step.index)),
        RollStep::Verifying => undrain(step, &mut roll),
        RollStep::Checking | RollStep::Rebooting | RollStep::Returning => {}
    }
    roll
}

/// An operator's drain stays as it is.
fn drain(step: &mut Step, roll: &mut Roll) {
    let Some(id) = step.state.node_named(roll.node()).filter(|id| !step.state.drained.contains_key(id)) else { return };
    roll.owns_drain = node::drain(step, roll.node(), None).is_ok();
    if let Some(directive) = step.state.drained.get_mut(&id) {
        directive.by = "a roll".to_owned();
    }
}

fn undrain(step: &mut Step, roll: &mut Roll) {
    if std::mem::take(&mut roll.owns_drain) {
        // It fails only for a node that has been removed.
        let _ = node::undrain(step, roll.node());
    }
}

fn stop(step: &mut Step, mut roll: Roll, why: &str, has_step_failed: bool) -> Roll {
    if roll.step == RollStep::Verifying {
        drain(step, &mut roll);
    }
    let text = format!("the roll has stopped while {}; {}. The cause: {why}", roll.describe_step(), roll.remedy());
    step.record(NewEvent::new(EventKind::RollStopped, text).node(Some(roll.node().clone())));
    Roll { state: RollState::Stopped { why: clip(why), has_step_failed }, ..roll }
}

/// The command is never repeated: one that has failed counts as done, and one that has timed out is awaited again.
fn resume(step: &mut Step, mut roll: Roll, baseline: &Baseline) -> Roll {
    step.record(
        NewEvent::new(EventKind::RollReleased, "the roll was resumed".to_owned()).node(Some(roll.node().clone())),
    );
    let has_step_failed = matches!(roll.state, RollState::Stopped { has_step_failed: true, .. });
    roll.baseline = baseline.clone();
    match roll.step {
        RollStep::Checking => {}
        RollStep::Draining | RollStep::Running | RollStep::Rebooting | RollStep::Returning => drain(step, &mut roll),
        RollStep::Verifying => undrain(step, &mut roll),
    }
    match roll.step {
        RollStep::Running if has_step_failed => advance(step, roll),
        RollStep::Rebooting if has_step_failed => enter(step, roll, RollStep::Rebooting),
        RollStep::Checking
        | RollStep::Draining
        | RollStep::Running
        | RollStep::Rebooting
        | RollStep::Returning
        | RollStep::Verifying => Roll { since: step.wall, state: RollState::Active { waits_for: None }, ..roll },
    }
}

/// The node stays drained, because it may be half patched.
fn abort(step: &mut Step, roll: Roll) -> Roll {
    let kind = if roll.is_active() { EventKind::Roll } else { EventKind::RollReleased };
    step.record(NewEvent::new(kind, "the roll was aborted".to_owned()).node(Some(roll.node().clone())));
    Roll { state: RollState::Aborted, owns_drain: false, ..roll }
}
