//! The interface through which routes call the agent. Every change goes through [`Backend::submit`].

use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::time::Duration;

use super::figures::Figures;
use super::local::{Local, LocalFacts};
use super::types::diagnostics::NodeDiagnostics;
use super::types::journal::{JournalPart, JournalWindow};
use super::types::operations::Namespace;
use super::types::two_node::GatewayTest;
use super::types::{Examined, LogPart, LogWindow, MeasuredNode, NotifyOutcome};
use crate::api::types::roll::RollOutput;
use crate::api::types::sync::SyncError;
use crate::engine::access::redact::Redactor;
use crate::engine::kv::Range;
use crate::engine::membership::fence::FenceAction;
use crate::engine::membership::fence::call::{CommandOutcome, FenceAsk};
use crate::engine::replication::{Adoption, CopyId, Lineage};
use crate::engine::reporting::drift::FileReport;
use crate::engine::reporting::drift::sync::{Changes, Manifest, Selection, SyncOutcome, Transfer};
use crate::engine::reporting::scan::{EventStream, Scan};
use crate::engine::scheduling::planner::Note;
use crate::engine::{Command, LogIndex, NodeId, Reply, State, WallMillis};
use crate::package::{Millis, NodeName, Package, PackageName, ResourceName};
use crate::raft::{RaftStatus, Watch};

/// A failed backend call. The message gives the cause, the resulting state and the remedy.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackendError {
    /// A temporary failure. Nothing was changed.
    #[error("{0}")]
    Unavailable(String),
    /// The request exceeds a size limit. Nothing was changed, and retrying will not help.
    #[error("{0}")]
    TooLarge(String),
    /// The change may or may not have been made.
    #[error("{0}")]
    Unknown(String),
    /// The current state does not allow the request. Nothing was changed.
    #[error("{0}")]
    Refused(String),
    /// The node cannot continue.
    #[error("{0}")]
    Fatal(String),
}

/// Lifetime of a join token that an operator creates, in seconds. It allows time to copy the token manually.
pub(crate) const TOKEN_VALID_S: u64 = 3600;

/// A join token that is not in the log yet.
#[derive(Clone, Debug)]
pub struct TokenOffer {
    /// The secret token, which is shown only once.
    pub token: String,
    /// The digest that is stored instead of the token.
    pub digest: String,
    /// Expiry time, by this node's wall clock.
    pub expires: WallMillis,
    /// Lifetime in seconds.
    pub valid_s: u64,
}

