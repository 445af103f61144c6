//! Requests between agents that are not part of Raft.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use super::requests::sync::{SyncRequest, SyncResponse};
use crate::api::types::diagnostics::HostDiagnostics;
use crate::api::types::journal::{JournalPart, JournalWindow};
use crate::api::types::roll::RollOutput;
use crate::api::types::two_node::GatewayTest;
use crate::api::types::{LogPart, LogWindow};
use crate::engine::membership::fence::FenceAction;
use crate::engine::membership::fence::call::{CommandOutcome, FenceAsk};
use crate::engine::membership::tuning::NodeMeasurement;
use crate::engine::model::level::ProgramVersion;
use crate::engine::replication::{Adoption, CopyId, Lineage};
use crate::engine::reporting::drift::FileTree;
use crate::engine::{LogIndex, NodeId};
use crate::package::{Examination, Millis, Package, PackageName, ResourceName};
use crate::raft::RaftStatus;

/// A request to one node's agent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AgentRequest {
    /// Asks which of these keepers the node's keeper can reach, and which of them are ready to vote (rule 14).
    Reach { keepers: BTreeSet<NodeId> },
    /// Asks the leader why a cluster change is pending.
    Waits,
    /// Asks the leader for its Raft status. Only the leader knows the followers' progress.
    Raft,
    /// Asks the leader to transfer leadership.
    HandOver {
        /// The new leader, or `None` for the best candidate.
        to: Option<NodeId>,
    },
    /// Sent by the leader to ask for the node's pkgctl version.
    Program {
        /// The versions that the leader already knows.
        known: BTreeMap<NodeId, ProgramVersion>,
    },
    /// Checks a package's prerequisites on the node.
    Examine(Box<Package>),
    /// Requests the node's report for `pkgctl doctor`. Requires level 3.
    Diagnose {
        /// Whether to include the end of its logs.
        logs: bool,
    },
    /// Reads part of a package's log on the node.
    Log { package: PackageName, window: LogWindow },
    /// Reloads a resource on the node. Requires level 3.
    Reload {
        package: PackageName,
        resource: ResourceName,
        /// The signal to send instead of the default action.
        signal: Option<i32>,
    },
    /// Measures the node's latencies for the given duration.
    Measure { over: Millis },
    /// Runs a fence agent with an action that does not fence a node.
    Fence(FenceAsk),
    /// Fences a node, as part of an attempt that is already recorded in the log.
    EndNode {
        node: NodeId,
        action: FenceAction,
        /// The entry that began the attempt.
        begun: LogIndex,
    },
    /// Reads part of the journal of a package's units on the node. Requires level 6.
    Journal { package: PackageName, window: JournalWindow },
    /// Verifies the node's moved copy of a database. Requires level 6.
    Adopt(Box<Adoption>),
    /// Lists the files that the node's packages use. Requires level 7.
    ListFiles {
        /// Keys the digests, so that they mean nothing outside this comparison.
        key: [u8; 32],
    },
    /// Pings the default gateways of a pair's node. Requires level 7.
    TestGateways,
    /// Asks a pair's node whether it serves its packages although its state disk is stalled. Requires level 7.
    OutlastsStall,
    /// Reads the lineage of the node's copy of a database. Releases before 0.8.0 refuse it.
    Lineage(Box<Package>),
    /// Has the node's Redis save any data that is in no file. Requires level 8.
    Save(Box<Package>),
    /// A step of `pkgctl sync`. Requires level 8.
    Sync(Box<SyncRequest>),
    /// Reads the output of a roll's command. Requires level 8.
    RollOutput { run: LogIndex },
}

/// The response to an [`AgentRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum AgentResponse {
    /// The keepers that responded, and whether each is ready to vote.
    Reached(BTreeMap<NodeId, bool>),
    /// Why a cluster change is pending. `None` unless the responder is the leader and the wait has persisted.
    Waits(Option<String>),
    Raft(Box<RaftStatus>),
    /// Leadership was transferred.
    HandedOver,
    /// The node's pkgctl version.
    Program(ProgramVersion),
    /// The result of running a fence agent.
    Fence(CommandOutcome),
    /// The result of checking a package's prerequisites.
    Examined(Examination),
    /// The node's report for `pkgctl doctor`.
    Diagnosed(Box<HostDiagnostics>),
    Log(LogPart),
    /// What a reload did.
    Reloaded(String),
    Measured(NodeMeasurement),
    /// The request failed.
    No {
        why: String,
    },
    Journal(JournalPart),
    /// The id of the verified copy.
    Adopted(CopyId),
    Files(Vec<FileTree>),
    GatewaysTested(GatewayTest),
    /// Whether the node's state disk is stalled, and it owns packages that are all healthy.
    OutlastsStall(bool),
    Lineage(Option<Lineage>),
    /// Whether the data is on disk. None if the server did not tell.
    Saved(Option<bool>),
    Sync(Box<SyncResponse>),
    RollOutput(RollOutput),
}
