//! Applies the commands for fence devices and fencing attempts. A package stops waiting for fencing only through one of
//! these commands, or when the node registers a new session (`session::register`). Only a wait for a stop command has a limit.

use super::step::{NewEvent, Step, clip};
use crate::engine::apply::wording;
use crate::engine::membership::fence::levels::DEVICES_MAX;
use crate::engine::membership::fence::wait::TakeoverWait;
use crate::engine::membership::fence::{
    Awaiting, FenceAction, FenceDevice, FenceOutcome, Fencing, LeveledDevice, PowerTest,
};
use crate::engine::model::state::Session;
use crate::engine::reporting::event::EventKind;
use crate::engine::{Feature, LogIndex, NodeId, Rejected, Reply, SessionId};
use crate::package::{Millis, NodeName, PackageName};

/// Stores or replaces a node's first device. The proposer must check that the fence agent accepts the options.
pub(super) fn set(step: &mut Step, node: &NodeName, device: &FenceDevice) -> Result<Reply, Rejected> {
    let id = step.to_fence(node)?;
    let problems = device.problems();
    if !problems.is_empty() {
        return Err(Rejected::Invalid(problems.join("\n")));
    }
    if step.state.first_fence_device(id) == Some(device) {
        return Ok(Reply::Already);
    }
    let first = LeveledDevice { level: 1, device: device.clone() };
    if step.state.added_fence_devices.get(&id).is_some_and(|all| all.iter().any(|added| added.is_same_device(&first))) {
        return Err(Rejected::Invalid(format!(
            "this fence device was already added to {node} with `pkgctl fence add`; use that command to change the \
             device's secrets or timeout"
        )));
    }
    if !step.state.fence_topology(id).first().is_some_and(|known| known.is_same_device(&first)) {
        step.state.power_off_times.remove(&id);
    }
    step.state.fence_devices.insert(id, device.clone());
    forget_success(step, id);
    let why = wording::fence_device_set(step.state.level, node, &device.agent, device.action.word());
    step.record(NewEvent::new(EventKind::FenceSet, why).node(Some(node.clone())));
    Ok(Reply::Done)
}

/// The earlier devices may have reported success without switching this machine off, so their result must not excuse the new
/// ones from fencing it.
fn forget_success(step: &mut Step, node: NodeId) {
    if step.state.supports(Feature::StrictFenceResults) {
        step.state.fenced.remove(&node);
    }
}

/// Adds a device, or replaces an added one that differs only in its secrets or timeout.
pub(super) fn add(step: &mut Step, node: &NodeName, added: &LeveledDevice) -> Result<Reply, Rejected> {
    let id = step.to_fence(node)?;
    let problems = added.problems();
    if !problems.is_empty() {
        return Err(Rejected::Invalid(problems.join("\n")));
    }
    let mut devices = step.state.fence_topology(id);
    match devices.iter().position(|known| known.is_same_device(added)) {
        None if devices.is_empty() => return Err(Rejected::NoFenceDevice { node: node.clone() }),
        None if devices.len() >= DEVICES_MAX => {
            return Err(Rejected::Invalid(format!(
                "{node} already has {DEVICES_MAX} fence devices, which is the limit"
            )));
        }
        None => {
            devices.insert(devices.partition_point(|known| known.level <= added.level), added.clone());
            step.state.power_off_times.remove(&id);
        }
        Some(0) => {
            return Err(Rejected::Invalid(format!(
                "this is already the first fence device of {node}; change it with `pkgctl fence set`"
            )));
        }
        Some(index) if devices[index] == *added => return Ok(Reply::Already),
        Some(index) => devices[index] = added.clone(),
    }
    step.state.added_fence_devices.insert(id, devices.split_off(1));
    forget_success(step, id);
    let why = format!("fence device {} added to level {} of {node}", added.device.agent, added.level);
    step.record(NewEvent::new(EventKind::FenceSet, why).node(Some(node.clone())));
    Ok(Reply::Done)
}

/// Deletes a node's devices. Packages that await its fencing keep waiting until it returns or is confirmed off.
pub(super) fn delete(step: &mut Step, node: &NodeName) -> Result<Reply, Rejected> {
    let id = step.to_fence(node)?;
    if step.state.fence_devices.remove(&id).is_none() {
        return Ok(Reply::Already);
    }
    step.state.added_fence_devices.remove(&id);
    step.state.power_off_times.remove(&id);
    step.state.fencing.remove(&id);
    step.record(
        NewEvent::new(EventKind::FenceDeleted, wording::fence_device_deleted(step.state.level, node))
            .node(Some(node.clone())),
    );
    Ok(Reply::Done)
}

