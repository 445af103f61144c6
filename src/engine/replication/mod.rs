//! Replicated resources: which copies are in sync, and which one is the primary. From level 3 on.
//!
//! The invariant (I7) is that a promoted copy has every acknowledged write. docs/internals/replication.md states the rules
//! R1 to R27 that the comments refer to. It may use `model`, `scheduling` and `lifecycle`.
//!
//! - This file: the stored state, and which copies may be promoted. `engine::apply::replication` changes it.
//! - `orders`: what an agent asks of its copy. `observation`: what the copy reports.
//! - `monitor`: the entries that follow from an observation. `view`: the status of each copy.
//! - `guidance`: further input for a controller. `details`: its further reports. `warnings`: the risks that follow from them.
//! - `history`: the facts that outlast a primary. `clients`: whether clients could reach a copy.
//! - `lineage`: what a first seed compares. `acknowledger`: the choice of the replica, where only one can be in sync.
//! - `postgresql` and `redis`: the rules of one driver. The other files ask only for its capabilities.

mod acknowledger;
mod clients;
mod details;
mod guidance;
mod history;
mod lineage;
mod monitor;
mod observation;
mod orders;
mod postgresql;
mod redis;
mod view;
mod warnings;

use std::collections::BTreeMap;
use std::fmt;

use serde::{Deserialize, Serialize};

pub(crate) use self::acknowledger::OtherCopy;
pub(crate) use self::clients::client_addresses;
pub use self::details::Details;
pub(crate) use self::details::{SLOT_PREFIX, Shortfall, WalEnd, slot_name};
pub use self::guidance::Guidance;
pub use self::history::CopyHistory;
pub(crate) use self::history::{GracefulStop, StopPlan, UNKNOWN_POSITION, outside_writes_advice};
pub(crate) use self::lineage::Branch;
pub use self::lineage::Lineage;
pub use self::monitor::Monitor;
pub(crate) use self::monitor::promotion_blocker;
pub use self::observation::{
    Barrier, Binding, Content, CopyReport, FailedChecks, Follower, Observation, Positions, Role,
};
pub(crate) use self::orders::controller_orders;
pub use self::orders::{Member, Orders, Upstream, orders};
pub use self::postgresql::adoption::Adoption;
pub(crate) use self::postgresql::adoption::{AdoptionKind, adoption_advice};
pub(crate) use self::postgresql::files::{ConfigurationFiles, FileComparison, FileDifferences};
pub(crate) use self::redis::completeness::Gap;
pub use self::redis::takeover::{ServerAddress, ServerSearch};
pub(crate) use self::redis::{Holdings, RedisDetails, RedisGuidance, Saving, StreamEnd, WriteRefusal};
pub(crate) use self::view::replicas;
pub(crate) use self::view::{ReplicaStatus, ReplicaView};
pub use self::warnings::Warning;
use super::{LogIndex, NodeId, State, Token};
use crate::engine::Feature;
use crate::engine::model::state::{DatagramKey, Eligibility, PackageEntry};
use crate::package::PackageName;
use crate::package::kind::ReplicationMode;
use crate::package::kind::{Capabilities, Replicated};

/// The replication state of one package.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replication {
    /// The last entry that changed `claim` or `copies` (R7).
    pub revision: LogIndex,
    /// Authenticates replicas to the primary. Set by the first seed.
    pub password: Option<Password>,
    /// Identifies the data of which these are copies. Set by the first claim.
    pub dataset: Option<u64>,
    /// The latest promotion.
    pub claim: Option<Claim>,
    /// A position that every in-sync copy has reached. A copy below it has been reverted.
    pub floor: u64,
    /// The copies that derive from the seed. Data on any other node is foreign and is left alone.
    pub copies: BTreeMap<NodeId, Replica>,
    /// What each node last reported about its copy.
    pub reports: BTreeMap<NodeId, CopyReport>,
}

/// The permission for one promotion (R3).
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Claim {
    /// The entry that recorded it.
    pub index: LogIndex,
    /// The promoted node.
    pub node: NodeId,
    /// The tie between its copy and its lease.
    pub binding: Binding,
}

/// One node's copy.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Replica {
    /// Whether it has every acknowledged write.
    pub state: SyncState,
    /// The copy on disk to which `state` applies (R2). None between a seed and its claim, and while it is stale,
    /// unless it may still be running with data that exists only in memory (R14).
    pub id: Option<CopyId>,
    /// The permission to overwrite it (R11).
    pub rebuild: Option<Rebuild>,
    /// How far its replay was behind the primary at the last report, in bytes.
    pub lag: Option<u64>,
}

