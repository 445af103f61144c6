//! Several fence devices for one node. All devices of a level must succeed, and levels are tried in ascending order.

use std::collections::BTreeSet;

use serde::{Deserialize, Serialize};

use super::FenceDevice;
use super::call::{CODE_OFF, CODE_ON, CommandOutcome, FenceVerb};
use super::metadata::{leaves_node_running, not_a_power_switch};
use super::secret::is_secret;
use crate::engine::{NodeId, State};
use crate::package::Millis;

pub(crate) const LEVEL_MAX: u8 = 9;
/// Devices of one node, including the first.
pub(crate) const DEVICES_MAX: usize = 16;

/// A fence device and its level. The action and delay of a node's first device apply to all of them.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LeveledDevice {
    pub(crate) level: u8,
    pub(crate) device: FenceDevice,
}

/// An element of `GET /v1/fences/N/devices`.
#[derive(Serialize, Deserialize)]
pub(crate) struct DeviceView {
    #[serde(flatten)]
    pub device: LeveledDevice,
    /// Its level does not count as fencing until it tests correctly.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub distrusted: bool,
}

impl LeveledDevice {
    pub(crate) fn problems(&self) -> Vec<String> {
        let mut problems = self.device.problems();
        if !(1..=LEVEL_MAX).contains(&self.level) {
            problems.push(format!("the fencing level must be between 1 and {LEVEL_MAX}, not {}", self.level));
        }
        if self.device.action != super::FenceAction::Off || self.device.delay != Millis(0) {
            problems
                .push("the action and the delay apply to the whole node; set them with `pkgctl fence set`".to_owned());
        }
        problems
    }

    /// Whether the two differ only in secrets or the timeout.
    pub(crate) fn is_same_device(&self, other: &Self) -> bool {
        let identity = |one: &Self| {
            let mut options = one.device.masked().options;
            options.retain(|name, _| !is_secret(name));
            (one.level, one.device.agent.clone(), options)
        };
        identity(self) == identity(other)
    }
}

impl State {
    pub(crate) fn has_fence_device(&self, node: NodeId) -> bool {
        self.fence_devices.contains_key(&node)
    }

    /// The device on level 1, whose delay and action apply to the node.
    pub(crate) fn first_fence_device(&self, node: NodeId) -> Option<&FenceDevice> {
        self.fence_devices.get(&node)
    }

    /// The devices of all nodes, on all levels.
    pub(crate) fn all_fence_devices(&self) -> impl Iterator<Item = &FenceDevice> {
        let added = self.added_fence_devices.values().flatten().map(|added| &added.device);
        self.fence_devices.values().chain(added)
    }

    /// All fence devices of a node, by level.
    pub(crate) fn fence_topology(&self, node: NodeId) -> Vec<LeveledDevice> {
        let first = self.fence_devices.get(&node).map(|device| LeveledDevice { level: 1, device: device.clone() });
        first.into_iter().chain(self.added_fence_devices.get(&node).into_iter().flatten().cloned()).collect()
    }
}

pub(crate) fn by_level(devices: &[LeveledDevice]) -> impl Iterator<Item = &[LeveledDevice]> {
    devices.chunk_by(|one, next| one.level == next.level)
}

/// Why a level cannot fence its node, if none of its devices switches power.
pub(crate) fn unusable(devices: &[LeveledDevice], level: u8) -> Option<String> {
    let mut agents = devices.iter().filter(|one| one.level == level).map(|one| one.device.agent.as_str());
    let first = agents.clone().next()?;
    agents.all(leaves_node_running).then(|| not_a_power_switch(first))
}

/// The longest time that one fencing attempt can take.
pub(crate) fn attempt_limit(devices: &[LeveledDevice]) -> Millis {
    // `off` and `status`, and for a reboot through several devices also `on`.
    let calls = |level: &[LeveledDevice]| if level.len() > 1 { 3 } else { 2 };
    let of_level = |level: &[LeveledDevice]| level.iter().map(|one| one.device.timeout.0 * calls(level)).sum::<u64>();
    Millis(devices.first().map_or(0, |first| first.device.delay.0) + by_level(devices).map(of_level).sum::<u64>())
}

