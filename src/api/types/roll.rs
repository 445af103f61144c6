//! The requests and responses of `pkgctl node roll`.

use serde::{Deserialize, Serialize};

use crate::engine::membership::roll::{Roll, RollState, RollStep};
use crate::engine::{LogIndex, WallMillis};
use crate::package::{Millis, NodeName, PackageName};

pub(crate) const COMMAND_TIMEOUT: Millis = Millis::from_secs(3600);
pub(crate) const WAIT_TIMEOUT: Millis = Millis::from_secs(900);

/// The body of `POST /v1/roll` and of its plan.
#[derive(Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct RollRequest {
    #[serde(default)]
    pub command: Vec<String>,
    #[serde(default)]
    pub reboot: bool,
    pub timeout_ms: Option<u64>,
    pub wait_timeout_ms: Option<u64>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RollPlan {
    /// In the order of the roll.
    pub nodes: Vec<RollTurn>,
    /// They are skipped.
    pub witnesses: Vec<NodeName>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RollTurn {
    pub node: NodeName,
    pub switchovers: Vec<RollMove>,
}

#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RollMove {
    pub package: PackageName,
    pub to: NodeName,
}

/// The response to `POST /v1/roll`.
#[derive(Debug, Serialize, Deserialize)]
pub(crate) struct RollBegun {
    pub id: LogIndex,
    #[serde(flatten)]
    pub plan: RollPlan,
}

/// `GET /v1/roll`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RollView {
    pub id: LogIndex,
    pub by: String,
    pub command: Vec<String>,
    pub reboot: bool,
    pub nodes: Vec<NodeName>,
    /// The node whose turn it is, or was last.
    pub node: NodeName,
    pub is_drained: bool,
    pub step: RollStep,
    pub since: WallMillis,
    #[serde(flatten)]
    pub state: RollState,
    /// The step in words.
    pub progress: String,
    /// Present if it has stopped.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub remedy: Option<String>,
    pub wait_timeout_ms: u64,
}

impl RollView {
    pub(crate) fn of(roll: &Roll, is_drained: bool) -> Self {
        Self {
            id: roll.id,
            by: roll.by.clone(),
            command: roll.order.command.clone(),
            reboot: roll.order.reboot,
            nodes: roll.nodes.clone(),
            node: roll.node().clone(),
            is_drained,
            step: roll.step,
            since: roll.since,
            state: roll.state.clone(),
            progress: roll.describe_step(),
            remedy: matches!(roll.state, RollState::Stopped { .. }).then(|| roll.remedy()),
            wait_timeout_ms: roll.order.wait_timeout.0,
        }
    }
}

/// `GET /v1/roll/output/NODE`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollOutput {
    /// The file on that node.
    pub(crate) file: String,
    /// Its end.
    pub(crate) text: String,
    pub(crate) is_truncated: bool,
}
