//! Records the beginning and end of outages while this node leads. Notifications and the health findings follow these records.
//!
//! Every node also records a time in which it had no quorum, for the history.

use std::time::Duration;

use openraft::AsyncRuntime;

use super::Agent;
use super::keeper::ObservedLoss;
use super::platform::Platform;
use crate::api::backend::Backend;
use crate::engine::reporting::marker::Author;
use crate::engine::reporting::outage::OutageDetector;
use crate::engine::{Command, Feature};

const DETECT_EVERY: Duration = Duration::from_secs(1);

impl<P: Platform> Agent<P> {
    /// Runs until the future is dropped.
    pub async fn record_outages(self) {
        let mut detector = OutageDetector::default();
        let mut reported = None;
        loop {
            P::Rt::sleep(DETECT_EVERY).await;
            if let Some(loss) = self.view.quorum_loss().filter(|loss| loss.is_over && reported.as_ref() != Some(loss))
                && self.report_quorum_loss(&loss).await
            {
                reported = Some(loss);
            }
            if !self.raft().is_leader() {
                detector = OutageDetector::default();
                continue;
            }
            let notes = self.notes();
            let changes = self.read(|state| detector.advance(state, &notes, DETECT_EVERY));
            // `apply` also records the problems that have outlasted a planned reboot.
            let is_due = !changes.is_empty() || self.read(|state| !state.due_reboots(self.wall()).is_empty());
            // A leader without quorum would commit outdated changes when it returns.
            if is_due && self.linearize().await.is_ok() {
                // After a failure, the next round finds the same changes.
                let _ = self.submit(Command::ReportOutages { changes }, Author::Notifier.on(self.node_name())).await;
            }
        }
    }

    /// How long this node has been without quorum, as far as its keeper knows. That outlasts a restart of the agent.
    pub(crate) fn without_quorum_for(&self) -> Duration {
        let loss = self.view.quorum_loss().filter(|loss| !loss.is_over);
        loss.map_or_default(|loss| loss.report(self.platform.now()).unheard_for.duration())
    }

    /// Returns whether nothing remains to be done.
    async fn report_quorum_loss(&self, loss: &ObservedLoss) -> bool {
        if !self.read(|state| state.supports(Feature::IncidentDetails)) {
            return true;
        }
        let command = Command::ReportQuorumLoss { node: self.me, loss: loss.report(self.platform.now()) };
        self.submit(command, Author::Agent.on(self.node_name())).await.is_ok()
    }
}
