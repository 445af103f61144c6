//! The only ways to change the replicated state.
//!
//! Each command checks its preconditions when it is applied, so every entry is a compare-and-set. A refusal is a normal
//! reply ([`Rejected`]), not an error.

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;

use serde::{Deserialize, Serialize};

use crate::engine::Rejected;
use crate::engine::access::operator::{ClientName, Grant};
use crate::engine::kv;
use crate::engine::lifecycle::containment::ContainmentReport;
use crate::engine::lifecycle::everywhere::LocalReport;
use crate::engine::membership::fence::{FenceAction, FenceDevice, FenceOutcome, LeveledDevice};
use crate::engine::membership::two_node::FencingChoices;
use crate::engine::model::state::{Cluster, DatagramKey, Phase, ResourceReport, Watchdog};
use crate::engine::network::interfaces::{ContestedAddresses, DeadInterfaces};
use crate::engine::reporting::event::{ResourceStep, Timeline};
use crate::engine::reporting::reason::Reason;
use crate::engine::scheduling::maintenance::Scope;
use crate::engine::{Incarnation, Level, LogIndex, NodeId, Nonce, Profile, SessionId, SetId, Token, WallMillis};
use crate::package::{Millis, NodeName, Package, PackageName};

/// Maximum number of unused, unexpired join tokens.
pub(crate) const JOIN_TOKENS_MAX: usize = 64;
/// A node that authenticates with the shared secret gets no join token once this many are unused. The remainder is
/// reserved for operators.
pub(crate) const INTRODUCED_TOKENS_MAX: usize = JOIN_TOKENS_MAX / 2;
/// Maximum size of a lease set. Every holder contacts every member several times a second.
pub(crate) const LEASE_SET_MAX: usize = 15;
/// Maximum number of packages in a cluster.
pub(crate) const PACKAGES_MAX: usize = 1000;
/// Maximum number of resources stored from one report.
pub const RESOURCES_MAX: usize = 100;
/// Shortest lease time that can be registered.
pub(crate) const TTL_MIN: Millis = Millis(50);
/// Longest lease time that can be registered.
pub(crate) const TTL_MAX: Millis = Millis(60_000);

/// A log entry: a command with its timestamp and author. `apply` uses this timestamp and never reads a clock.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Entry {
    /// The proposer's wall clock.
    pub wall: WallMillis,
    /// The author, for the event ledger: `root@n1`, `planner@n2`.
    pub by: String,
    pub command: Command,
}

/// The reassignment of a package as part of a session's expiry (rule 12).
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Takeover {
    pub package: PackageName,
    /// The token of the ownership that ends; must be current and held by the expired session.
    pub token: Token,
    /// The new owner's session; must be live.
    pub to: SessionId,
    /// Why the new owner was chosen.
    pub why: Reason,
}

/// A node that joins.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NewNode {
    /// Unique in the cluster.
    pub name: NodeName,
    /// The address of the agent (TCP) and the keeper (UDP).
    pub address: SocketAddr,
    /// Further addresses for datagrams, one per extra heartbeat link.
    #[serde(default)]
    pub links: Vec<SocketAddr>,
    /// A witness votes but runs no packages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
}

/// Where a package is stopped.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StopScope {
    /// The current owner, which stays ineligible until `run`.
    Owner,
    /// This node, active or not.
    Node(NodeName),
    /// The whole cluster: desired becomes halted.
    Everywhere,
}

/// How an ownership ended on its holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReleaseOutcome {
    /// All resources were stopped as planned.
    Stopped,
    /// The package could not be started or kept running. The node is ineligible until a backoff ends, or until `run` or
    /// `clear`.
    Failed {
        /// A message for the operator.
        reason: String,
    },
}