/// Records which devices gave the right power status for a running node.
pub(super) fn report_power_test(step: &mut Step, node: NodeId, test: &PowerTest) -> Result<Reply, Rejected> {
    step.member(node)?;
    let before = step.state.distrusted_levels(node);
    let after = test.applied_to(&before);
    if after == before {
        return Ok(Reply::Already);
    }
    step.state.distrusted_fence_levels.insert(node, after);
    step.state.distrusted_fence_levels.retain(|_, levels| !levels.is_empty());
    Ok(Reply::Done)
}

/// Records how long a member's devices needed to cut its power.
pub(super) fn report_power_off(step: &mut Step, node: NodeId, took: Millis) -> Result<Reply, Rejected> {
    step.member(node)?;
    if !step.state.has_fence_device(node) {
        return Err(Rejected::NoFenceDevice { node: step.fenced_name(node)? });
    }
    let previous = step.state.power_off_times.insert(node, took);
    Ok(if previous == Some(took) { Reply::Already } else { Reply::Done })
}

/// Records an operator's request to fence a node. A node with a live session requires `force`.
pub(super) fn order(step: &mut Step, node: &NodeName, action: FenceAction, force: bool) -> Result<Reply, Rejected> {
    let id = step.to_fence(node)?;
    if !step.state.has_fence_device(id) {
        return Err(Rejected::NoFenceDevice { node: node.clone() });
    }
    super::standalone::check_order(step, id, action)?;
    // Compare names, not ids: a former member may have rejoined with a new id.
    let lives = |session: &Session| step.name(session.node).as_ref() == Some(node);
    if !force && step.state.sessions.values().any(lives) {
        return Err(Rejected::FenceLives { node: node.clone() });
    }
    let fencing = step.state.fencing.entry(id).or_default();
    fencing.ordered = Some(action);
    let why = wording::fence_requested(step.state.level, step.by, node, action.word());
    step.record(NewEvent::new(EventKind::FenceOrdered, why).node(Some(node.clone())));
    Ok(Reply::Done)
}

/// Starts an attempt. The fence agent may run only once this entry is committed. `after` identifies the previous
/// attempt.
pub(super) fn begin(step: &mut Step, node: NodeId, after: LogIndex, why: &str) -> Result<Reply, Rejected> {
    let name = step.fenced_name(node)?;
    if !step.state.to_be_fenced().contains(&node) {
        return Err(Rejected::Invalid(format!("no fencing of {name} is pending")));
    }
    if !step.state.has_fence_device(node) {
        return Err(Rejected::NoFenceDevice { node: name });
    }
    let index = step.index;
    let since = step.wall;
    let fencing = step.state.fencing.entry(node).or_default();
    if fencing.begun != after {
        return Err(Rejected::Invalid(format!("a newer attempt to fence {name} has started")));
    }
    fencing.begun = index;
    fencing.under_way = true;
    fencing.by_order = fencing.ordered.is_some();
    fencing.since = since;
    step.record(NewEvent::new(EventKind::Fencing, why).node(Some(name)));
    Ok(Reply::Done)
}

/// Records the result of an attempt. Success proves that every session older than the attempt has stopped.
pub(super) fn end(step: &mut Step, node: NodeId, begun: LogIndex, outcome: &FenceOutcome) -> Result<Reply, Rejected> {
    let name = step.fenced_name(node)?;
    let since = step.wall;
    let level = step.state.level;
    let current = step.state.fencing.get_mut(&node).filter(|fencing| fencing.begun == begun && fencing.under_way);
    let fencing =
        current.ok_or_else(|| Rejected::Invalid(format!("that attempt to fence {name} has already finished")))?;
    match outcome {
        FenceOutcome::Failed { why } => {
            fencing.under_way = false;
            fencing.since = since;
            fencing.failure = Some(clip(why));
            // An operator's request is tried once and does not count against the automatic retries.
            if fencing.by_order {
                fencing.ordered = None
            } else {
                fencing.failures = fencing.failures.saturating_add(1)
            }
            let why = format!("{name} could not be fenced: {why}");
            step.record(NewEvent::new(EventKind::FenceFailed, why).node(Some(name)));
        }
        FenceOutcome::Fenced { action, by } => {
            // A reboot does not satisfy an order to power off that arrived during the attempt, nor the reverse.
            match fencing.ordered.filter(|ordered| ordered != action && level.supports(Feature::StrictFenceResults)) {
                Some(other) => *fencing = Fencing { begun, ordered: Some(other), since, ..Fencing::default() },
                None => drop(step.state.fencing.remove(&node)),
            }
            step.state.fenced.insert(node, begun);
            let why = format!("{name} was fenced ({}) by {}", action.word(), step.state.name_of(*by));
            step.record(NewEvent::new(EventKind::Fenced, why.clone()).node(Some(name)));
            super::standalone::fenced(step, node, *action, &why);
            super::keep_running::node_was_off(step, node, SessionId(begun.0));
            end_waits(step, node, SessionId(begun.0), &why);
            // A node that has registered since the attempt began may owe a newer stop.
            if step.state.session_of(node).is_none_or(|session| session.0 < begun.0) {
                super::owed_stop::waive_all(step, node, &why);
            }
        }
    }
    Ok(Reply::Done)
}

