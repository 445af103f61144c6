//! The replicated state, which results from applying the log. Equal logs give equal states (I6).
//!
//! Node ids are log indexes. The first node has id 1, because Raft needs an id before any entry exists. A node's
//! address is fixed, because it cannot be changed atomically in Raft, the state, the keepers and the node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, SocketAddr};

use serde::{Deserialize, Serialize};

use crate::engine::access::credentials::CredentialRecords;
use crate::engine::access::keys::Rotation;
use crate::engine::access::operator::{ClientName, Operator};
use crate::engine::apply::wording;
use crate::engine::kv::Tree;
use crate::engine::lease::coverage::Coverage;
use crate::engine::lifecycle::containment::{Containment, OwedStop};
use crate::engine::lifecycle::everywhere::LocalReport;
use crate::engine::lifecycle::jobs::JobRecord;
use crate::engine::lifecycle::revisions::Revisions;
use crate::engine::lifecycle::rollout::Rollout;
use crate::engine::membership::fence::{Awaiting, FenceDevice, Fencing, LeveledDevice};
use crate::engine::membership::roll::Roll;
use crate::engine::membership::standalone::Standalone;
use crate::engine::membership::two_node::TwoNode;
use crate::engine::network::interfaces::{ContestedAddresses, DeadInterfaces};
use crate::engine::replication::{CopyHistory, Details, Replication};
use crate::engine::reporting::check_warning::CheckWarning;
use crate::engine::reporting::ledger::Ledger;
use crate::engine::reporting::notice::Delivery;
use crate::engine::reporting::outage::{Outage, Reboot, ServiceProblems};
use crate::engine::reporting::reason::Reason;
use crate::engine::reporting::recovery::Recovery;
use crate::engine::scheduling::maintenance::{Directive, Maintenance};
use crate::engine::scheduling::placement::readiness::Evidence;
use crate::engine::scheduling::retry::Failures;
use crate::engine::scheduling::switchover::Switchovers;
use crate::engine::{
    ClusterId, Incarnation, Level, LogIndex, NodeId, Nonce, Profile, SessionId, SetId, Token, WallMillis,
};
use crate::package::{Millis, NodeName, Package, PackageName, Resource, ResourceName};

/// Maximum number of removed nodes whose removal index is stored.
pub(crate) const REMOVED_MAX: usize = 64;

