//! Has members measure what their machines bear, all at once.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join, join_all};
use openraft::{AsyncRuntime, Instant};

use super::Agent;
use super::ask::{AgentRequest, AgentResponse};
use super::platform::Platform;
use crate::api::types::MeasuredNode;
use crate::engine::NodeId;
use crate::engine::tuning::{NodeMeasurement, all_but_the_slowest};
use crate::package::Millis;

/// How much longer than the measurement a member may take with its answer.
const LATE: Duration = Duration::from_secs(10);
/// How often the others are asked for something small.
const ASK_EVERY: Duration = Duration::from_millis(100);
/// How long one of them may take with it.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

impl<P: Platform> Agent<P> {
    /// What each member has measured; one that cannot be asked says nothing of the others.
    pub(super) async fn measure_all(&self, over: Millis) -> Vec<MeasuredNode> {
        let members = self
            .consensus
            .read(|state| state.nodes.iter().map(|(id, node)| (*id, node.name.clone())).collect::<Vec<_>>());
        join_all(members.into_iter().map(async |(id, node)| match self.have_measured(id, over).await {
            Ok(measured) => MeasuredNode { node, measured: Some(measured), failed: None },
            Err(why) => MeasuredNode { node, measured: None, failed: Some(why) },
        }))
        .await
    }

    async fn have_measured(&self, node: NodeId, over: Millis) -> Result<NodeMeasurement, String> {
        if node == self.me {
            return self.measure_here(over).await;
        }
        match self.fencer.ask(node, &AgentRequest::Measure { over }, over.duration() + LATE).await? {
            AgentResponse::Measured(measured) => Ok(measured),
            AgentResponse::No { why } => Err(why),
            _ => Err("unexpected response from the node".to_owned()),
        }
    }

    /// What this machine bears. Boxed, because it asks others, who may be asked the same by it.
    pub(super) fn measure_here(&self, over: Millis) -> BoxFuture<'_, Result<NodeMeasurement, String>> {
        self.measured(over).boxed()
    }

    async fn measured(&self, over: Millis) -> Result<NodeMeasurement, String> {
        let (machine, answer) = join(self.platform.measure(over.duration()), self.answers(over)).await;
        let (stall, sync) = machine?;
        let fifo = self.view.get().local.scheduling.as_deref() == Some("fifo");
        Ok(NodeMeasurement { over, stall, fifo, answer, sync })
    }

    /// Whether each other member's agent is there now.
    pub async fn all_answer(&self) -> bool {
        let asked = self.others().into_iter().map(|other| self.fencer.ask(other, &AgentRequest::Waits, ANSWER_WITHIN));
        join_all(asked.collect::<Vec<_>>()).await.iter().all(Result::is_ok)
    }

    fn others(&self) -> Vec<NodeId> {
        self.consensus.read(|state| state.nodes.keys().copied().filter(|id| *id != self.me).collect())
    }

    /// How long other members take with something small. One that never answers is told as such; of any other, what gets no
    /// answer counts as long as it was waited for.
    async fn answers(&self, over: Millis) -> Millis {
        let others = self.others();
        let until = <P::Rt as AsyncRuntime>::Instant::now() + over.duration();
        let mut times: BTreeMap<NodeId, Vec<Option<Duration>>> = BTreeMap::new();
        while <P::Rt as AsyncRuntime>::Instant::now() < until {
            let asked = others.iter().map(async |other| {
                let before = <P::Rt as AsyncRuntime>::Instant::now();
                let answered = self.fencer.ask(*other, &AgentRequest::Waits, ANSWER_WITHIN).await;
                (*other, answered.is_ok().then(|| before.elapsed()))
            });
            join_all(asked).await.into_iter().for_each(|(other, took)| times.entry(other).or_default().push(took));
            P::Rt::sleep(ASK_EVERY).await;
        }
        let there = times.into_values().filter(|times| times.iter().any(Option::is_some));
        Millis::from(all_but_the_slowest(there.flatten().map(|took| took.unwrap_or(ANSWER_WITHIN)).collect()))
    }
}
