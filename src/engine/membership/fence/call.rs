//! Requests to run a fence agent on a node, and their results.

use serde::{Deserialize, Serialize};

use crate::engine::NodeId;
use crate::engine::reporting::output::quoted;

/// The exit code of `status` when the machine is on.
pub const CODE_ON: i32 = 0;
/// The exit code of `status` when the machine is off.
pub const CODE_OFF: i32 = 2;

/// The fence agent actions that do not fence the machine.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FenceVerb {
    /// Switch the machine on.
    On,
    /// Query the power state.
    Status,
    /// Check that the device responds.
    Monitor,
}

impl FenceVerb {
    /// The action name passed to the fence agent.
    pub fn word(self) -> &'static str {
        match self {
            FenceVerb::On => "on",
            FenceVerb::Status => "status",
            FenceVerb::Monitor => "monitor",
        }
    }
}

/// A request that any member can serve by running a fence agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum FenceAsk {
    /// Fetches an agent's metadata.
    Metadata {
        /// The agent's path.
        agent: String,
    },
    /// Runs an action on a node's fence device.
    Run { node: NodeId, verb: FenceVerb },
    /// Like a status query, but devices that fail do not hide those that report power. Requires level 8.
    HasPower { node: NodeId },
}

/// The result of running a program, such as a fence agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum CommandOutcome {
    /// The agent is not installed on that node.
    Absent,
    /// The agent exited.
    Ran {
        code: i32,
        /// The end of the output with the device's secrets masked, or, for metadata, the beginning of standard output.
        output: String,
    },
    /// The agent was killed or could not be run.
    Failed { why: String },
}

impl CommandOutcome {
    /// Checks that the agent exited with code `wanted`.
    ///
    /// # Errors
    /// A message that describes the actual result.
    pub fn expect(&self, action: &str, wanted: i32) -> Result<(), String> {
        match self {
            CommandOutcome::Ran { code, .. } if *code == wanted => Ok(()),
            CommandOutcome::Ran { code, output } if output.is_empty() => {
                Err(format!("'{action}' exited with code {code}"))
            }
            CommandOutcome::Ran { code, output } => {
                Err(format!("'{action}' exited with code {code}: {}", quoted(output)))
            }
            CommandOutcome::Absent => Err("the fence agent is not installed".to_owned()),
            CommandOutcome::Failed { why } => Err(format!("'{action}' failed: {why}")),
        }
    }
}