/// The complete replicated state of a cluster.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct State {
    /// The last entry applied.
    pub applied: LogIndex,
    /// The feature level, which determines the available commands and the rules of `apply`.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level: Level,
    /// None until `CreateCluster`.
    pub cluster: Option<Cluster>,
    /// Members by id.
    pub nodes: BTreeMap<NodeId, Node>,
    /// Raft's own voters as of the last membership entry; copied here because lease sets follow it (rule 14).
    pub raft_voters: BTreeSet<NodeId>,
    /// Unused join tokens: digest → expiry.
    pub join_tokens: BTreeMap<String, WallMillis>,
    /// Nodes that are being removed. They lose their packages, then their votes, and are then deleted. Their ids are
    /// never reused (rule 18).
    #[serde(default)]
    pub leaving: BTreeSet<NodeId>,
    /// The index at which each node was removed, for the last [`REMOVED_MAX`] removals.
    #[serde(default)]
    pub removed: BTreeMap<NodeId, LogIndex>,
    /// Each voter's current keeper process and incarnation (rule 9).
    pub voter_lives: BTreeMap<NodeId, VoterLife>,
    /// Unretired lease sets, at most two (rule 15).
    pub lease_sets: BTreeMap<SetId, BTreeSet<NodeId>>,
    /// The reported watchdog state of each node that has one.
    #[serde(default)]
    pub watchdogs: BTreeMap<NodeId, Watchdog>,
    /// The plain HTTP address (`http_listen`) of each node that has one.
    #[serde(default)]
    pub http: BTreeMap<NodeId, SocketAddr>,
    /// The dead interfaces of each node that has any.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub interfaces: BTreeMap<NodeId, DeadInterfaces>,
    /// Each node's active addresses that a machine outside the cluster also claims.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub contested: BTreeMap<NodeId, ContestedAddresses>,
    /// Each node's first fence device. Its secrets must never be displayed.
    #[serde(default)]
    pub fence_devices: BTreeMap<NodeId, FenceDevice>,
    /// The further devices of nodes in `fence_devices`, by level.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub added_fence_devices: BTreeMap<NodeId, Vec<LeveledDevice>>,
    /// The levels on which a device has reported its running node as off, from level 5 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub distrusted_fence_levels: BTreeMap<NodeId, BTreeSet<u8>>,
    /// How long each node's present fence devices last needed to cut its power, from level 7 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub power_off_times: BTreeMap<NodeId, Millis>,
    /// Each node's observations of the other members, from level 5 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub peer_reports: BTreeMap<NodeId, crate::engine::membership::peer_report::PeerReport>,
    /// The configured `links` of each node that has any, and the results of its probes, from level 7 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub link_reports: BTreeMap<NodeId, crate::engine::network::links::LinkReport>,
    /// Packages that get no owner until a node is fenced.
    #[serde(default)]
    pub awaiting: BTreeMap<PackageName, Awaiting>,
    /// Fencing that is requested, in progress or failed, by target.
    #[serde(default)]
    pub fencing: BTreeMap<NodeId, Fencing>,
    /// The index at which each node's last successful fencing attempt began. All its earlier sessions have stopped.
    #[serde(default)]
    pub fenced: BTreeMap<NodeId, LogIndex>,
    /// Ownerships whose package has had an unenforced resource, by an earlier definition or containment report.
    #[serde(default)]
    pub was_unenforced: BTreeMap<PackageName, Token>,
    /// Containment reports and exemptions, from level 3 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub containment: BTreeMap<PackageName, Containment>,
    /// Readiness reports and the results of switchovers, from level 3 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub switchovers: BTreeMap<PackageName, Switchovers>,
    /// How many owners each package with `announce = "route"` has had, from level 3 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ownerships: BTreeMap<PackageName, u32>,
    /// When each member without a session lost it.
    #[serde(default)]
    pub down: BTreeMap<NodeId, WallMillis>,
    /// The sessions of nodes that are shutting down. They receive no packages.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub ending: BTreeMap<SessionId, Ending>,
    /// Drained nodes. They receive no packages.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub drained: BTreeMap<NodeId, Directive>,
    #[serde(default, skip_serializing_if = "Maintenance::is_empty")]
    pub maintenance: Maintenance,
    /// Sessions that `--keep-running` protects from expiry, from level 3 on.
    #[serde(default, skip_serializing_if = "Coverage::is_unused")]
    pub coverage: Coverage,
    /// Each node's named capacities for packages' `needs`. An absent one is unlimited.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub capacities: BTreeMap<NodeId, BTreeMap<String, u32>>,
    /// Since when each member has had a session and working interfaces, from level 2 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub well_since: BTreeMap<NodeId, WallMillis>,
    /// Live sessions.
    pub sessions: BTreeMap<SessionId, Session>,
    /// The index of each session's latest `Retime`, if it has one (rule 4a).
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub retimed: BTreeMap<SessionId, LogIndex>,
    /// Packages by name.
    #[serde(deserialize_with = "super::references::deserialize_packages")]
    pub packages: BTreeMap<PackageName, PackageEntry>,
    /// The earlier definitions of packages, from level 5 on.
    #[serde(default, skip_serializing_if = "Revisions::is_empty")]
    pub revisions: Revisions,
    /// The nodes that had not reported on a package's every-node resources when it was halted, and have not confirmed since that
    /// none runs. From level 5 on.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub unconfirmed_halts: BTreeSet<(PackageName, NodeId)>,
    /// Each package's latest update or restart, from level 3 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub rollouts: BTreeMap<PackageName, Rollout>,
    /// The in-sync sets of replicated resources, from level 3 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub replication: BTreeMap<PackageName, Replication>,
    /// The further reports of PostgreSQL copies, from level 4 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub copy_details: BTreeMap<PackageName, BTreeMap<NodeId, Details>>,
    /// The facts that outlast the primary of a replicated resource, from level 5 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub copy_history: BTreeMap<PackageName, CopyHistory>,
    /// Nodes on which a package may still be running without owning it, from level 4 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub owed_stops: BTreeMap<PackageName, BTreeMap<NodeId, OwedStop>>,
    /// The results of probes and starts, from level 4 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub evidence: BTreeMap<PackageName, Evidence>,
    /// The leader's findings about packages whose owner reports them as running, from level 4 on.
    #[serde(default, skip_serializing_if = "ServiceProblems::is_empty")]
    pub service_problems: ServiceProblems,
    /// The failures of packages and their recovery, from level 7 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub recoveries: BTreeMap<PackageName, Recovery>,
    /// Each node's warnings about a package's health checks, from level 8 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub check_warnings: BTreeMap<PackageName, BTreeMap<NodeId, Vec<CheckWarning>>>,
    /// The latest ownership of each package that a forced move has ended, from level 5 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub displaced: BTreeMap<PackageName, Token>,
    /// The settings of two-node mode, from level 4 on.
    #[serde(default, skip_serializing_if = "TwoNode::is_unused")]
    pub two_node: TwoNode,
    /// Set from force-standalone until an operator ends standalone mode.
    #[serde(default, rename = "fallback")]
    pub standalone: Option<Standalone>,
    /// Added to a log index to form a fencing token; set by `cluster restore`, from level 3 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub token_offset: Option<u64>,
    /// All remote users, including revoked ones.
    #[serde(default)]
    pub operators: BTreeMap<ClientName, Operator>,
    /// The issuers of join tokens, the keys of remote users and the rotation of the CA, from level 5 on.
    #[serde(default, skip_serializing_if = "CredentialRecords::is_unused")]
    pub credentials: CredentialRecords,
    /// The delivery progress of each notification target.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub told: BTreeMap<String, Delivery>,
    /// The nodes that are rebooting after an announced shutdown, from level 6 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub reboots: BTreeMap<NodeId, Reboot>,
    /// The members that have a notification target, from level 6 on.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub notifiers: BTreeSet<NodeId>,
    /// Outages that have been reported and have not ended, from level 3 on.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub outages: BTreeSet<Outage>,
    /// The runs of each timer, from level 8 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub jobs: BTreeMap<PackageName, BTreeMap<crate::package::ResourceName, JobRecord>>,
    /// The current or the latest `node roll`, from level 8 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub roll: Option<Roll>,
    /// The progress of the datagram key's rotation.
    #[serde(default)]
    pub rotation: Rotation,
    /// The key/value tree.
    #[serde(default)]
    pub kv: Tree,
    /// The newest events, oldest first, at most [`crate::engine::reporting::event::LEDGER_MAX`].
    pub events: Ledger,
}

