//! The leader's part of a roll. It decides from the status that an operator would see, and keeps nothing between calls.

use super::super::body::By;
use super::super::status::status_of;
use super::super::switchover::Evacuation;
use super::conditions::{need_of, new_finding, running_job, unreadiness};
use crate::api::backend::Backend;
use crate::api::types::Status;
use crate::engine::NodeId;
use crate::engine::apply::clip;
use crate::engine::membership::roll::{Roll, RollChange, RollState, RollStep};
use crate::engine::reporting::marker::Author;
use crate::engine::reporting::notice::Severity;
use crate::engine::scheduling::retry::is_over;
use crate::package::NodeName;

/// The change that is due in an active roll.
pub(crate) async fn lead_roll<D: Backend>(backend: &D, roll: &Roll) -> Option<RollChange> {
    let step = roll.step_id;
    let name = roll.node();
    let Some(node) = backend.read(|state| state.node_named(name)) else { return Some(RollChange::Advance { step }) };
    if roll.step == RollStep::Draining && !backend.read(|state| state.drained.contains_key(&node)) {
        return Some(RollChange::Stop { step, why: format!("{name} was undrained"), has_step_failed: false });
    }
    let unmet = match roll.step {
        RollStep::Checking => obstacle_to_drain(backend, roll, node).await,
        RollStep::Draining => obstacle_to_downtime(backend, roll).await,
        RollStep::Running | RollStep::Rebooting => return timeout(backend, roll, &unreported(roll)),
        RollStep::Returning => {
            let status = fresh_status(backend).await?;
            backend.read(|state| unreadiness(state, &status, name))
        }
        RollStep::Verifying => {
            let status = fresh_status(backend).await?;
            backend
                .read(|state| unreadiness(state, &status, name))
                .or_else(|| new_finding(&status, &roll.baseline, Severity::Warning))
        }
    };
    match unmet {
        None => Some(RollChange::Advance { step }),
        Some(why) => timeout(backend, roll, &why).or_else(|| wait_change(roll, &why)),
    }
}

/// Records what the step waits for, unless the log has that.
pub(crate) fn wait_change(roll: &Roll, why: &str) -> Option<RollChange> {
    let why = clip(why);
    (roll.state != RollState::Active { waits_for: Some(why.clone()) })
        .then_some(RollChange::Wait { step: roll.step_id, why })
}

fn timeout<D: Backend>(backend: &D, roll: &Roll, why: &str) -> Option<RollChange> {
    let limit = roll.time_limit();
    is_over(limit, roll.since, backend.wall()).then(|| RollChange::Stop {
        step: roll.step_id,
        why: format!("after {limit}, {why}"),
        has_step_failed: false,
    })
}

/// Why a step of the node itself has not ended.
fn unreported(roll: &Roll) -> String {
    match &roll.state {
        RollState::Active { waits_for: Some(why) } => why.clone(),
        _ if roll.step == RollStep::Running => {
            "the command has no result; it was not killed, and may still run".to_owned()
        }
        _ => format!("{} has not returned from a reboot", roll.node()),
    }
}

async fn fresh_status<D: Backend>(backend: &D) -> Option<Status> {
    Some(status_of(backend).await).filter(|status| !status.stale)
}

async fn obstacle_to_drain<D: Backend>(backend: &D, roll: &Roll, node: NodeId) -> Option<String> {
    let status = status_of(backend).await;
    let name = roll.node();
    let obstacle = backend.read(|state| {
        // The node's packages need a target.
        need_of(state, &status, name)
            .or_else(|| roll.nodes.iter().find_map(|member| unreadiness(state, &status, member)))
    });
    if let Some(why) = obstacle
        .or_else(|| new_finding(&status, &roll.baseline, Severity::Warning))
        .or_else(|| running_job(&status, name))
    {
        return Some(why);
    }
    // As for any drain, the standbys report whether they could start its packages.
    let by = By(Author::Planner.on(backend.node_name()));
    if let Err(error) = Evacuation::prepare(backend, node, false, &by).await {
        return Some(error.message().to_owned());
    }
    configuration_risk(backend, name).await
}

/// Why the command must not begin on the drained node now, or the node must not reboot.
pub(crate) async fn obstacle_to_downtime<D: Backend>(backend: &D, roll: &Roll) -> Option<String> {
    let status = status_of(backend).await;
    let name = roll.node();
    let obstacle = backend.read(|state| {
        if state.node_named(name).is_some_and(|node| !state.drained.contains_key(&node)) {
            return Some(format!("{name} is not drained"));
        }
        status.unsettled_package(name).or_else(|| need_of(state, &status, name))
    });
    // The drain itself causes warnings.
    if let Some(why) = obstacle.or_else(|| new_finding(&status, &roll.baseline, Severity::Critical)) {
        return Some(why);
    }
    configuration_risk(backend, name).await
}

async fn configuration_risk<D: Backend>(backend: &D, node: &NodeName) -> Option<String> {
    backend.diagnostics(false).await.into_iter().find(|report| report.node == *node)?.configuration_risk()
}
