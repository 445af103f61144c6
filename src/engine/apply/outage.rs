//! Records the beginning and end of outages.

use super::step::{NewEvent, Step, listed};
use crate::engine::reporting::event::{Detail, EventKind, QuorumLoss};
use crate::engine::reporting::outage::{CHANGES_MAX, OutageChange, ServiceProblems};
use crate::engine::{NodeId, Rejected, Reply};

pub(super) fn report_service(step: &mut Step, problems: &ServiceProblems) -> Reply {
    let before = std::mem::replace(&mut step.state.service_problems, problems.clone());
    if before == *problems { Reply::Already } else { Reply::Done }
}

pub(super) fn report_quorum_loss(step: &mut Step, node: NodeId, loss: &QuorumLoss) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    let unreachable = loss.unreachable.iter().take(step.state.nodes.len()).cloned().collect();
    let loss = QuorumLoss { unreachable, ..*loss };
    let seconds = loss.unheard_for.0.div_ceil(1000);
    let why = format!("{name} had no quorum for {seconds}s, because it could not reach {}", listed(&loss.unreachable));
    step.record(NewEvent::new(EventKind::QuorumOutage, why).node(Some(name)).detail(Some(Detail::QuorumLoss(loss))));
    Ok(Reply::Done)
}

/// Ignores changes that are already recorded, such as those a previous leader proposed. Also advances planned reboots.
pub(super) fn report(step: &mut Step, changes: &[OutageChange]) -> Reply {
    let mut reply = if super::reboot::advance(step) { Reply::Done } else { Reply::Already };
    for OutageChange { outage, is_over, why } in changes.iter().take(CHANGES_MAX) {
        let is_new = match is_over {
            true => step.state.outages.remove(outage),
            false => step.state.packages.contains_key(&outage.package) && step.state.outages.insert(outage.clone()),
        };
        let event = match (&outage.node, is_over) {
            (None, false) => EventKind::Unavailable,
            (None, true) => EventKind::Available,
            (Some(_), false) => EventKind::Degraded,
            (Some(_), true) => EventKind::Repaired,
        };
        if is_new {
            step.record(NewEvent::new(event, why.clone()).package(&outage.package).node(outage.node.clone()));
            reply = Reply::Done;
        }
    }
    reply
}
