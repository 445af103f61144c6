//! JSON request and response bodies. Names are stable, and fields are only ever added.

pub(crate) mod backup;
pub(crate) mod credentials;
pub(crate) mod diagnostics;
mod finding_kind;
pub mod health;
pub mod journal;
pub(crate) mod keep_running;
pub mod kv;
pub(crate) mod networks;
pub mod operations;
pub mod overview;
pub mod raft;
pub(crate) mod revisions;
pub mod roll;
mod shutdown;
pub mod sync;
pub(crate) mod two_node;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use super::local::{LivePackage, Local};
use crate::engine::access::operator::{ClientName, Grant, Operator};
use crate::engine::membership::fence::call::CommandOutcome;
use crate::engine::membership::fence::{FenceAction, FenceDevice, Fencing};
use crate::engine::membership::standalone::Standalone;
use crate::engine::membership::tuning::NodeMeasurement;
use crate::engine::model::command::StopScope;
use crate::engine::model::state::Watchdog;
use crate::engine::reporting::event::Event;
use crate::engine::reporting::log_times::Stretch;
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::maintenance::{Directive, Scope};
use crate::engine::{ClusterId, Level, LogIndex, NodeId, Profile, Reply, SessionId, Token, WallMillis};
use crate::package::{Advice, ClusterName, Millis, NodeName, NodeProblem, Package, PackageName};

/// `GET /v1/status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Status {
    /// The cluster; none on a node that is not in one.
    pub cluster: Option<ClusterStatus>,
    /// Present only if this node was removed from its cluster.
    #[serde(default)]
    pub removed: Option<RemovedNode>,
    /// The responding node's own status.
    pub local: Local,
    /// The responding node's name.
    pub node: NodeName,
    /// The last log index that this response reflects.
    pub applied: LogIndex,
    /// Whether the response may be out of date because no leader was reachable.
    pub stale: bool,
    /// Every package, by name.
    pub packages: Vec<PackageView>,
    /// The most severe first.
    #[serde(default)]
    pub findings: Vec<health::Finding>,
    /// Whether there is a finding of that kind.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub failover_off: bool,
    /// The voters whose shutdown would cost a quorum; absent if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub needed_voters: Option<Vec<NodeName>>,
    /// Why members cannot be shut down even when they own no package; absent if that is unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shutdown_risks: Option<BTreeMap<NodeName, String>>,
    /// In a stale status, the present state of this node's own packages.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) live: Vec<LivePackage>,
    /// Absent if no member has `links`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) networks: Option<networks::Networks>,
}

impl Status {
    /// The status of a node that is in no cluster.
    pub(crate) fn without_cluster(node: NodeName, local: Local) -> Self {
        Self {
            cluster: None,
            removed: None,
            local,
            node,
            applied: LogIndex(0),
            stale: false,
            packages: Vec::new(),
            findings: Vec::new(),
            failover_off: false,
            needed_voters: None,
            shutdown_risks: None,
            live: Vec::new(),
            networks: None,
        }
    }
}

/// A node that was removed from its cluster, in `status`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RemovedNode {
    pub cluster: ClusterId,
    /// The node's former ID.
    pub node: NodeId,
    /// The log entry that removed the node.
    pub index: LogIndex,
    /// When the node learned of its removal, by its wall clock.
    pub since: WallMillis,
    /// An explanation for the operator, including how to rejoin.
    pub sentence: String,
}

/// The cluster in `status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct ClusterStatus {
    pub id: ClusterId,
    pub name: String,
    pub profile: Profile,
    /// The leader's name, if one is known.
    pub leader: Option<NodeName>,
    /// The leader's term.
    pub term: u64,
    /// How many voters may be lost at once without loss of service.
    pub survives: usize,
    /// Whether an older lease set is being retired.
    pub lease_sets_changing: bool,
    /// Why a membership change or key rotation is stalled, with the remedy. Set only after it has waited for a while.
    #[serde(default)]
    pub change_waits: Option<String>,
    /// The feature level that all members support.
    #[serde(default)]
    pub level: Level,
    /// The keys of the keepers' datagrams; absent in responses from older releases.
    #[serde(default)]
    pub datagram_keys: Option<DatagramKeys>,
    /// Human-readable warnings.
    pub warnings: Vec<String>,
    /// Present from force-standalone until an operator runs `pkgctl raft whole`.
    #[serde(default, rename = "fallback")]
    pub standalone: Option<Standalone>,
    /// Every member.
    pub nodes: Vec<NodeStatus>,
}