/// Whether a copy has every acknowledged write.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum SyncState {
    /// It may lack writes, and commits do not wait for it.
    #[default]
    Stale,
    /// It follows the primary, and commits wait for it. An asynchronous replica never gets further.
    Joining,
    /// It has every acknowledged write.
    InSync,
}

/// The permission to overwrite a stale copy once.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rebuild {
    /// The entry that gave it.
    pub index: LogIndex,
    /// An operator asked for it: the data is set aside, whatever it is, and the primary is cloned.
    pub replace: bool,
}

/// Identifies a copy on disk. It changes when the data is wiped, replaced or rebuilt.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct CopyId(pub u64);

/// The replication password. Its `Debug` output is masked.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Password(pub String);

impl Password {
    const STABLE_CHARS: usize = 16;

    /// The part that a renewal keeps. A stopped copy recognizes its cluster by the password that it has on its disk.
    pub(crate) fn stable_part(&self) -> &str {
        self.0.get(..Self::STABLE_CHARS).unwrap_or(&self.0)
    }

    pub(crate) fn renewed(&self, random: &Self) -> Self {
        Self(format!("{}{}", self.stable_part(), random.0))
    }
}

impl From<DatagramKey> for Password {
    fn from(random: DatagramKey) -> Self {
        Self(hex::encode(random.0))
    }
}

impl fmt::Debug for Password {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Password(..)")
    }
}

/// A change of a package's [`Replication`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Change {
    /// Names the copy from which all others derive. `accept_loss` overrides an existing in-sync set.
    Seed { node: NodeId, accept_loss: bool, password: Password },
    /// Makes the owner's copy the only one in sync, before its promotion.
    Claim { binding: Binding, copy: CopyId, dataset: u64 },
    /// A stale copy follows the primary of the claim `following`, and has carried out the rebuild `rebuilt`.
    Join { node: NodeId, copy: CopyId, following: LogIndex, rebuilt: LogIndex },
    /// A joining copy has flushed the barrier (R6).
    Admit { node: NodeId },
    /// Makes a copy stale. Unless `is_unfit`, the copy is intact, and stays in sync if `min_copies` requires it.
    Drop { node: NodeId, is_unfit: bool, why: String },
    /// Permits a copy to be overwritten.
    Rebuild { node: NodeId, replace: bool },
    /// The primary's periodic report. It does not raise the revision.
    Progress { floor: u64, lags: BTreeMap<NodeId, u64> },
    /// A node's report. It neither names nor raises the revision.
    Report { node: NodeId, report: CopyReport },
    /// A claim by the last primary, which continues its own log. The other copies keep their state (R13).
    Resume { binding: Binding, copy: CopyId },
    /// The rest of a node's report.
    Describe { node: NodeId, details: Box<Details> },
    /// The end of the primary's WAL after a planned stop, or none if it was killed (R15). It neither names nor raises the revision.
    Demoted { token: Token, position: Option<u64> },
    /// A copy that was moved during a halt has been verified, and now has this id (R18).
    Adopt { node: NodeId, copy: CopyId },
    /// A standby or a restored backup becomes a stale copy, which only an operator may overwrite until it is admitted (R21).
    AdoptStandby { node: NodeId },
    /// An asynchronous copy was killed, or has failed to save its data, during a stop. It neither names nor raises the revision.
    ForcedStop { node: NodeId, why: String },
    /// Drops the only replica that acknowledges, so that `node` can join (R25).
    HandOver { node: NodeId },
}

/// A package's replication, with the facts that its rules depend on.
#[derive(Clone, Copy)]
pub(crate) struct Group<'s> {
    pub state: &'s State,
    pub entry: &'s PackageEntry,
    pub stored: &'s Replication,
    pub service: Replicated<'s>,
    pub capabilities: Capabilities<'s>,
}

static UNSEEDED: Replication = Replication {
    revision: LogIndex(0),
    password: None,
    dataset: None,
    claim: None,
    floor: 0,
    copies: BTreeMap::new(),
    reports: BTreeMap::new(),
};

impl State {
    /// Whether a copy of the package's replicated resource has ever been promoted.
    pub(crate) fn has_served(&self, package: &PackageName) -> bool {
        self.replication.get(package).is_some_and(|stored| stored.claim.is_some())
    }

    /// The revision that a change of the package's in-sync set must name.
    pub(crate) fn replication_revision(&self, package: &PackageName) -> Option<LogIndex> {
        self.replication.get(package).map(|stored| stored.revision)
    }
}