impl State {
    /// The index that last set the session's ttl (rule 4a).
    pub fn timed(&self, session: SessionId) -> LogIndex {
        self.retimed.get(&session).copied().unwrap_or(LogIndex(session.0))
    }

    /// The number of join tokens that are valid at `now`.
    pub(crate) fn tokens_unexpired(&self, now: WallMillis) -> usize {
        self.join_tokens.values().filter(|until| **until >= now).count()
    }

    /// A node's name for display, or its id if the node is unknown.
    pub fn name_of(&self, node: NodeId) -> String {
        self.member_or_former(node).map_or_else(|| format!("node {node}"), ToString::to_string)
    }

    /// The member that has `address` as its cluster address or as a heartbeat link.
    pub(crate) fn node_at(&self, address: IpAddr) -> Option<&Node> {
        let mut nodes = self.nodes.values();
        nodes.find(|node| node.address.ip() == address || node.links.iter().any(|link| link.ip() == address))
    }

    /// Whether to accept a node that presents this cluster's certificate. Ids are log indexes, so an unknown id at or
    /// below `applied` was removed, and one above it may have joined since. A lagging node must accept a leader that it
    /// does not know yet, or it would never catch up.
    pub fn admits(&self, node: NodeId) -> bool {
        self.removed(node).is_none()
    }