/// The keys of the keepers' datagrams, by their ids.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct DatagramKeys {
    /// The accepted keys; more than one during a rotation.
    pub accepted: Vec<u32>,
    /// The key used for sending.
    pub used: Option<u32>,
    /// A rotation has been requested but has not begun.
    pub wanted: bool,
}

/// One member in `status`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeStatus {
    pub id: NodeId,
    pub name: NodeName,
    /// The node's cluster address.
    pub address: SocketAddr,
    /// Whether it is one of Raft's voters.
    pub voter: bool,
    /// Whether it votes only, and is given no packages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
    /// Whether it is in the newest lease set.
    pub lease_voter: bool,
    /// Its live session.
    pub session: Option<SessionId>,
    /// Packages it owns.
    pub owns: BTreeSet<String>,
    /// Whether the responding node has stopped receiving its heartbeats.
    pub silent: bool,
    /// The lease duration; absent without a session, and in responses from older releases.
    #[serde(default)]
    pub lease: Option<Millis>,
    /// Whether it is being removed.
    #[serde(default)]
    pub leaving: bool,
    /// Present while the node is drained.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub drained: Option<Directive>,
    /// The capacities available for the `needs` of packages.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub capacities: BTreeMap<String, u32>,
    /// Whether the node is about to shut down, and is therefore assigned no packages.
    #[serde(default)]
    pub ending: bool,
    /// The watchdog state that the keeper last reported; `None` if no watchdog is configured.
    #[serde(default)]
    pub watchdog: Option<Watchdog>,
}

/// A scope that is in maintenance; an element of `GET /v1/maintenance`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct WorkedOn {
    pub scope: Scope,
    /// The user who started the maintenance, and its start and end times.
    #[serde(flatten)]
    pub word: Directive,
}

/// `GET /v1/packages/P`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct PackageDetail {
    /// The package as `status` shows it.
    pub view: PackageView,
    /// The stored definition.
    pub definition: Package,
    /// Its events in the ledger, oldest first.
    pub events: Vec<Event>,
    /// The findings about recent restarts in place.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub findings: Vec<health::Finding>,
    /// The nodes that `stop` has disabled, or that `run` has not enabled yet.
    pub disabled_nodes: Vec<NodeName>,
}

/// `GET /v1/packages/P/owner`: the package's current owner (X3).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Owner {
    /// The owner's name; `None` if the package has no owner.
    pub node: Option<NodeName>,
    /// The current fencing token, or the last one issued if the package has no owner.
    pub token: Token,
    /// The owner's session.
    pub session: Option<SessionId>,
}

/// `PUT /v1/packages/P`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct DefineRequest {
    /// The whole definition.
    pub definition: Package,
    /// The revision to replace; `None` if the package must not exist yet.
    #[serde(default)]
    pub replaces: Option<LogIndex>,
}

/// `POST /v1/packages/P/run` and `…/clear`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct NodeRequest {
    /// Restricts the request to this node.
    #[serde(default)]
    pub node: Option<NodeName>,
}

/// `POST /v1/packages/P/stop`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct StopRequest {
    pub scope: StopScope,
    /// Halt even if that discards unsaved data.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub force: bool,
}

/// `POST /v1/packages/P/move`.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct MoveRequest {
    /// The new owner; the next eligible node of the list when absent.
    #[serde(default)]
    pub to: Option<NodeName>,
}

/// The response to `POST /v1/packages/P/move`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Moving {
    pub package: PackageName,
    /// The log entry of the move.
    pub index: LogIndex,
    /// The previous owner.
    pub from: NodeName,
    /// The new owner.
    pub to: NodeName,
}