/// One result for a node from those of its devices, which are in the same order. Failures take precedence, unless a
/// whole level is off: a management controller does not answer while its outlets are off.
pub(crate) fn combine(devices: &[LeveledDevice], verb: FenceVerb, mut results: Vec<CommandOutcome>) -> CommandOutcome {
    let is_off = |result: &CommandOutcome| verb == FenceVerb::Status && result.expect(verb.word(), CODE_OFF).is_ok();
    if results.len() <= 1 || results.iter().all(|result| *result == CommandOutcome::Absent) {
        return results.pop().unwrap_or(CommandOutcome::Absent);
    }
    let failure = |(number, result): (usize, &CommandOutcome)| {
        Some(format!("device {number}: {}", result.expect(verb.word(), CODE_ON).err()?))
    };
    let failures: Vec<String> = (1..).zip(&results).filter(|(_, result)| !is_off(result)).filter_map(failure).collect();
    let all_off = |level: u8| devices.iter().zip(&results).all(|(one, result)| one.level != level || is_off(result));
    if devices.iter().any(|one| all_off(one.level)) {
        return CommandOutcome::Ran { code: CODE_OFF, output: failures.join("; ") };
    }
    if !failures.is_empty() {
        return CommandOutcome::Failed { why: failures.join("; ") };
    }
    // An outlet that is off while the node has power may be the wrong plug.
    let off =
        (1..).zip(&results).filter(|(_, result)| is_off(result)).map(|(number, _)| format!("device {number} is off"));
    CommandOutcome::Ran { code: CODE_ON, output: off.collect::<Vec<_>>().join(", ") }
}

/// Whether a device reports that the node is on, and no level that is trusted contradicts it.
pub(crate) fn reports_power(devices: &[LeveledDevice], results: &[CommandOutcome], distrusted: &BTreeSet<u8>) -> bool {
    let says = |result: &CommandOutcome, code| result.expect(FenceVerb::Status.word(), code).is_ok();
    let is_off =
        |level: u8| devices.iter().zip(results).all(|(one, result)| one.level != level || says(result, CODE_OFF));
    results.iter().any(|result| says(result, CODE_ON))
        && !devices.iter().any(|one| !distrusted.contains(&one.level) && is_off(one.level))
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;
    use crate::engine::membership::fence::FenceAction;

    fn devices(levels: &[u8]) -> Vec<LeveledDevice> {
        let action = FenceAction::Off;
        let timeout = Millis(1000);
        let delay = Millis(7);
        let device = FenceDevice { agent: "/x".to_owned(), options: [].into(), action, timeout, delay };
        levels.iter().map(|level| LeveledDevice { level: *level, device: device.clone() }).collect()
    }

    #[test]
    fn a_node_is_off_only_if_all_devices_of_a_level_are() {
        let ran = |code| CommandOutcome::Ran { code, output: String::new() };
        let status = |codes: [i32; 3]| combine(&devices(&[1, 2, 2]), FenceVerb::Status, codes.map(ran).to_vec());
        assert_eq!([[0, 0, 0], [0, 2, 2], [2, 0, 0]].map(status), [0, 2, 2].map(ran));
        assert_eq!(status([0, 2, 0]), CommandOutcome::Ran { code: 0, output: "device 2 is off".to_owned() });
        assert_matches!(status([1, 2, 2]), CommandOutcome::Ran { code: CODE_OFF, .. });
        assert_eq!(
            status([0, 2, 1]),
            CommandOutcome::Failed { why: "device 3: 'status' exited with code 1".to_owned() }
        );
    }

    #[test]
    fn a_failing_device_does_not_hide_one_that_reports_power() {
        let has_power = |codes: [i32; 3], distrusted: &[u8]| {
            let results = codes.map(|code| CommandOutcome::Ran { code, output: String::new() });
            reports_power(&devices(&[1, 2, 2]), &results, &distrusted.iter().copied().collect())
        };
        assert!(has_power([0, 1, 1], &[]) && has_power([1, 0, 2], &[]) && has_power([2, 0, 0], &[1]));
        assert!(!has_power([1, 1, 1], &[]) && !has_power([0, 2, 2], &[]));
    }

    #[test]
    fn an_attempt_has_time_for_every_level() {
        assert_eq!([&[1][..], &[1, 2, 2]].map(|levels| attempt_limit(&devices(levels)).0), [2007, 8007]);
    }

    #[test]
    fn a_level_needs_one_power_switch() {
        let mut devices = devices(&[1, 2, 2]);
        for one in &mut devices[..2] {
            one.device.agent = "/usr/sbin/fence_scsi".into();
        }
        assert_eq!([1, 2].map(|level| unusable(&devices, level).is_some()), [true, false]);
    }
}
