//! Fence levels with a device that has reported the running node as off, and so would report success without stopping it.
//!
//! From level 5 on. The record belongs to the level, so that editing a device does not replace a test.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::LeveledDevice;
use super::call::{CODE_OFF, CODE_ON, CommandOutcome};
use crate::engine::{NodeId, State};

/// The levels that gave a definite answer while their node was running.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct PowerTest {
    /// At least one device reported "off".
    off: BTreeSet<u8>,
    /// Every device reported "on".
    on: BTreeSet<u8>,
}

impl PowerTest {
    /// `results` are those of the action `status`, in the order of `devices`.
    pub(crate) fn new(devices: &[LeveledDevice], results: &[CommandOutcome]) -> Self {
        let mut test = Self { off: BTreeSet::new(), on: devices.iter().map(|device| device.level).collect() };
        for (device, result) in devices.iter().zip(results) {
            if !matches!(result, CommandOutcome::Ran { code: CODE_ON, .. }) {
                test.on.remove(&device.level);
            }
            if matches!(result, CommandOutcome::Ran { code: CODE_OFF, .. }) {
                test.off.insert(device.level);
            }
        }
        test
    }

    /// The distrusted levels after this test. An inconclusive result changes nothing.
    pub(crate) fn applied_to(&self, distrusted: &BTreeSet<u8>) -> BTreeSet<u8> {
        &(distrusted - &self.on) | &self.off
    }
}

impl State {
    pub(crate) fn distrusted_levels(&self, node: NodeId) -> BTreeSet<u8> {
        self.distrusted_fence_levels.get(&node).cloned().unwrap_or_default()
    }

    /// Why one of these devices of a node does not count as fencing.
    pub(crate) fn distrust(&self, node: NodeId, devices: &[LeveledDevice]) -> Option<String> {
        let distrusted = self.distrusted_fence_levels.get(&node)?;
        let level = devices.iter().map(|device| device.level).find(|level| distrusted.contains(level))?;
        let name = self.name_of(node);
        Some(format!(
            "a device on level {level} has reported {name} as off while it was running, and does not count as fencing \
             until `pkgctl fence test {name}` passes"
        ))
    }
}