    /// The index at which the node was removed, or `applied` if that is no longer stored. It is `None` for admitted
    /// nodes, and for all nodes before `CreateCluster` is applied.
    pub fn removed(&self, node: NodeId) -> Option<LogIndex> {
        let gone = self.cluster.is_some() && !self.nodes.contains_key(&node) && node.0 <= self.applied.0;
        gone.then(|| self.removed.get(&node).copied().unwrap_or(self.applied))
    }

    /// Whether to accept a remote user who presents this cluster's certificate.
    pub(crate) fn admits_operator(&self, name: &ClientName) -> bool {
        self.operators.get(name).is_some_and(|operator| operator.revoked.is_none())
    }

    /// Whether a membership change is in progress: a node is joining or leaving, or the lease sets differ from Raft's
    /// voters.
    pub fn members_change(&self) -> bool {
        let mut sets = self.lease_sets.values();
        let settled = sets.next() == Some(&self.raft_voters) && sets.next().is_none();
        !settled || !self.leaving.is_empty() || self.nodes.keys().any(|id| !self.raft_voters.contains(id))
    }

    /// Whether the node owns no package and none awaits its fencing. For a node that is being removed this stays true,
    /// because it receives no packages.
    pub(crate) fn is_idle(&self, node: NodeId) -> bool {
        let owns = self.packages.values().any(|entry| entry.is_owned_by(node));
        !owns && self.waiting_for(node).is_empty()
    }

    /// A node's live session. It has at most one; the newest would count if that were ever untrue.
    pub fn session_of(&self, node: NodeId) -> Option<SessionId> {
        self.sessions.iter().rev().find(|(_, session)| session.node == node).map(|(id, _)| *id)
    }

    /// Expands an `all_nodes` definition to list every member except witnesses, in the order in which they joined.
    #[must_use]
    pub(crate) fn with_members(&self, definition: &Package) -> Package {
        let mut whole = definition.clone();
        if whole.constraints.all_nodes {
            whole.nodes = self.nodes.values().filter(|node| !node.witness).map(|node| node.name.clone()).collect();
        }
        whole
    }

    /// Looks up a member by name.
    pub fn node_named(&self, name: &NodeName) -> Option<NodeId> {
        self.nodes.iter().find(|(_, node)| node.name == *name).map(|(id, _)| *id)
    }

    /// The nodes with a live session that is not in `silent`, the set of unresponsive sessions.
    pub fn present(&self, silent: &BTreeSet<SessionId>) -> BTreeSet<NodeId> {
        self.sessions.iter().filter(|(id, _)| !silent.contains(id)).map(|(_, session)| session.node).collect()
    }
}

/// The cluster's identity, settings and keys.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cluster {
    /// Random at creation.
    pub id: ClusterId,
    pub name: String,
    pub profile: Profile,
    /// The CA's certificate, in PEM.
    pub ca_certificate: String,
    /// The CA's key, in PEM. It is replicated so that any member can admit a node; only root can read the store.
    pub ca_key: String,
    /// The datagram MAC keys by id. All are accepted, and [`State::sealing_key`] is used for sending.
    pub datagram_keys: BTreeMap<u32, DatagramKey>,
}

/// A datagram MAC key. Its `Debug` output is masked.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
#[serde(transparent)]
pub struct DatagramKey(pub [u8; 32]);

impl std::fmt::Debug for DatagramKey {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("DatagramKey(..)")
    }
}

/// A member.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Node {
    pub name: NodeName,
    /// The address of the agent (TCP) and the keeper (UDP).
    pub address: SocketAddr,
    /// The confirmed addresses on redundant networks.
    #[serde(default)]
    pub links: Vec<SocketAddr>,
    /// The id of the join request, which makes a repeated request idempotent.
    pub request: Nonce,
    /// A witness votes but runs no packages.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
}

/// The state of a node's watchdog, as reported by its keeper. It is informational only.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Watchdog {
    /// The watchdog resets the machine unless the keeper keeps feeding it.
    Armed { timeout: Millis },
    /// A watchdog is configured but cannot be used.
    Unusable {
        /// The cause and the remedy.
        why: String,
    },
    /// The keeper has deliberately stopped feeding the watchdog, so the machine is about to reset.
    Starved {
        /// Describes the resource that failed to stop.
        why: String,
    },
}