/// A member node's backend.
pub trait Backend: Clone + Send + Sync + 'static {
    /// Submits a command through the leader, and returns its result once this node has applied it. `by` identifies the
    /// requester in the ledger, for example `root@n1`.
    fn submit(
        &self,
        command: Command,
        by: String,
    ) -> impl Future<Output = Result<(LogIndex, Reply), BackendError>> + Send;

    /// Runs a fence agent on a member, with an action that does not power off any machine.
    fn fence_ask(&self, member: NodeId, ask: FenceAsk) -> impl Future<Output = CommandOutcome> + Send;

    /// Queries every node in the package's list for unmet requirements.
    fn examine(&self, package: Package) -> impl Future<Output = Vec<Examined>> + Send;

    /// In two-node mode, makes this node the only voter, and returns the log index of that change. With an `action`, the
    /// peer is fenced first; without one, `by` asserts that it is off. The agent then restarts.
    fn take_over(
        &self,
        _action: Option<FenceAction>,
        _by: String,
    ) -> impl Future<Output = Result<LogIndex, BackendError>> + Send {
        async { Err(BackendError::Refused("this node cannot take over".to_owned())) }
    }

    /// The lineage of a node's copy of a database. None if the node cannot tell.
    fn lineage(&self, _node: NodeId, _package: Package) -> impl Future<Output = Option<Lineage>> + Send {
        async { None }
    }

    /// Has a node's Redis save any data that is in no file. Returns whether it is on disk, or none if the server did not tell.
    fn save_copy(&self, _node: NodeId, _package: Package) -> impl Future<Output = Option<bool>> + Send {
        async { None }
    }

    /// Has a node verify its moved copy of a database. Returns the copy's id, or the reason for the refusal.
    fn adopt_copy(&self, _node: NodeId, _adoption: Adoption) -> impl Future<Output = Result<CopyId, String>> + Send {
        async { Err("this node cannot adopt copies".to_owned()) }
    }

    /// Reloads a resource on a node; returns what was done, or why it failed.
    fn reload(
        &self,
        _node: NodeId,
        _package: PackageName,
        _resource: ResourceName,
        _signal: Option<i32>,
    ) -> impl Future<Output = Result<String, String>> + Send {
        async { Err("this node cannot reload resources".to_owned()) }
    }

    /// Lists the files that a sync would copy from a node.
    fn file_manifest(
        &self,
        node: NodeId,
        selection: Selection,
    ) -> impl Future<Output = Result<Manifest, SyncError>> + Send;

    /// What a sync would write on a node.
    fn file_changes(
        &self,
        node: NodeId,
        selection: Selection,
        manifest: Manifest,
    ) -> impl Future<Output = Result<Changes, SyncError>> + Send;

    /// Has a node fetch files from `source`, replace its own, and validate them.
    fn install_files(
        &self,
        node: NodeId,
        source: NodeId,
        transfer: Transfer,
    ) -> impl Future<Output = SyncOutcome> + Send;

    /// The output of a roll's command on a node.
    fn roll_output(&self, node: NodeId, run: LogIndex) -> impl Future<Output = Result<RollOutput, String>> + Send;

    /// Where a resource's processes run; none if they do not run on this node. Fails if a secret cannot be read.
    fn namespace(
        &self,
        _package: &PackageName,
        _resource: &ResourceName,
    ) -> impl Future<Output = Result<Option<Namespace>, String>> + Send {
        async { Ok(None) }
    }

    /// Waits until this node has applied everything committed before the call. Fails on an isolated node.
    fn linearize(&self) -> impl Future<Output = Result<LogIndex, BackendError>> + Send;

    /// Waits until this node has caught up with the leader; returns immediately on the leader. A leader that was
    /// replaced within the last election timeout, and does not know it yet, also responds.
    fn catch_up(&self) -> impl Future<Output = Result<LogIndex, BackendError>> + Send;

    /// Watches a key range, yielding every change after the entry `after` in log order.
    fn watch(&self, range: Range, after: LogIndex) -> Watch;

    /// Waits until an entry beyond `after` is applied or `within` has passed. Returns the last applied index.
    fn applied_after(&self, after: LogIndex, within: Duration) -> impl Future<Output = LogIndex> + Send;

    /// Reads this node's copy of the state.
    fn read<T>(&self, look: impl FnOnce(&State) -> T) -> T;

    /// This node's Raft status.
    fn raft(&self) -> RaftStatus;

    /// This node's non-replicated status.
    fn local(&self) -> Local;

    /// The findings and other facts for `status` that neither the replicated state nor [`Self::local`] has.
    fn local_facts(&self) -> LocalFacts {
        LocalFacts::default()
    }

    /// This node's wall clock.
    fn wall(&self) -> WallMillis;

    /// The selected events from this node's history, up to the last applied entry.
    fn history(&self, scan: Scan) -> EventStream;

    /// Metrics collected since the agent started.
    fn figures(&self) -> Figures;

    /// This node's name.
    fn node_name(&self) -> NodeName;

    /// The planner's reasons why packages that should run do not. Empty except on the leader.
    fn notes(&self) -> Vec<Note>;

    /// The leader's explanation of a stalled membership change, with the remedy. `None` if no change has waited for
    /// long, or if the leader is unreachable.
    fn change_waits(&self) -> impl Future<Output = Option<String>> + Send;

    /// The leader's Raft status, which alone includes the followers' progress. `None` if no leader responds.
    fn leaders_raft(&self) -> impl Future<Output = Option<RaftStatus>> + Send;

    /// Whether the other node of a pair responds as the only voter, although this node is the only voter too.
    fn peer_also_runs_alone(&self) -> impl Future<Output = bool> + Send {
        std::future::ready(false)
    }

    /// Has the nodes of a pair ping their gateways. A node that cannot be asked is omitted.
    fn test_gateways(&self) -> impl Future<Output = Vec<GatewayTest>> + Send {
        std::future::ready(Vec::new())
    }

    /// Asks the leader to transfer leadership to `to`, or by default to the best candidate.
    fn step_down(&self, to: Option<NodeId>) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Whether a possible member of any cluster accepts connections at `address`, which proves that the machine is on.
    fn answers(&self, address: SocketAddr) -> impl Future<Output = bool> + Send;

    /// Makes this node stand for election. A live leader transfers leadership to it.
    fn stand(&self) -> impl Future<Output = Result<(), BackendError>> + Send;

    /// Creates a join token that is valid for `valid_s` seconds.
    ///
    /// # Errors
    /// There is no cluster in this node's copy of the state yet.
    fn new_token(&self, valid_s: u64) -> Result<TokenOffer, BackendError>;

    /// Sends a test notification to each of this node's notification targets.
    fn test_notices(&self) -> impl Future<Output = Vec<NotifyOutcome>> + Send;

    /// Runs the measurements of `pkgctl tune` on every member for the given duration.
    fn measure(&self, over: Millis) -> impl Future<Output = Vec<MeasuredNode>> + Send;

    /// Queries every member for `pkgctl doctor`, optionally with the end of its logs.
    fn diagnostics(&self, _logs: bool) -> impl Future<Output = Vec<NodeDiagnostics>> + Send {
        std::future::ready(Vec::new())
    }

    /// Compares the files that packages use between their nodes.
    fn file_report(&self) -> impl Future<Output = FileReport> + Send {
        std::future::ready(FileReport::default())
    }

    /// Removes the secrets that this node knows from a text.
    fn redact(&self, text: String) -> impl Future<Output = String> + Send {
        std::future::ready(self.read(|state| Redactor::new(state, &[])).redact(&text))
    }

    /// A part of a package's log on another node.
    fn log_of(
        &self,
        node: NodeId,
        package: PackageName,
        window: LogWindow,
    ) -> impl Future<Output = Result<LogPart, BackendError>> + Send;

    /// A part of a package's log on this node. An agent masks the package's secrets in it.
    fn own_log(
        &self,
        package: &PackageName,
        window: LogWindow,
    ) -> impl Future<Output = std::io::Result<LogPart>> + Send {
        let path = self.log_file(package);
        async move { super::routes::read_log(&path, window).await }
    }

    /// A part of the journal of a package's units on any node.
    fn journal(
        &self,
        _node: NodeId,
        _package: PackageName,
        _window: JournalWindow,
    ) -> impl Future<Output = Result<JournalPart, String>> + Send {
        std::future::ready(Ok(JournalPart::default()))
    }

    /// The log file of a package on this node.
    fn log_file(&self, package: &PackageName) -> PathBuf;
}
