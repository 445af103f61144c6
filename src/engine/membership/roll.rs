//! A roll maintains every node in turn: it drains the node, runs a command, reboots it, and undrains it.
//!
//! The roll is stored in the state, and advances by one entry per step. The node whose turn it is carries out `Running` and
//! `Rebooting`. The leader ends the other steps, and enforces every time limit.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use crate::engine::reporting::notice::Severity;
use crate::engine::{LogIndex, WallMillis};
use crate::package::{Millis, NodeName};

/// The cluster's warnings and critical findings, by kind and subject.
pub type Baseline = BTreeMap<String, Severity>;

/// What the operator has asked for.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RollOrder {
    /// Empty if the nodes only reboot. It can contain secrets, so no event or finding quotes it.
    pub command: Vec<String>,
    pub reboot: bool,
    pub command_timeout: Millis,
    /// The limit of every other step.
    pub wait_timeout: Millis,
}

/// The current or the latest roll.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Roll {
    /// The entry that began it.
    pub(crate) id: LogIndex,
    pub(crate) by: String,
    pub(crate) order: RollOrder,
    /// Never empty.
    pub(crate) nodes: Vec<NodeName>,
    /// The position in `nodes` of the node whose turn it is.
    pub(crate) turn: usize,
    pub(crate) step: RollStep,
    /// The entry that began the step. It identifies a run of the command, or a reboot.
    pub(crate) step_id: LogIndex,
    /// The step's time limit counts from here.
    pub(crate) since: WallMillis,
    pub(crate) state: RollState,
    /// The node's drain is the roll's, and not an operator's.
    pub(crate) owns_drain: bool,
    pub(crate) baseline: Baseline,
    /// The `step_id` of the command on each node that it has reached.
    pub(crate) runs: BTreeMap<NodeName, LogIndex>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum RollStep {
    /// The node is untouched until the cluster can spare it.
    Checking,
    Draining,
    Running,
    Rebooting,
    /// The node stays drained until it votes, and its copies and every-node resources are ready.
    Returning,
    /// The node is undrained, and the findings must return to the baseline.
    Verifying,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(tag = "state", rename_all = "snake_case")]
pub(crate) enum RollState {
    Active {
        waits_for: Option<String>,
    },
    /// It waits for an operator.
    Stopped {
        why: String,
        /// The command or the reboot is over. After a timeout, it may still succeed.
        has_step_failed: bool,
    },
    Finished,
    Aborted,
}

/// A change of the roll. One that names a step is ignored unless the roll is active in that step.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum RollChange {
    Begin {
        order: RollOrder,
        nodes: Vec<NodeName>,
        baseline: Baseline,
    },
    Advance {
        step: LogIndex,
    },
    Wait {
        step: LogIndex,
        why: String,
    },
    Stop {
        step: LogIndex,
        why: String,
        has_step_failed: bool,
    },
    /// The operator accepts the findings of `baseline`.
    Resume {
        baseline: Baseline,
    },
    Abort,
}

impl Roll {
    pub(crate) fn node(&self) -> &NodeName {
        &self.nodes[self.turn]
    }

    pub(crate) fn is_active(&self) -> bool {
        matches!(self.state, RollState::Active { .. })
    }

    pub(crate) fn is_over(&self) -> bool {
        matches!(self.state, RollState::Finished | RollState::Aborted)
    }

    pub(crate) fn time_limit(&self) -> Millis {
        if self.step == RollStep::Running { self.order.command_timeout } else { self.order.wait_timeout }
    }

    /// The step that follows on the same node.
    pub(crate) fn next_step(&self) -> Option<RollStep> {
        match self.step {
            RollStep::Checking => Some(RollStep::Draining),
            RollStep::Draining if !self.order.command.is_empty() => Some(RollStep::Running),
            RollStep::Draining | RollStep::Running if self.order.reboot => Some(RollStep::Rebooting),
            RollStep::Draining | RollStep::Running | RollStep::Rebooting => Some(RollStep::Returning),
            RollStep::Returning => Some(RollStep::Verifying),
            RollStep::Verifying => None,
        }
    }

    /// Such as `rebooting n2 (1 of 3)`.
    pub(crate) fn describe_step(&self) -> String {
        let action = match self.step {
            RollStep::Checking => "checking that the cluster can spare",
            RollStep::Draining => "draining",
            RollStep::Running => "running the command on",
            RollStep::Rebooting => "rebooting",
            RollStep::Returning => "waiting for the return of",
            RollStep::Verifying => "verifying the cluster after",
        };
        format!("{action} {} ({} of {})", self.node(), self.turn + 1, self.nodes.len())
    }

    /// What an operator can do about a roll that has stopped.
    pub(crate) fn remedy(&self) -> String {
        let output = if self.step == RollStep::Running {
            format!("see `pkgctl node roll --output {}`; ", self.node())
        } else {
            String::new()
        };
        format!("{output}continue with `pkgctl node roll --resume`, or end it with `pkgctl node roll --abort`")
    }
}
