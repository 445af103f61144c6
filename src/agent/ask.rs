//! Questions that one node's agent puts to another's, beside consensus.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::api::types::diagnostics::HostDiagnostics;
use crate::api::types::{LogPart, LogWindow};
use crate::engine::fence::FenceAction;
use crate::engine::fence::call::{FenceAsk, FenceSaid};
use crate::engine::level::ProgramVersion;
use crate::engine::tuning::NodeMeasurement;
use crate::engine::{LogIndex, NodeId};
use crate::package::{Examination, Millis, Package, PackageName, ResourceName};
use crate::raft::RaftStatus;

/// A question to one node's agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentRequest {
    /// Which of these keepers does yours reach, and which of them are ready as voters? (rule 14)
    Reach {
        /// The keepers.
        keepers: BTreeSet<NodeId>,
    },
    /// What does a change of the cluster wait for? For the leader.
    Waits,
    /// How does consensus stand? For the leader, who alone knows how far the others are.
    Raft,
    /// Hand leadership over, to that node or to whoever is best placed. For the leader.
    HandOver {
        /// To whom.
        to: Option<NodeId>,
    },
    /// Which program do you run? From the leader.
    Program {
        /// What it knows of everybody.
        known: BTreeMap<NodeId, ProgramVersion>,
    },
    /// What does your node lack for this package?
    Examine(Box<Package>),
    /// Requests the node's report for `pkgctl doctor`. Requires level 3.
    Diagnose {
        /// Whether to include the end of its logs.
        logs: bool,
    },
    /// What did a package write on your node?
    Log {
        /// Which one.
        package: PackageName,
        /// Which part.
        window: LogWindow,
    },
    /// Reload a resource on your node. From level 3 on.
    Reload {
        /// The package.
        package: PackageName,
        /// The resource.
        resource: ResourceName,
        /// The signal to send instead of the default action.
        signal: Option<i32>,
    },
    /// What does your machine bear? It is measured for so long.
    Measure {
        /// How long.
        over: Millis,
    },
    /// Run a fence agent that ends no machine.
    Fence(FenceAsk),
    /// End a machine, in an attempt that the log has begun.
    EndNode {
        /// Which node.
        node: NodeId,
        /// How.
        action: FenceAction,
        /// The entry that began the attempt.
        begun: LogIndex,
    },
}

/// Its answer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum AgentResponse {
    /// Those that answered, with whether each is ready.
    Reached(BTreeMap<NodeId, bool>),
    /// What a change of the cluster waits for, if the one who answers leads and it has lasted.
    Waits(Option<String>),
    /// How consensus stands there.
    Raft(Box<RaftStatus>),
    /// Another node leads now.
    HandedOver,
    /// The program that it runs.
    Program(ProgramVersion),
    /// What came of running a fence agent.
    Fence(FenceSaid),
    /// What the node says to a package.
    Examined(Examination),
    /// The node's report for `pkgctl doctor`.
    Diagnosed(Box<HostDiagnostics>),
    /// A part of a log.
    Log(LogPart),
    /// What a reload did.
    Reloaded(String),
    /// What was measured.
    Measured(NodeMeasurement),
    /// It could not be found out.
    No {
        /// Why.
        why: String,
    },
}

#[doc(hidden)]
#[deprecated]
pub use self::{AgentRequest as Question, AgentResponse as Answer};