/// A change of the replicated state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Command {
    /// First entry of a cluster's log: the cluster and its first node.
    CreateCluster {
        /// Identity, profile, CA and datagram keys.
        cluster: Cluster,
        /// The founding node.
        node: NewNode,
    },
    /// Makes a join token usable.
    IssueToken {
        /// SHA-256 of the secret, in hex; the secret itself is never stored.
        digest: String,
        /// After this time of the proposer's wall clock it is refused.
        expires: WallMillis,
    },
    /// Adds a member and consumes its join token. The entry's index becomes its id.
    AddNode {
        node: NewNode,
        /// Digest of the presented token.
        token: String,
        /// Identifies the request, so that a repeat returns the same id.
        request: Nonce,
    },
    /// Starts removing a node, whether it is up or down. Its packages move first, and then it loses its votes.
    RemoveNode { node: NodeName },
    /// Cancels an unfinished removal. The node regains any lost votes in the same way as a new member.
    KeepNode { node: NodeName },
    /// Completes the removal of a node that has no votes left.
    ForgetNode { node: NodeId },
    /// Starts a new incarnation, because a voter's keeper has restarted or needs to clear its fences (rules 9 and 11).
    VoterUp {
        voter: NodeId,
        /// Identifies the keeper process.
        nonce: Nonce,
    },
    /// Creates a session (rule 4). The nonce makes it idempotent while that session is live.
    Register {
        node: NodeId,
        /// Identifies the keeper process.
        nonce: Nonce,
        /// The lease duration, until [`Command::Retime`] changes it.
        ttl: Millis,
        /// The node's previous session, whose resources the keeper has verified to be gone (rule 5).
        supersedes: Option<SessionId>,
    },
    /// Expires an unresponsive session and reassigns its packages (rule 12).
    ExpireSession {
        session: SessionId,
        /// The voters that agreed, each with its incarnation at the time.
        agreed: Vec<(NodeId, Incarnation)>,
        moves: Vec<Takeover>,
        /// Failover timings for the ledger.
        timeline: Timeline,
    },
    /// Adds a lease set (rules 14 and 15).
    AddLeaseSet {
        members: BTreeSet<NodeId>,
        /// The newest set that the proposer knew.
        after: Option<SetId>,
    },
    /// Retires an old lease set. The proposer is responsible for the wait of rule 17.
    RetireLeaseSet {
        /// Must not be the newest set.
        set: SetId,
    },
    /// Stores or replaces a definition; a new package is halted.
    DefinePackage {
        definition: Package,
        /// The revision to replace; `None` if the package must not exist yet.
        replaces: Option<LogIndex>,
    },
    /// Stops and starts a package's resources where they run.
    RestartPackage {
        /// The package; it must have an owner.
        package: PackageName,
    },
    /// A node has ended its stage of an update or restart.
    AdvanceRollout {
        package: PackageName,
        /// The entry that began the stage; must be current.
        stage: LogIndex,
        /// Why the resources did not start.
        failure: Option<String>,
    },
    /// Deletes a halted package.
    DeletePackage {
        package: PackageName,
        /// Must be the current revision.
        revision: LogIndex,
    },
    /// Desired becomes running, failures are cleared, and nodes become eligible.
    RunPackage {
        package: PackageName,
        /// Only this node, or every node of its list.
        node: Option<NodeName>,
    },
    /// Stops a package on one node or everywhere.
    StopPackage { package: PackageName, scope: StopScope },
    /// A planned switchover: the owner stops, and its release hands the package over. The old owner stays eligible.
    MovePackage {
        package: PackageName,
        /// The ownership that ends; must be current.
        token: Token,
        /// The new owner.
        to: NodeId,
        /// Why the new owner was chosen.
        why: Reason,
    },
    /// Gives an unowned package to a live session; the entry's index becomes its token.
    Assign {
        package: PackageName,
        /// Must be the package's most recent token.
        last: Token,
        /// The new owner's session; must be live.
        session: SessionId,
        /// Why the new owner was chosen.
        why: Reason,
    },
    /// The holder ends its ownership after stopping all resources (rules 20 and 21).
    Release {
        package: PackageName,
        /// The ownership that ends; must be current and of this session.
        token: Token,
        /// The holder's session.
        session: SessionId,
        outcome: ReleaseOutcome,
        /// The resources that were stopped for the release.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        steps: Vec<ResourceStep>,
    },
    /// The owner reports its progress, for `status` and the ledger. A report never affects ownership.
    Report {
        package: PackageName,
        /// The current ownership.
        token: Token,
        phase: Phase,
        /// Each resource, in start order.
        resources: Vec<ResourceReport>,
        /// Time from when the holder learned of its ownership until this phase.
        after: Millis,
        /// A description of the change for the operator.
        note: String,
        /// The resources that started or stopped since the previous report.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        steps: Vec<ResourceStep>,
    },
    /// Reports the state of a node's watchdog, for `status` and the ledger only.
    #[serde(rename = "say_watchdog")]
    ReportWatchdog {
        node: NodeId,
        /// `None` if no watchdog is configured.
        watchdog: Option<Watchdog>,
    },
    /// Reports a node's plain HTTP address, which is used only to redirect clients.
    #[serde(rename = "say_http")]
    ReportHttp {
        node: NodeId,
        /// `None` if plain HTTP is disabled.
        address: Option<SocketAddr>,
    },
    /// Reports a node's dead interfaces and address conflicts.
    #[serde(rename = "say_interfaces")]
    ReportInterfaces {
        node: NodeId,
        /// Empty if all interfaces work.
        dead: DeadInterfaces,
        /// The node's active addresses that other machines also claim.
        #[serde(default, skip_serializing_if = "ContestedAddresses::is_empty")]
        contested: ContestedAddresses,
    },
    /// Reports the health of a package's every-node resources on one node.
    #[serde(rename = "say_condition")]
    ReportLocalHealth {
        package: PackageName,
        node: NodeId,
        /// `None` if none of them runs there.
        report: Option<LocalReport>,
        /// The resources that started or stopped since the previous report.
        #[serde(default, skip_serializing_if = "Vec::is_empty")]
        steps: Vec<ResourceStep>,
    },
    /// A node reports the result of inspecting a package's processes.
    ReportContainment {
        /// The inspected package.
        package: PackageName,
        /// The reporting node.
        node: NodeId,
        /// Replaces the node's previous report.
        report: ContainmentReport,
    },
    /// Records whether a node meets a package's requirements.
    ReportReadiness {
        /// The checked package.
        package: PackageName,
        /// The checked node.
        node: NodeId,
        /// Why a start would fail, and the remedy; none if the node is ready.
        problem: Option<String>,
    },
    /// Changes the in-sync set of a package's replicated resource.
    ChangeReplication {
        package: PackageName,
        /// The revision of its replication on which the change was decided.
        revision: LogIndex,
        change: crate::engine::replication::Change,
    },
    /// Announces or cancels a node's shutdown. During a shutdown its packages move away and it receives none.
    #[serde(rename = "say_ending")]
    ReportShutdown {
        /// The announcement lasts at most as long as this session.
        session: SessionId,
        /// `false` cancels the shutdown.
        ends: bool,
        /// The node is going down now, and also stops the packages that no other node can take.
        stops: bool,
    },
    /// Drains a node: its packages move away and it receives none.
    DrainNode {
        node: NodeName,
        /// When the drain ends, by the leader's wall clock.
        until: Option<WallMillis>,
    },
    /// Ends a drain.
    UndrainNode { node: NodeName },
    /// Starts maintenance: no package in the scope is started, stopped or moved.
    BeginMaintenance {
        scope: Scope,
        /// When maintenance ends, by the leader's wall clock. None needs level 8, and lasts until it is ended.
        until: Option<WallMillis>,
    },
    /// Records the warning that maintenance has lasted for [`crate::engine::scheduling::maintenance::LONG_AFTER`].
    WarnOfMaintenance { scope: Scope },
    /// Starts maintenance of every package, during which owners keep their packages running without quorum.
    BeginKeepRunning {
        /// When the leader ends it, by its wall clock.
        until: WallMillis,
    },
    /// An owner reports its progress into or out of that mode.
    ReportKeepRunning { report: crate::engine::lease::coverage::Report },
    /// Ends maintenance.
    EndMaintenance { scope: Scope },
    /// Sets the capacities that a node offers to packages' `needs`.
    SetCapacities {
        node: NodeName,
        /// `None` removes a limit. Capacities that are not listed stay unchanged.
        capacities: BTreeMap<String, Option<u32>>,
    },
    /// Makes the owner stop a package in favour of a more important one, without choosing a new owner yet.
    GiveWay {
        package: PackageName,
        /// The ownership that ends; must be current.
        token: Token,
        why: Reason,
    },
    /// Raises the cluster level once every member supports it.
    RaiseLevel {
        /// Higher than the cluster's.
        to: Level,
    },
    /// Makes every later fencing token larger than those of a cluster that is being restored.
    RaiseTokens {
        /// The largest token that the old cluster can have issued.
        above: Token,
    },
    /// Stores or replaces a node's first fence device.
    SetFence { node: NodeName, device: FenceDevice },
    /// Adds a further outlet or a fallback device to a node that has a fence device.
    AddFence {
        /// The node to be fenced.
        node: NodeName,
        /// The device and its level.
        added: LeveledDevice,
    },
    /// Deletes a node's fence devices.
    DeleteFence { node: NodeName },
    /// An operator orders a node to be fenced, once.
    OrderFence {
        node: NodeName,
        action: FenceAction,
        /// Fence the node even if it has a live session.
        force: bool,
    },
    /// Starts a fencing attempt. The fence agent runs only after this entry is committed.
    BeginFence {
        node: NodeId,
        /// The index that started the previous attempt, or 0.
        after: LogIndex,
        /// A message for the operator.
        why: String,
    },
    /// An attempt to fence a node has ended.
    EndFence {
        node: NodeId,
        /// The index that started the attempt.
        begun: LogIndex,
        outcome: FenceOutcome,
    },
    /// An operator confirms that a node is off.
    ConfirmFence { node: NodeName },
    /// After force-standalone, an operator confirms that no unlisted node of the old cluster is active.
    ConfirmUnlisted,
    /// An operator declares that the old cluster will not return, which ends standalone mode.
    #[serde(rename = "say_whole")]
    EndStandalone,
    /// Admits a remote user.
    AdmitOperator {
        /// The name in the user's certificate.
        name: ClientName,
        /// The user's permissions. `None` keeps those of an existing user, and gives a new user full access.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        grant: Option<Grant>,
    },
    /// Permanently revokes all certificates of a remote user.
    RevokeOperator {
        /// The name in the user's certificates.
        name: ClientName,
    },
    /// Changes the record of a stop that a node owes.
    ReportStop {
        /// The package that may still be running.
        package: PackageName,
        /// Its current or former owner.
        node: NodeId,
        /// None if nothing of the package remains there.
        owed: Option<crate::engine::lifecycle::containment::OwedStop>,
    },
    /// A node has probed the requirements of packages.
    ReportProbes {
        /// The probed node.
        node: NodeId,
        /// The changed results; none for a package that is no longer probed.
        results: Vec<(PackageName, Option<crate::engine::scheduling::placement::readiness::Probed>)>,
    },
    /// A node has run the hooks for its new role in a package.
    ReportHooks {
        /// The package that has the hooks.
        package: PackageName,
        /// The node, its role and the outcome.
        result: crate::engine::scheduling::placement::hook_failures::HookResult,
    },
    /// A member has asked a running node's fence devices for its power status.
    ReportPowerTest {
        /// The running node.
        node: NodeId,
        /// The answers of its devices.
        test: crate::engine::membership::fence::PowerTest,
    },
    /// A node of a pair that was on, but had no vote, has been powered off. A takeover records the time itself.
    ReportPowerOff {
        /// The fenced node.
        node: NodeId,
        /// The time that its devices needed.
        took: Millis,
    },
    /// Replaces a node's entry in [`crate::engine::State::peer_reports`].
    ReportPeers {
        /// The reporting node.
        node: NodeId,
        /// Its observations.
        report: crate::engine::membership::peer_report::PeerReport,
    },
    /// Like `MovePackage`, but other packages first give way on the target. The owner stops only when they have stopped.
    MoveDisplacing {
        package: PackageName,
        /// The ownership that ends; must be current.
        token: Token,
        /// The new owner.
        to: NodeId,
        /// Why the new owner was chosen.
        why: Reason,
        /// The packages that give way, each with its current token.
        displaced: Vec<(PackageName, Token)>,
    },
    /// Issues, cancels or replaces a credential.
    ChangeCredentials(crate::engine::access::credentials::CredentialChange),
    /// Replaces [`crate::engine::State::service_problems`].
    ReportService {
        /// The leader's current findings.
        problems: crate::engine::reporting::outage::ServiceProblems,
    },
    /// Records that a node has had no quorum, which dates the outages of that time.
    ReportQuorumLoss { node: NodeId, loss: crate::engine::reporting::event::QuorumLoss },
    /// The time that the owner with this expired session had to stop the package is over.
    EndStopWait { package: PackageName, session: SessionId },
    /// Turns two-node mode on or off.
    SetTwoNode {
        on: bool,
        /// Set for automatic takeovers; see [`crate::engine::membership::two_node::TwoNode::fence_delay`].
        fence_delay: Option<Millis>,
        #[serde(default, skip_serializing_if = "FencingChoices::is_default")]
        choices: FencingChoices,
    },
    /// Outages have begun or ended. From level 6 on, this also ends the stages of planned reboots that have run out of time.
    ReportOutages {
        /// What the leader has detected.
        changes: Vec<crate::engine::reporting::outage::OutageChange>,
    },
    /// Records the delivery of notifications to a target.
    #[serde(rename = "say_told")]
    ReportDelivery {
        /// The target's name in the configuration.
        target: String,
        /// The last log index that was handled.
        up_to: LogIndex,
        /// The error, if the last notification was not delivered.
        #[serde(default, skip_serializing_if = "Option::is_none")]
        lost: Option<String>,
    },
    /// Changes the profile. Each session then adopts its lease duration.
    SetProfile { profile: Profile },
    /// Changes the lease duration of a live session (rule 4a).
    Retime {
        session: SessionId,
        /// The longest ttl that the holder may request from this entry on.
        ttl: Millis,
        /// The index that set the current ttl. The command is rejected if the ttl was set again since.
        after: LogIndex,
    },
    /// Requests a rotation of the datagram key.
    RotateKey,
    /// Adds a datagram key that keepers accept but do not yet send with.
    AddKey {
        /// The next id.
        id: u32,
        /// Randomly generated.
        key: DatagramKey,
    },
    /// Confirms that a node's keeper has the current datagram keys.
    HaveKeys {
        node: NodeId,
        /// Identifies the keeper process.
        nonce: Nonce,
        /// The index at which the keys last changed.
        at: LogIndex,
    },
    /// Makes keepers send with the new key.
    UseKey { id: u32 },
    /// Deletes all datagram keys except one.
    DropKeys { keep: u32 },
    /// An atomic transaction on the key/value tree.
    Kv(kv::Txn),
    /// Makes a node on which the package failed eligible again.
    ClearFailure { package: PackageName, node: NodeName },
    /// Begins, advances or ends the maintenance of every node in turn.
    ChangeRoll(Box<crate::engine::membership::roll::RollChange>),
    /// Reports the state of a timer and of its job on the owner.
    ReportTimer {
        package: PackageName,
        token: Token,
        resource: crate::package::ResourceName,
        reading: crate::engine::lifecycle::jobs::TimerReading,
    },
    /// Records in the audit trail that `pkgctl sync` is about to write these paths.
    RecordSync { package: PackageName, from: NodeName, to: NodeName, paths: Vec<String> },
    /// Reports whether a node would send notifications as the leader.
    ReportNotifier { node: NodeId, has_target: bool },
    /// Reports the owner's restarts in place, for `status` only.
    ReportRestarts { package: PackageName, token: Token, report: crate::engine::reporting::recovery::RestartReport },
    /// Replaces a node's warnings about the package's health checks, for `status` only.
    ReportChecks {
        package: PackageName,
        node: NodeId,
        warnings: Vec<crate::engine::reporting::check_warning::CheckWarning>,
    },
    /// Reports a node's configured `links` and its probes, which can confirm or remove its links.
    ReportLinks { node: NodeId, report: crate::engine::network::links::LinkReport },
}

/// The result of a command.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Reply {
    Done,
    /// The state was already as requested.
    Already,
    /// The joined node's id.
    Node(NodeId),
    /// The session registered (now, or earlier under the same nonce).
    Session(SessionId),
    /// The voter's incarnation.
    Incarnation(Incarnation),
    /// The added lease set.
    Set(SetId),
    /// The token of the new ownership.
    Token(Token),
    /// The definition's revision.
    Revision(LogIndex),
    /// The outcome of a key/value transaction.
    Kv(kv::Outcome),
    /// A precondition did not hold; nothing changed.
    Rejected(Rejected),
}

impl Reply {
    /// Turns a rejection into an error.
    ///
    /// # Errors
    /// The rejection.
    pub fn accepted(self) -> Result<Self, Rejected> {
        match self {
            Reply::Rejected(rejected) => Err(rejected),
            accepted @ (Reply::Done
            | Reply::Already
            | Reply::Node(_)
            | Reply::Session(_)
            | Reply::Incarnation(_)
            | Reply::Set(_)
            | Reply::Token(_)
            | Reply::Revision(_)
            | Reply::Kv(_)) => Ok(accepted),
        }
    }
}
