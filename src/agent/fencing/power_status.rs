//! Asks fence devices for a node's power status, and records those that call a running node off.

use std::time::Duration;

use futures::future::BoxFuture;

use super::Fencer;
use crate::agent::ask::AgentRequest;
use crate::agent::context::PROPOSAL_WITHIN;
use crate::agent::platform::Platform;
use crate::engine::membership::fence::LeveledDevice;
use crate::engine::membership::fence::call::{CODE_ON, CommandOutcome, FenceVerb};
use crate::engine::membership::fence::distrust::PowerTest;
use crate::engine::membership::fence::levels::{by_level, combine};
use crate::engine::model::command::Entry;
use crate::engine::reporting::marker::Author;
use crate::engine::{Command, NodeId, SessionId};
use crate::package::NodeName;

const ANSWER_WITHIN: Duration = Duration::from_secs(1);

impl<P: Platform> Fencer<P> {
    /// The combined power status. A device's answer is recorded if the node responded both before and after it.
    ///
    /// The future is boxed, because it both answers and makes calls to peers. An in-process transport's type would be recursive.
    pub(crate) fn power_status<'a>(
        &'a self,
        node: NodeId,
        name: &'a NodeName,
        devices: &'a [LeveledDevice],
    ) -> BoxFuture<'a, CommandOutcome> {
        Box::pin(self.test_power_status(node, name, devices))
    }

    async fn test_power_status(&self, node: NodeId, name: &NodeName, devices: &[LeveledDevice]) -> CommandOutcome {
        let before = self.responding_session(node).await;
        let results = self.query(devices, name, FenceVerb::Status).await;
        let test = PowerTest::new(devices, &results);
        let distrusted = self.consensus.read(|state| state.distrusted_levels(node));
        if test.applied_to(&distrusted) != distrusted
            && before.is_some()
            && self.responding_session(node).await == before
        {
            let by = Author::Agent.on(self.consensus.read(|state| state.name_of(self.me)));
            let entry = Entry { wall: self.platform.wall(), by, command: Command::ReportPowerTest { node, test } };
            // The next test repeats a report that is lost.
            if let Ok(committed) = self.consensus.submit(entry, PROPOSAL_WITHIN).await {
                let _ = self.consensus.applied(committed.index, PROPOSAL_WITHIN).await;
            }
        }
        let distrust: Option<Vec<String>> =
            self.consensus.read(|state| by_level(devices).map(|level| state.distrust(node, level)).collect());
        match (combine(devices, FenceVerb::Status, results), distrust.and_then(|all| all.into_iter().next())) {
            (CommandOutcome::Ran { code: CODE_ON, .. }, Some(why)) if before.is_some() => {
                CommandOutcome::Failed { why }
            }
            (result, _) => result,
        }
    }

    /// The session of another node whose agent responds now. None if its result could not be trusted.
    async fn responding_session(&self, node: NodeId) -> Option<SessionId> {
        let session = self.consensus.read(|state| {
            let is_testable = node != self.me && !state.to_be_fenced().contains(&node);
            if is_testable { state.session_of(node) } else { None }
        })?;
        self.call_agent(node, &AgentRequest::Waits, ANSWER_WITHIN).await.ok().map(|_| session)
    }
}
