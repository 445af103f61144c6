//! Fence devices that have reported a running node as off. They would report success without stopping it. From level 5 on.

use serde::{Deserialize, Serialize};

use super::LeveledDevice;
use super::call::{CODE_OFF, CODE_ON, FenceSaid};
use crate::engine::{NodeId, State};

/// The devices that gave a definite answer while their node was running. Their secrets are masked.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PowerTest {
    off: Vec<LeveledDevice>,
    on: Vec<LeveledDevice>,
}

impl PowerTest {
    /// `results` are those of the action `status`, in the order of `devices`.
    pub(crate) fn new(devices: &[LeveledDevice], results: &[FenceSaid]) -> Self {
        let mut test = Self::default();
        for (device, result) in devices.iter().zip(results) {
            let masked = LeveledDevice { device: device.device.masked(), ..*device };
            match result {
                FenceSaid::Ran { code: CODE_OFF, .. } => test.off.push(masked),
                FenceSaid::Ran { code: CODE_ON, .. } => test.on.push(masked),
                FenceSaid::Ran { .. } | FenceSaid::Absent | FenceSaid::Failed { .. } => {}
            }
        }
        test
    }
}

fn contains(devices: &[LeveledDevice], device: &LeveledDevice) -> bool {
    devices.iter().any(|other| other.is_same_device(device))
}

impl State {
    pub(crate) fn distrusted(&self, node: NodeId) -> &[LeveledDevice] {
        self.distrusted_fence_devices.get(&node).map_or(&[], Vec::as_slice)
    }

    /// The node's distrusted devices after a test. An inconclusive result changes nothing.
    pub(crate) fn distrusted_after(&self, node: NodeId, test: &PowerTest) -> Vec<LeveledDevice> {
        let mut devices = self.fence_topology(node);
        devices
            .retain(|it| contains(&test.off, it) || (contains(self.distrusted(node), it) && !contains(&test.on, it)));
        devices.into_iter().map(|it| LeveledDevice { device: it.device.masked(), ..it }).collect()
    }

    /// Why one of these devices of a node does not count as fencing.
    pub(crate) fn distrust(&self, node: NodeId, devices: &[LeveledDevice]) -> Option<String> {
        let distrusted = devices.iter().find(|device| contains(self.distrusted(node), device))?;
        let name = self.name_of(node);
        Some(format!(
            "{} has reported {name} as off while it was running, and does not count as fencing until `pkgctl fence test \
             {name}` passes",
            distrusted.device.agent
        ))
    }
}