impl Watchdog {
    /// A description that follows the node's name.
    pub fn sentence(&self) -> String {
        self.message_at(Level::PROGRAM)
    }

    /// The message as it is stored at `level`. Frozen for released levels: see `wording`.
    pub(in crate::engine) fn message_at(&self, level: Level) -> String {
        match self {
            Watchdog::Armed { timeout } => wording::watchdog_armed(level, timeout),
            Watchdog::Unusable { why } => wording::watchdog_unusable(level, why),
            Watchdog::Starved { why } => format!("is being reset by its watchdog: {why}"),
        }
    }
}

/// A voter's current keeper process.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct VoterLife {
    /// Identifies the process.
    pub nonce: Nonce,
    /// The index of the process's newest `VoterUp`.
    pub incarnation: Incarnation,
}

/// A live session.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Session {
    pub node: NodeId,
    /// Identifies the keeper process.
    pub nonce: Nonce,
    pub ttl: Millis,
}

/// A node's announcement that it is shutting down.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ending {
    /// When the node last announced it.
    pub since: WallMillis,
    /// The machine or service is going down now, so the node gracefully stops the packages that no other node can take.
    pub stops: bool,
}

/// The desired state of a package, as set by an operator.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Desired {
    /// Nowhere.
    #[default]
    Halted,
    /// On one eligible node.
    Running,
}

/// Whether a node may own a package.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Eligibility {
    /// `run` has not been issued for the node.
    #[default]
    NotRun,
    Eligible,
    /// An operator stopped the package on the node, which is ineligible until `run`.
    Withdrawn {
        since: WallMillis,
        by: String,
    },
    /// The package failed on the node, which is ineligible until `run`, `clear` or the end of [`Failures::pause`].
    Failed {
        since: WallMillis,
        reason: String,
    },
}

impl Eligibility {
    /// When the node was withdrawn or failed.
    pub fn since(&self) -> Option<WallMillis> {
        match self {
            Eligibility::Eligible | Eligibility::NotRun => None,
            Eligibility::Withdrawn { since, .. } | Eligibility::Failed { since, .. } => Some(*since),
        }
    }
}

/// A package's definition and runtime state.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PackageEntry {
    pub definition: Package,
    /// The index at which the definition was stored.
    pub revision: LogIndex,
    pub desired: Desired,
    /// Has an entry for every listed node.
    pub eligibility: BTreeMap<NodeName, Eligibility>,
    /// The largest token it ever had; 0 when never owned.
    pub last_token: Token,
    pub owner: Option<Ownership>,
    /// The owner's latest report.
    pub report: Option<PhaseReport>,
    /// Why the package was halted; `None` while it should run, and before its first `run`.
    #[serde(default)]
    pub halted: Option<Cause>,
    /// Why the package has no owner, or the latest change that lets it get one; `None` while it is owned.
    #[serde(default)]
    pub unowned: Option<Cause>,
    /// The time of the first failure since the package last ran, from level 2 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub failing_since: Option<WallMillis>,
    /// Recent failures by node, from level 2 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub failures: BTreeMap<NodeName, Failures>,
    /// The packages that depend directly on this one.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub needed_by: BTreeSet<PackageName>,
    /// The packages that name this one in `apart_from`.
    #[serde(skip)]
    pub avoided_by: BTreeSet<PackageName>,
    /// Each node's report on the every-node resources, from level 2 on.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty")]
    pub every_node: BTreeMap<NodeId, LocalReport>,
}

impl PackageEntry {
    /// The packages that must not share a node with this one, whichever definition says so.
    pub(crate) fn separated(&self) -> impl Iterator<Item = &PackageName> {
        self.definition.constraints.apart_from.iter().chain(&self.avoided_by)
    }

    pub fn name(&self) -> &PackageName {
        &self.definition.name
    }

    pub(crate) fn is_owned_by(&self, node: NodeId) -> bool {
        self.owner.as_ref().is_some_and(|owner| owner.node == node)
    }

