//! Schedules fencing: one attempt per node at a time, with backoff after a failure.

use super::{Decision, Observations, Plan, Step};
use crate::engine::membership::fence::Fencing;
use crate::engine::membership::fence::levels::attempt_limit;
use crate::engine::scheduling::retry::is_over;
use crate::engine::{NodeId, State};
use crate::package::{Millis, PackageName};

/// How long an attempt may exceed its time limit before another leader considers it lost.
const LOST_AFTER: Millis = Millis::from_secs(30);

/// Begins every attempt that is due.
pub(super) fn fence(state: &State, seen: &Observations, plan: &mut Plan) {
    for node in state.to_be_fenced() {
        let fencing = state.fencing.get(&node).cloned().unwrap_or_default();
        let Some(action) = state.fence_action(node) else { continue };
        if seen.fencing.contains(&node) || !is_due(attempt_limit(&state.fence_topology(node)), &fencing, seen) {
            continue;
        }
        let executors = executors(state, seen, node);
        if !executors.is_empty() {
            let why = reason(state, node, &fencing);
            plan.decisions.push(Decision { step: Step::Fence { node, action, after: fencing.begun, executors }, why });
        }
    }
}

fn is_due(limit: Millis, fencing: &Fencing, seen: &Observations) -> bool {
    let pause = if fencing.under_way {
        // A previous leader's attempt has no result yet and may still be running.
        Millis(limit.0 + LOST_AFTER.0)
    } else if fencing.failures > 0 && fencing.ordered.is_none() {
        fencing.pause()
    } else {
        Millis(0)
    };
    is_over(pause, fencing.since, seen.wall)
}

/// The nodes that may run the fence agent: all that are up, except the target. The leader comes first, and each failure
/// rotates the order, because the device may be unreachable from only one node.
fn executors(state: &State, seen: &Observations, node: NodeId) -> Vec<NodeId> {
    let mut there: Vec<NodeId> = state.present(&seen.presumed_down()).into_iter().filter(|id| *id != node).collect();
    there.sort_by_key(|id| (Some(*id) != seen.me, *id));
    if !there.is_empty() {
        let failures = state.fencing.get(&node).map_or(0, |fencing| fencing.failures as usize);
        let turn = failures % there.len();
        there.rotate_left(turn);
    }
    there
}

fn reason(state: &State, node: NodeId, fencing: &Fencing) -> String {
    let name = state.name_of(node);
    let waiting: Vec<&str> = state.waiting_for(node).into_iter().map(PackageName::as_str).collect();
    if fencing.ordered.is_some() && state.peer_of(node).is_some() && state.fenced.contains_key(&node) {
        return format!("{name} was powered off in a takeover, and is due to be rebooted");
    }
    if fencing.ordered.is_some() {
        return format!("an operator requested fencing of {name}");
    }
    let why = format!("only fencing can ensure that {name} no longer runs {}", waiting.join(", "));
    match fencing.failures {
        0 => why,
        failures => format!("{why}; attempt {} ({failures} failed)", failures + 1),
    }
}