impl<'s> Group<'s> {
    /// None if the package has no replicated resource.
    pub(crate) fn of(state: &'s State, entry: &'s PackageEntry) -> Option<Self> {
        let (_, service) = entry.definition.replicated()?;
        let stored = state.replication.get(entry.name()).unwrap_or(&UNSEEDED);
        Some(Self { state, entry, stored, service, capabilities: service.capabilities() })
    }

    pub(crate) fn is_seeded(self) -> bool {
        !self.stored.copies.is_empty()
    }

    /// The claim, while its ownership lasts.
    pub(crate) fn primary(self) -> Option<Claim> {
        self.stored.claim.filter(|claim| self.token() == Some(claim.binding.token))
    }

    fn token(self) -> Option<Token> {
        self.entry.owner.as_ref().map(|owner| owner.token)
    }

    pub(crate) fn copy(self, node: NodeId) -> Replica {
        self.stored.copies.get(&node).copied().unwrap_or_default()
    }

    pub(crate) fn listed(self) -> impl Iterator<Item = NodeId> + use<'s> {
        self.entry.definition.nodes.iter().filter_map(move |name| self.state.node_named(name))
    }

    /// The copies that are not stale.
    pub(crate) fn members(self) -> impl Iterator<Item = NodeId> + use<'s> {
        self.stored.copies.iter().filter(|(_, copy)| copy.state != SyncState::Stale).map(|(node, _)| *node)
    }

    pub(crate) fn in_sync(self) -> impl Iterator<Item = NodeId> + use<'s> {
        self.members().filter(move |node| self.copy(*node).state == SyncState::InSync)
    }

    /// Whether `min_copies` would make commits wait if these nodes were down.
    pub(crate) fn lacks_copies_without(self, absent: &std::collections::BTreeSet<NodeId>) -> bool {
        self.capabilities.min_copies >= 2
            && self.in_sync().filter(|node| !absent.contains(node)).count() < self.capabilities.min_copies as usize
    }

    pub(crate) fn content(self, node: NodeId) -> Content {
        self.stored.reports.get(&node).map_or_default(|report| report.content)
    }

    fn is_up(self, node: NodeId) -> bool {
        self.state.session_of(node).is_some()
    }

    /// Whether the data may be on a node that is not a member. Force-standalone drops the other nodes and their copies.
    fn lacks_nodes(self) -> bool {
        self.state.standalone.is_some() || self.listed().count() < self.entry.definition.nodes.len()
    }

    /// Whether there is no data on any listed member.
    fn is_new(self) -> bool {
        self.stored.dataset.is_none() && self.listed().all(|node| self.content(node) == Content::Empty)
    }

    /// Whether [`Self::is_new`] can still turn out to be true for an empty node, once the others have reported.
    fn may_create(self, node: NodeId) -> bool {
        let may_be_empty = |other: NodeId| match self.content(other) {
            Content::Unknown => self.is_up(other),
            content => content == Content::Empty,
        };
        self.stored.dataset.is_none() && self.listed().all(|other| other == node || may_be_empty(other))
    }

    /// Whether what a node has on disk is known not to be the copy that the log names (R2).
    fn is_replaced(self, node: NodeId, content: Content) -> bool {
        self.copy(node).id.is_some_and(|id| content != Content::Unknown && content.id() != Some(id))
    }

    /// Why a node with this content must not be promoted (R1, R2). The text follows the node's name.
    pub(crate) fn refusal(self, node: NodeId, content: Content) -> Option<String> {
        let package = self.entry.name();
        let why = match (self.copy(node).state, self.capabilities.mode) {
            _ if !self.is_seeded() => return Some(format!("waits for `pkgctl replica seed {package}`")),
            _ if self.is_follower(node) && self.in_sync().any(|other| !self.is_follower(other)) => {
                "is an asynchronous follower"
            }
            _ if self.has_outside_writes(node) => "has commits that were made outside pkgctl",
            _ if let Some(why) = self.conflict() => return Some(format!("must not start, because {why}")),
            _ if self.is_spare(node) => "is an asynchronous replica",
            (SyncState::Stale, _) => "has no current copy of the data",
            (SyncState::Joining, ReplicationMode::Sync) => "has a copy that is not in sync yet",
            (_, ReplicationMode::Sync) if self.is_replaced(node, content) => "has lost its in-sync copy of the data",
            _ if let Some(why) = self.gap_refusal(node) => return Some(why),
            _ if self.is_replaced(node, content) && self.history().is_durable => return self.recovery_refusal(node),
            (_, ReplicationMode::Async) if self.is_replaced(node, content) && self.has_better_copy(node) => {
                "has a copy that restarted and may have lost data, so another node's copy is preferred"
            }
            (_, ReplicationMode::Async) if self.is_replaced(node, content) && self.has_survivor(node) => {
                "has restarted and may be empty, while another node may still have the data in memory"
            }
            _ if let Some(why) = self.redis_refusal(node, content) => return Some(why),
            _ if content == Content::Damaged || (content == Content::Empty && !self.may_create(node)) => "has no data",
            _ => return None,
        };
        Some(why.to_owned())
    }

    /// An asynchronous copy that has restarted may have lost its memory. It ranks below one that has not, and below the
    /// last primary, unless that is known to be empty.
    fn has_better_copy(self, node: NodeId) -> bool {
        let is_better = |other: NodeId| {
            !self.is_replaced(other, self.content(other))
                || (self.copy(other).state == SyncState::InSync && !self.is_emptier(other, node))
        };
        self.members().any(|other| other != node && self.is_up(other) && self.gap(other).is_none() && is_better(other))
    }

    /// Whether a replica may have kept running with data that a restart loses (R14). A primary dies with its lease.
    fn may_survive(self, node: NodeId) -> bool {
        let is_persistent = self.entry.definition.resources.iter().any(|resource| resource.is_persistent());
        let is_volatile = self.state.supports(Feature::VolatileReplicas)
            && self.capabilities.mode == ReplicationMode::Async
            && !is_persistent;
        let was_primary = self.stored.claim.is_some_and(|claim| claim.node == node);
        is_volatile && !was_primary && self.copy(node).id.is_some() && !self.is_replaced(node, self.content(node))
    }

    fn has_survivor(self, node: NodeId) -> bool {
        self.listed().any(|other| other != node && self.may_survive(other))
    }

    /// The record of a copy that becomes stale.
    pub(crate) fn stale_copy(self, node: NodeId) -> Replica {
        let id = if !self.is_up(node) && self.may_survive(node) { self.copy(node).id } else { None };
        Replica { id, ..Replica::default() }
    }

    /// [`Self::refusal`] for the content that the node last reported.
    pub(crate) fn obstacle(self, node: NodeId) -> Option<String> {
        self.refusal(node, self.content(node))
    }

    /// Why the package cannot start until an operator acts or a node returns.
    pub(crate) fn wait(self) -> Option<String> {
        let package = self.entry.name();
        let seed = format!("pkgctl replica seed {package} --from NODE");
        if !self.is_seeded() {
            if self.capabilities.manages_files && self.lacks_nodes() && self.is_new() {
                return Some(format!(
                    "no member has data; restore the database from a backup, or create an empty database with \
                     `{seed}`"
                ));
            }
            if let Some(node) =
                self.listed().find(|node| self.was_stale(*node) && self.content(*node) != Content::Empty)
            {
                return Some(format!(
                    "the copy on {} was stale before force-standalone; choose the node whose data to keep with `{seed}`, \
                     and add --accept-loss for a stale copy",
                    self.state.name_of(node)
                ));
            }
            let has_data = |node| matches!(self.content(node), Content::Data { .. } | Content::Damaged);
            let is_undecidable =
                !self.capabilities.manages_files || self.listed().any(|node| has_data(node) || !self.is_up(node));
            return is_undecidable.then(|| format!("choose the node whose data to keep with `{seed}`"));
        }
        if let Some(why) = self.conflict() {
            return Some(why);
        }
        let problem = |node: NodeId| {
            let eligibility = self.state.nodes.get(&node).and_then(|it| self.entry.eligibility.get(&it.name));
            let why = match eligibility {
                _ if !self.is_up(node) => "is down".to_owned(),
                Some(Eligibility::Eligible | Eligibility::Failed { .. }) => self.obstacle(node)?,
                Some(Eligibility::NotRun | Eligibility::Withdrawn { .. }) | None => "is disabled".to_owned(),
            };
            Some(format!("{} {why}", self.state.name_of(node)))
        };
        let problems = self.members().map(problem).collect::<Option<Vec<_>>>()?.join(", ");
        Some(match self.stored.claim {
            None => format!("{problems}; choose another node with `{seed}`"),
            Some(_) if let Some(advice) = self.members().find_map(|node| self.advice_if_moved(node)) => {
                format!("no current copy is available ({problems}); {advice}")
            }
            Some(_) => format!(
                "no current copy is available ({problems}); bring back a node with current data, or run `{seed} \
                 --accept-loss` to use an older copy and lose the writes that it lacks"
            ),
        })
    }
}
