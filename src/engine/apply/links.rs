//! Applies a node's report on its `links`, which confirms and removes them.

use super::step::{NewEvent, Step, clip};
use crate::engine::network::links::LinkReport;
use crate::engine::reporting::event::EventKind;
use crate::engine::{NodeId, Rejected, Reply};

/// Stores the report. Only the reporting node's links change, so a removal never rests on an old probe.
pub(super) fn report(step: &mut Step, node: NodeId, report: &LinkReport) -> Result<Reply, Rejected> {
    let name = step.member(node)?;
    let mut report = report.clone();
    for why in report.unusable.values_mut() {
        *why = clip(why);
    }
    let links = step.state.links_after(node, &report);
    let Some(member) = step.state.nodes.get_mut(&node) else { return Ok(Reply::Already) };
    let before = std::mem::replace(&mut member.links, links.clone());
    let stored = step.state.link_reports.remove(&node).unwrap_or_default();
    if report != LinkReport::default() {
        step.state.link_reports.insert(node, report.clone());
    }
    for link in links.iter().filter(|link| !before.contains(link)) {
        let why = format!("the link {link} of {name} is confirmed");
        step.record(NewEvent::new(EventKind::Links, why).node(Some(name.clone())));
    }
    for link in before.iter().filter(|link| !links.contains(link)) {
        let why = format!("the link {link} of {name} is removed");
        step.record(NewEvent::new(EventKind::Links, why).node(Some(name.clone())));
    }
    Ok(if stored == report && before == links { Reply::Already } else { Reply::Done })
}
