//! Measures CPU stalls, disk latency and request latency on all members concurrently.

use std::collections::BTreeMap;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join, join_all};
use openraft::{AsyncRuntime, Instant};

use crate::agent::Agent;
use crate::agent::ask::{AgentRequest, AgentResponse};
use crate::agent::platform::Platform;
use crate::api::types::MeasuredNode;
use crate::engine::NodeId;
use crate::engine::membership::tuning::{NodeMeasurement, all_but_the_slowest};
use crate::package::Millis;

/// Added to the duration of the measurement to give the response timeout.
const RESPONSE_MARGIN: Duration = Duration::from_secs(10);
/// Interval between latency probes.
const PROBE_INTERVAL: Duration = Duration::from_millis(100);
/// Timeout of a latency probe.
const ANSWER_WITHIN: Duration = Duration::from_secs(1);

impl<P: Platform> Agent<P> {
    /// Each member's measurement. A failure of one member does not affect the others.
    pub(crate) async fn measure_all(&self, over: Millis) -> Vec<MeasuredNode> {
        let members = self
            .consensus
            .read(|state| state.nodes.iter().map(|(id, node)| (*id, node.name.clone())).collect::<Vec<_>>());
        join_all(members.into_iter().map(async |(id, node)| match self.measure_on(id, over).await {
            Ok(measured) => MeasuredNode { node, measured: Some(measured), failed: None },
            Err(why) => MeasuredNode { node, measured: None, failed: Some(why) },
        }))
        .await
    }

    async fn measure_on(&self, node: NodeId, over: Millis) -> Result<NodeMeasurement, String> {
        if node == self.me {
            return self.measure_here(over).await;
        }
        match self.fencer.call_agent(node, &AgentRequest::Measure { over }, over.duration() + RESPONSE_MARGIN).await? {
            AgentResponse::Measured(measured) => Ok(measured),
            AgentResponse::No { why } => Err(why),
            _ => Err("unexpected response from the node".to_owned()),
        }
    }

    /// Measures this node. The future is boxed because it calls other agents, which makes its type potentially
    /// recursive.
    pub(crate) fn measure_here(&self, over: Millis) -> BoxFuture<'_, Result<NodeMeasurement, String>> {
        self.measured(over).boxed()
    }

    async fn measured(&self, over: Millis) -> Result<NodeMeasurement, String> {
        let (machine, answer) = join(self.platform.measure(over.duration()), self.round_trip_time(over)).await;
        let (stall, sync) = machine?;
        let fifo = self.view.get().local.scheduling.as_deref() == Some("fifo");
        Ok(NodeMeasurement { over, stall, fifo, answer, sync })
    }

    /// Whether the agents of all other members respond.
    pub(crate) async fn all_answer(&self) -> bool {
        let asked =
            self.others().into_iter().map(|other| self.fencer.call_agent(other, &AgentRequest::Waits, ANSWER_WITHIN));
        join_all(asked.collect::<Vec<_>>()).await.iter().all(Result::is_ok)
    }

    fn others(&self) -> Vec<NodeId> {
        self.consensus.read(|state| state.nodes.keys().copied().filter(|id| *id != self.me).collect())
    }

    /// The 99th percentile of the round-trip time to other members. A member that never responds is excluded, since it
    /// is reported separately. For the others, a lost probe counts as the full timeout.
    async fn round_trip_time(&self, over: Millis) -> Millis {
        let others = self.others();
        let until = <P::Rt as AsyncRuntime>::Instant::now() + over.duration();
        let mut times: BTreeMap<NodeId, Vec<Option<Duration>>> = BTreeMap::new();
        while <P::Rt as AsyncRuntime>::Instant::now() < until {
            let asked = others.iter().map(async |other| {
                let before = <P::Rt as AsyncRuntime>::Instant::now();
                let answered = self.fencer.call_agent(*other, &AgentRequest::Waits, ANSWER_WITHIN).await;
                (*other, answered.is_ok().then(|| before.elapsed()))
            });
            join_all(asked).await.into_iter().for_each(|(other, took)| times.entry(other).or_default().push(took));
            P::Rt::sleep(PROBE_INTERVAL).await;
        }
        let responsive = times.into_values().filter(|times| times.iter().any(Option::is_some));
        Millis::from(all_but_the_slowest(responsive.flatten().map(|took| took.unwrap_or(ANSWER_WITHIN)).collect()))
    }
}