/// `POST /v1/cluster/remove`, which removes a node that is up or down, and `…/keep`, which cancels the removal.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct RemoveRequest {
    pub node: NodeName,
}

/// `POST /v1/plan`: previews a definition without storing it.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct PlanRequest {
    pub definition: Package,
}

/// `GET /v1/packages/P/why`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Verdict {
    /// The package's state and owner, with the reason.
    pub sentence: String,
    /// The package's nodes: first the eligible ones in order of preference, then the others.
    pub nodes: Vec<NodeVerdict>,
}

/// Whether and why a node can run a package.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct NodeVerdict {
    pub name: NodeName,
    /// Whether the node could run the package now.
    pub may: bool,
    pub why: String,
}

/// `GET /v1/fences`, an element for each node.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FenceView {
    pub node: NodeName,
    /// The node's fence device, without secrets.
    pub device: Option<FenceDevice>,
    /// A fencing operation that is ordered, in progress or failed.
    pub fencing: Option<Fencing>,
    /// The entry that began the last attempt that succeeded.
    pub fenced: Option<LogIndex>,
    /// Packages that wait until it is fenced.
    pub waiting: Vec<PackageName>,
}

/// `PUT /v1/fences/N`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FenceRequest {
    pub device: FenceDevice,
    /// Skips validation against the fence agent's metadata.
    #[serde(default)]
    pub unchecked: bool,
}

/// `POST /v1/fences/N/devices`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct FenceAddRequest {
    pub level: u8,
    pub device: FenceDevice,
    #[serde(default)]
    pub unchecked: bool,
}

/// The response to `PUT /v1/fences/N`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FenceSet {
    /// The log entry of the change, which the responding node has applied.
    pub index: LogIndex,
    /// The result of applying the entry.
    pub reply: Reply,
    /// Members that cannot run the fence agent, with the reason.
    pub missing: BTreeMap<NodeName, String>,
}

/// `POST /v1/fences/N/test`, an element for each member that was asked.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct FenceTest {
    /// The member that ran the fence agent.
    pub from: NodeName,
    /// The result of the `monitor` action.
    pub monitor: CommandOutcome,
    /// The result of the `status` action.
    pub status: CommandOutcome,
    /// How long the status query took.
    pub status_ms: Option<u64>,
}

/// `POST /v1/fences/N/order`.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct FenceOrder {
    pub action: FenceAction,
    /// Fences the node even if it is alive.
    #[serde(default)]
    pub force: bool,
}

/// `POST /v1/packages/P/check`: checks whether the package could run.
#[derive(Clone, Debug, Default, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct CheckRequest {
    /// The definition to check instead of the stored one.
    #[serde(default)]
    pub definition: Option<Package>,
}

/// One node's result of a package check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Examined {
    pub node: NodeName,
    /// The error, if the node could not be queried.
    pub unasked: Option<String>,
    /// The cluster has no such node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stranger: bool,
    /// Unmet requirements, in the order of the package file.
    pub findings: Vec<NodeProblem>,
    /// Timings that the resources on this node recommend where the package file specifies none.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub advice: Vec<Advice>,
}

/// The response to a change.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Changed {
    /// The log entry of the change, which the responding node has applied.
    pub index: LogIndex,
    /// The result of applying the entry.
    pub reply: Reply,
}

/// The response to `POST /v1/packages/P/stop`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Stopped {
    /// The log entry of the change, which the responding node has applied.
    pub index: LogIndex,
    /// The node that is now disabled for the package; `None` if the package was halted.
    pub node: Option<NodeName>,
}

/// `POST /v1/cluster/init`, on a node that is in no cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct InitRequest {
    /// The cluster's name.
    pub name: ClusterName,
    #[serde(default)]
    pub profile: Profile,
}

/// `POST /v1/cluster/join`, on a node that is in no cluster.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct JoinRequest {
    /// A join token issued by a member.
    pub token: String,
    /// Whether to join as a witness, which votes but owns no packages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
}

/// The response to `init` and `join`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Joined {
    pub cluster: ClusterId,
    /// This node's ID in the cluster.
    pub node: NodeId,
}

