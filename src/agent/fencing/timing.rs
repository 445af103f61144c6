//! Times the power-offs of a pair, which `doctor` compares with the fence delay. A device answers quickly if its node is
//! already off, so only the power-off of a node that was on counts.

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};

use super::Fencer;
use crate::agent::context::PROPOSAL_WITHIN;
use crate::agent::platform::Platform;
use crate::engine::membership::fence::LeveledDevice;
use crate::engine::membership::fence::call::CommandOutcome;
use crate::engine::model::command::Entry;
use crate::engine::reporting::marker::Author;
use crate::engine::{Command, NodeId, State, VoterTime};
use crate::package::Millis;

/// The result of [`Fencer::cut_power`].
pub(crate) struct PowerCut {
    pub said: CommandOutcome,
    /// When the last `off` returned, if `status` has verified it.
    pub(super) off_at: Option<VoterTime>,
}

impl PowerCut {
    pub(super) fn untimed(said: CommandOutcome) -> Self {
        Self { said, off_at: None }
    }

    pub(crate) fn failed(why: impl Into<String>) -> Self {
        Self::untimed(CommandOutcome::Failed { why: why.into() })
    }
}

/// The beginning of a power-off.
pub(crate) struct Stopwatch {
    node: NodeId,
    devices: Vec<LeveledDevice>,
    started: VoterTime,
}

impl Stopwatch {
    /// The duration of a verified power-off, including the levels that failed first. None if `state` has other devices by now.
    pub(crate) fn read(&self, cut: &PowerCut, state: &State) -> Option<Millis> {
        if state.fence_topology(self.node) != self.devices {
            return None;
        }
        Some(cut.off_at?.since(self.started).into())
    }
}

impl<P: Platform> Fencer<P> {
    pub(crate) fn start_stopwatch(&self, node: NodeId) -> Stopwatch {
        let devices = self.consensus.read(|state| state.fence_topology(node));
        Stopwatch { node, devices, started: self.platform.now() }
    }

    /// Whether the node's power-off could be recorded, and its machine responds. Asking its device could hold up the fencing
    /// for much longer.
    pub(crate) async fn is_on_in_pair(&self, node: NodeId) -> bool {
        let addresses = self.consensus.read(|state| match state.nodes.get(&node) {
            Some(member) if state.two_node.on => state.held_links(node).chain([&member.address]).copied().collect(),
            Some(_) | None => Vec::new(),
        });
        let probes: Vec<_> = addresses.into_iter().map(|address| self.platform.host_answers(address).boxed()).collect();
        join_all(probes).await.contains(&true)
    }

    /// The future is boxed for the same reason as that of [`Self::power_status`].
    pub(super) fn report_power_off(&self, node: NodeId, took: Millis) -> BoxFuture<'_, ()> {
        let by = Author::Agent.on(self.name(self.me));
        let entry = Entry { wall: self.platform.wall(), by, command: Command::ReportPowerOff { node, took } };
        Box::pin(async move {
            if let Err(why) = self.consensus.submit(entry, PROPOSAL_WITHIN).await {
                tracing::warn!("cannot record the duration of the power-off: {why}");
            }
        })
    }
}