/// Records an operator's confirmation that a node is off.
pub(super) fn confirm(step: &mut Step, node: &NodeName) -> Result<Reply, Rejected> {
    let id = step.to_fence(node)?;
    if super::standalone::confirm(step, node) {
        return Ok(Reply::Done);
    }
    let was_covered = super::keep_running::node_was_off(step, id, SessionId::from(step.index));
    if !was_covered && step.state.waiting_for(id).is_empty() {
        return Err(Rejected::NobodyWaits { node: node.clone() });
    }
    // The covered session expires only now, and its packages must not wait for a second confirmation.
    if was_covered && step.state.supports(Feature::ConfirmedTakeovers) {
        step.state.fenced.insert(id, step.index);
    }
    let why = format!("{} has confirmed that {node} is off", step.by);
    step.record(NewEvent::new(EventKind::FenceConfirmed, why.clone()).node(Some(node.clone())));
    end_waits(step, id, SessionId::from(step.index), &why);
    super::owed_stop::waive_all(step, id, &why);
    Ok(Reply::Done)
}

/// Called when a session expires: those of its packages that the lease does not stop begin to wait.
pub(super) fn await_fencing(step: &mut Step, node: NodeId, session: SessionId, packages: &[PackageName]) {
    for package in packages {
        let limit = match step.state.takeover_wait(package, node, session) {
            None => continue,
            Some(TakeoverWait::Fencing | TakeoverWait::Confirmation) => None,
            Some(TakeoverWait::Stop(limit)) => Some(limit),
        };
        step.state.awaiting.insert(package.clone(), Awaiting { node, session, since: step.wall, limit });
    }
}

/// Ends a wait that has a limit. The old owner still owes the stop.
pub(super) fn end_stop_wait(step: &mut Step, package: &PackageName, session: SessionId) -> Reply {
    let awaiting = step.state.awaiting.get(package).filter(|awaiting| awaiting.session == session);
    let Some(&awaiting) = awaiting else { return Reply::Already };
    let Some(limit) = step.state.wait_limit(&awaiting) else { return Reply::Already };
    let node = awaiting.node;
    let why = format!("{} has had {limit} to stop the service", step.state.name_of(node));
    unblock(step, node, vec![package.clone()], &why);
    Reply::Done
}

/// An operator has verified that the service is stopped on `node`, which is all that a wait with a limit is for.
pub(super) fn service_is_stopped(step: &mut Step, package: &PackageName, node: NodeId, why: &str) {
    if step.state.awaiting.get(package).is_some_and(|awaiting| awaiting.node == node && awaiting.limit.is_some()) {
        unblock(step, node, vec![package.clone()], why);
    }
}

/// Unblocks the packages that wait for the node's sessions older than `before`, which are known to have stopped.
pub(super) fn end_waits(step: &mut Step, node: NodeId, before: SessionId, why: &str) {
    let over = |awaiting: &Awaiting| awaiting.node == node && awaiting.session < before;
    let ended: Vec<PackageName> =
        step.state.awaiting.iter().filter(|(_, awaiting)| over(awaiting)).map(|(package, _)| package.clone()).collect();
    unblock(step, node, ended, why);
}

fn unblock(step: &mut Step, node: NodeId, ended: Vec<PackageName>, why: &str) {
    if ended.is_empty() {
        return;
    }
    let cause = step.cause(why);
    let name = step.name(node);
    for package in ended {
        step.state.awaiting.remove(&package);
        if let Ok(entry) = step.package_mut(&package) {
            entry.unowned = Some(cause.clone());
        }
        step.record(NewEvent::new(EventKind::Unowned, why).package(&package).node(name.clone()));
    }
    if !step.state.to_be_fenced().contains(&node) {
        step.state.fencing.remove(&node);
    }
}

/// Fails if the package awaits fencing.
pub(super) fn check_not_awaiting_fencing(step: &Step, package: &PackageName) -> Result<(), Rejected> {
    match step.state.awaiting.get(package) {
        Some(awaiting) => {
            Err(Rejected::AwaitsFencing { package: package.clone(), node: step.state.name_of(awaiting.node) })
        }
        None => Ok(()),
    }
}