/// `POST /v1/cluster/token`.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct IssuedToken {
    /// The token to enter on the joining node. It is shown only once.
    pub token: String,
    /// Lifetime in seconds.
    pub valid_s: u64,
}

/// `GET /v1/whoami`: the caller's identity and permissions.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Asker {
    /// The caller's name in the ledger, such as `root` or `operator noc`.
    pub who: String,
    #[serde(flatten)]
    pub grant: Grant,
    /// This node's wall clock, as a reference for the timestamps in its responses.
    pub now: WallMillis,
}

/// `PUT /v1/cluster/profile`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ProfileRequest {
    pub profile: Profile,
}

/// `POST /v1/tune`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub struct TuneRequest {
    /// Duration of the measurement, from 1 to 600.
    pub seconds: u64,
}

/// One member's result in the response to `POST /v1/tune`.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MeasuredNode {
    pub node: NodeName,
    /// `None` if the node could not be queried.
    pub measured: Option<NodeMeasurement>,
    /// The error, if the node could not be queried.
    pub failed: Option<String>,
}

/// `POST /v1/notify/test`, an element for each target.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NotifyOutcome {
    pub target: String,
    /// The delivery error; `None` on success.
    pub failed: Option<String>,
}

/// The part of a log to read.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogWindow {
    /// The offset of the first byte.
    pub offset: Option<u64>,
    /// Without an offset: at most this many of the last bytes.
    pub tail: Option<u64>,
}

/// A part of a log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LogPart {
    /// Where the next part begins.
    pub next: u64,
    pub bytes: Vec<u8>,
    /// When the lines were captured. Releases before 0.8.0 omit it.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub times: Vec<Stretch>,
}

/// `PUT /v1/cluster/clients/NAME`: a certificate for an operator.
#[derive(Clone, Debug, Serialize, Deserialize)]
#[serde(deny_unknown_fields)]
pub(crate) struct ClientRequest {
    /// A certificate signing request in PEM format. Only its public key is used.
    pub request: String,
    /// The user's permissions. A new user needs them. If omitted, an existing user's are unchanged.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub grant: Option<credentials::GrantRequest>,
}

/// The response to a [`ClientRequest`]: everything that a client needs, apart from its private key.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClientIssued {
    /// The operator's certificate, PEM.
    pub certificate: String,
    /// The CA certificate, PEM.
    pub authority: String,
    /// The members' addresses.
    pub endpoints: Vec<SocketAddr>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<WallMillis>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub replaced: bool,
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<String>,
}

/// `GET /v1/cluster/clients`, an element for each operator that was ever given a certificate.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub(crate) struct ClientView {
    pub name: ClientName,
    /// The user's record, including when it was admitted and revoked.
    #[serde(flatten)]
    pub operator: Operator,
    /// When the newest certificate expires.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub expires: Option<WallMillis>,
    /// An earlier CA has signed all of the user's certificates.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub outdated: bool,
    /// The command that renews the newest certificate, if that is outdated or has expired.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub renewal: Option<String>,
}

/// `GET /v1/changes`.
#[derive(Clone, Copy, Debug, Serialize, Deserialize)]
pub struct Progress {
    /// The last entry applied.
    pub applied: LogIndex,
}

/// Error code of a join with a used, expired or unknown token.
pub(crate) const TOKEN_REFUSED: &str = "token_refused";
/// Error code of a join whose token names an unreachable member.
pub(crate) const MEMBER_UNREACHABLE: &str = "member_unreachable";
/// The error code of a join that failed for another reason.
pub(crate) const NOT_JOINED: &str = "not_joined";

/// The body of every error response.
#[derive(Clone, Debug, Serialize, Deserialize)]
pub struct Failure {
    /// A machine-readable code, such as `no_such_package`, `rejected`, `unavailable` or `unknown_outcome`.
    pub code: String,
    /// The cause, the resulting state and the remedy.
    pub message: String,
    /// The current value of the key whose condition failed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub found: Option<kv::KvFound>,
}
