//! Follows a node from an announced shutdown until shortly after its return, from level 6 on.
//!
//! Problems in that period are expected, so their events are only informational. Those that outlast it are recorded again.

use serde::{Deserialize, Serialize};

use crate::engine::scheduling::retry::is_over;
use crate::engine::{Feature, NodeId, State, WallMillis};
use crate::package::Millis;

/// How long a node may stay down after a clean shutdown before that is a warning.
const RETURNS_WITHIN: Millis = Millis::from_secs(600);
/// How long the network and the services of a node may take to come up after its keeper.
pub(crate) const SETTLES_WITHIN: Millis = Millis::from_secs(60);

/// The stage of a node that has announced a shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
#[non_exhaustive]
pub enum Reboot {
    /// The node has shut down cleanly.
    Down { since: WallMillis },
    /// The node is down, and that has been recorded as a warning.
    Missed,
    /// The node has returned, or has cancelled its shutdown.
    Up { since: WallMillis },
}

impl State {
    /// Whether the node is shutting down, has shut down, or has only just returned.
    pub(crate) fn is_rebooting(&self, node: NodeId) -> bool {
        self.supports(Feature::PlannedReboots)
            && (self.has_announced_shutdown(node) || self.reboots.contains_key(&node))
    }

    /// Like [`Self::is_rebooting`], unless the shutdown was not clean or the node is overdue.
    pub(crate) fn reboots_as_planned(&self, node: NodeId) -> bool {
        self.is_rebooting(node) && self.reboots.get(&node) != Some(&Reboot::Missed)
    }

    /// Whether the node has announced a shutdown, and has not registered since.
    pub(crate) fn is_expected_down(&self, node: NodeId) -> bool {
        self.has_announced_shutdown(node) || matches!(self.reboots.get(&node), Some(Reboot::Down { .. }))
    }

    /// The nodes whose stage has run out of time.
    pub(crate) fn due_reboots(&self, now: WallMillis) -> Vec<(NodeId, Reboot)> {
        let is_due = |(_, stage): &(NodeId, Reboot)| match *stage {
            Reboot::Down { since } => is_over(RETURNS_WITHIN, since, now),
            Reboot::Up { since } => is_over(SETTLES_WITHIN, since, now),
            Reboot::Missed => false,
        };
        self.reboots.iter().map(|(node, stage)| (*node, *stage)).filter(is_due).collect()
    }
}