    /// Whether the owner reports the phase `Running`. `engine::reporting::serving` says whether clients are served.
    pub fn is_running(&self) -> bool {
        self.report.as_ref().is_some_and(|report| report.phase == Phase::Running)
    }
}

/// The start time and reason of a condition. It is stored with its subject, because the ledger drops old events.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Cause {
    pub since: WallMillis,
    pub why: String,
}

/// One ownership.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Ownership {
    /// Its fencing token.
    pub token: Token,
    /// The session that holds it.
    pub session: SessionId,
    /// That session's node.
    pub node: NodeId,
    /// When the package was assigned.
    pub since: WallMillis,
    /// Why this node was chosen.
    pub why: Reason,
    /// Set by a planned move: on release the package goes there.
    pub moving_to: Option<Switchover>,
    /// Set if the package is preempted, and so must stop without a next owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub gives_way: Option<Reason>,
}

/// A planned move in progress.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Switchover {
    /// The next owner.
    pub to: NodeId,
    pub why: Reason,
}

/// The phase of a package on its owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Phase {
    /// Bringing resources up.
    Starting,
    /// Everything is up.
    Running,
    /// Taking resources down.
    Stopping,
    /// A stop has failed, so the package cannot start elsewhere.
    Held,
}

impl Phase {
    pub fn word(self) -> &'static str {
        self.into()
    }
}

/// The owner's report on a package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PhaseReport {
    pub token: Token,
    pub phase: Phase,
    /// When this phase was first reported.
    pub since: WallMillis,
    /// Each resource, in start order.
    pub resources: Vec<ResourceReport>,
    /// A description of the latest change.
    pub note: String,
}

/// A node's report on one resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceReport {
    pub name: ResourceName,
    pub state: ResourceState,
    /// Text for the operator, such as `pid 4711`, `restarted 2 times` or an error.
    pub detail: String,
}

impl ResourceReport {
    /// The state and the detail as a sentence about `resource`.
    pub(crate) fn describe(&self, resource: &Resource) -> String {
        let state = match self.state {
            ResourceState::Up => "is up",
            ResourceState::Down => "is down",
            ResourceState::Starting => "is not up",
            ResourceState::Stopping | ResourceState::Dying => "is stopping",
            ResourceState::Failed => "has failed",
        };
        let separator = if self.detail.is_empty() { "" } else { ": " };
        format!("{} {state}{separator}{}", resource.label(), self.detail)
    }
}

/// The state of one resource on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum ResourceState {
    Down,
    Starting,
    Up,
    Stopping,
    /// Killed but not yet gone.
    Dying,
    /// Its last operation failed, or it is unhealthy during maintenance.
    Failed,
}

impl ResourceState {
    /// Whether the resource may be running, healthy or not, with no start or stop in progress.
    pub(crate) fn is_up_or_failed(self) -> bool {
        matches!(self, Self::Up | Self::Failed)
    }

    /// The word used in tables.
    pub fn word(self) -> &'static str {
        self.into()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_lagging_node_refuses_removed_nodes_and_admits_newer_ones() {
        let mut state = State { applied: LogIndex(1), ..State::default() };
        assert!(state.admits(NodeId(1)) && state.admits(NodeId(29)), "before the cluster's own entry");
        state.cluster = Some(Cluster {
            id: ClusterId(1),
            name: String::new(),
            profile: Profile::Default,
            ca_certificate: String::new(),
            ca_key: String::new(),
            datagram_keys: BTreeMap::new(),
        });
        state.applied = LogIndex(28);
        let lets_in: BTreeSet<u64> = (27..=30).filter(|id| state.admits(NodeId(*id))).collect();
        assert_eq!(lets_in, [29, 30].into());
        state.applied = LogIndex(29);
        assert!(!state.admits(NodeId(29)), "its entry is applied, and it is no member: it was removed");
        assert_eq!(state.removed(NodeId(29)), Some(LogIndex(29)), "by that entry at the latest");
        state.removed.insert(NodeId(29), LogIndex(31));
        state.applied = LogIndex(40);
        assert_eq!(state.removed(NodeId(29)), Some(LogIndex(31)));
    }
}
