//! `maintenance on --all --keep-running` in the log (lease rules 24, 26 and 27).

use super::step::{NewEvent, Step};
use crate::engine::lease::coverage::{Report, Stage};
use crate::engine::reporting::event::EventKind;
use crate::engine::scheduling::maintenance::Scope;
use crate::engine::{NodeId, Rejected, Reply, SessionId, WallMillis};

/// Starts maintenance of every package and turns the mode on. Repeating it makes every owner report again.
pub(super) fn begin(step: &mut Step, until: WallMillis) -> Result<Reply, Rejected> {
    super::maintenance::begin(step, &Scope::Everything, Some(until))?;
    step.state.coverage.switch(true, step.index);
    step.record(NewEvent::new(EventKind::MaintenanceStarted, "failover is off: packages keep running without quorum"));
    Ok(Reply::Done)
}

/// Turns the mode off. Each session stays covered until its owner acknowledges this.
pub(super) fn end(step: &mut Step) {
    if step.state.coverage.is_on() {
        step.state.coverage.switch(false, step.index);
    }
}

/// Records an owner's progress.
pub(super) fn report(step: &mut Step, report: Report) -> Result<Reply, Rejected> {
    let node = step.live(report.session)?;
    let name = step.member(node)?;
    if !step.state.coverage.record(report) {
        return Err(Rejected::Invalid(format!(
            "ignored a late or repeated acknowledgement of --keep-running from {name}"
        )));
    }
    let event = match report.stage {
        Stage::Ready => return Ok(Reply::Done),
        Stage::Extending => {
            NewEvent::new(EventKind::MaintenanceStarted, format!("{name} keeps its packages running without quorum"))
        }
        Stage::Ended => NewEvent::new(EventKind::MaintenanceEnded, format!("failover is on again for {name}")),
    };
    step.record(event.node(Some(name)));
    Ok(Reply::Done)
}

/// Stops covering the node's session if it is older than `before`, when the node is known to have been off. The session
/// then expires in the usual way. Returns whether it was covered.
pub(super) fn node_was_off(step: &mut Step, node: NodeId, before: SessionId) -> bool {
    let session = step.state.session_of(node).filter(|session| *session < before);
    session.is_some_and(|session| step.state.coverage.remove(session))
}

/// Refuses to expire a session whose owner may be extending its lease.
pub(super) fn check_may_expire(step: &Step, session: SessionId, node: NodeId) -> Result<(), Rejected> {
    if !step.state.keeps_running(session) {
        return Ok(());
    }
    let name = step.state.name_of(node);
    Err(Rejected::Invalid(format!("cannot expire the lease of {name}: --keep-running still applies to it")))
}
