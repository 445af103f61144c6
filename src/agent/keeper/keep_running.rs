//! Relays `maintenance on --all --keep-running` between the log and this node's keeper (lease rules 24 to 26).

use super::KeeperConnection;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::lease::coverage::{Order, Report, Stage};
use crate::engine::{Command, LogIndex, SessionId, State};
use crate::keeper_protocol::ToKeeper;

/// What was exchanged over the current connection to the keeper.
#[derive(Debug, Default)]
pub(super) struct Relay {
    /// The last order sent.
    sent: Option<Order>,
    /// The keeper's last report.
    report: Option<Report>,
}

impl Relay {
    /// The order to send, unless the keeper already has an equivalent one.
    fn next_order(&mut self, state: &State, session: SessionId) -> Option<Order> {
        let order = state.coverage.order(session, state.applied);
        let is_known = self.sent.is_some_and(|sent| {
            (sent.session, sent.extend) == (session, order.extend) && sent.index >= state.coverage.switched()
        });
        if is_known || state.coverage.switched() == LogIndex(0) {
            return None;
        }
        self.sent = Some(order);
        self.sent
    }

    /// The report that the log is missing. Only owners are covered, so that a failed standby blocks nothing.
    fn next_report(&self, state: &State, session: SessionId) -> Option<Report> {
        let ready = Report { session, index: state.applied, stage: Stage::Ready };
        if state.coverage.accepts(ready) && state.owns_packages(session) {
            return Some(ready);
        }
        self.report.filter(|report| state.coverage.accepts(*report))
    }
}

impl<P: Platform> KeeperConnection<P> {
    pub(crate) fn record_coverage(&mut self, report: Report) {
        self.sent.keep_running.report = Some(report);
    }

    /// Sends the order and proposes the report that are due.
    pub(super) fn relay_keep_running(&mut self) {
        if !self.is_supported() {
            return;
        }
        let Some(session) = self.session() else { return };
        let relay = &mut self.sent.keep_running;
        if let Some(order) = self.cx.read(|state| relay.next_order(state, session)) {
            self.cx.send_to_keeper(ToKeeper::KeepRunning(order));
        }
        if let Some(report) = self.cx.read(|state| relay.next_report(state, session)) {
            self.cx.propose(Task::Node("keep running"), Command::ReportKeepRunning { report });
        }
    }

    /// Whether no other node can take over this node's packages.
    pub(crate) fn keeps_running(&self) -> bool {
        self.session().is_some_and(|session| self.cx.read(|state| state.keeps_running(session)))
    }
}
