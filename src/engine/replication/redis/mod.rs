//! What a Redis copy reports about its data, and the order in which such copies are promoted (R19, R20).
//!
//! Redis copies are asynchronous, so the log cannot say which of them has every write. Instead, each copy reports its replication
//! offset once that can no longer change: when it has been demoted, or when it has no primary to follow.

pub(super) mod completeness;
pub(super) mod takeover;

use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::view::byte_count;
use super::{
    Content, CopyId, Details, Gap, Group, Guidance, Replica, Role, ServerSearch, SyncState, Warning, client_addresses,
};
use crate::engine::{LogIndex, NodeId};
use crate::package::kind::{RedisResource, Replicated};

/// How long a candidate waits for the offset of a copy that may hang (R19).
const OFFSETS_WITHIN: Duration = Duration::from_secs(2);
/// How long a candidate that has restarted waits for a copy that may be restarting with more data (R20, R23).
const KEYS_WITHIN: Duration = Duration::from_secs(60);
const SAVE_FAILS: &str = "Redis cannot save its data";

/// The part of a copy's details that only Redis has.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct RedisDetails {
    pub saving: Saving,
    /// None while the data can change, and until it is known.
    pub data: Option<Holdings>,
    /// An address of the package on which the server does not listen. It needs level 8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub unbound: Option<IpAddr>,
    /// Why the server has refused every write for a while. It needs level 8.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub refusal: Option<WriteRefusal>,
    /// Whether the server writes an append-only file. This and the following fields are set only if it was started to protect its data.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub appends: Option<bool>,
    /// It has loaded all the data of the previous server, and has neither led nor followed since.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub is_recovered: bool,
    #[serde(skip_serializing_if = "Option::is_none")]
    pub gap: Option<Gap>,
}

/// Whether the server can write its data to disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Saving {
    #[default]
    Works,
    /// The last snapshot, or the last write to the append-only file, has failed.
    Fails,
    /// The primary therefore answers every write with `MISCONF`.
    BlocksWrites,
}

/// Why a primary refuses every write. Another copy would have the same limits, so this causes no switchover.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum WriteRefusal {
    OutOfMemory,
    TooFewReplicas,
    Busy,
}

impl WriteRefusal {
    pub(crate) fn warning(self) -> Warning {
        let (cause, remedy) = match self {
            Self::OutOfMemory => (
                "maxmemory is exhausted",
                "delete keys, raise maxmemory, or set a maxmemory-policy that can evict them",
            ),
            Self::TooFewReplicas => {
                ("it has fewer replicas than min-replicas-to-write", "bring a replica back, or lower that setting")
            }
            Self::Busy => ("it is busy with a script or function", "wait, or end it with SCRIPT KILL or FUNCTION KILL"),
        };
        Warning::new(true, format!("Redis refuses writes, because {cause}"), remedy)
    }
}

/// The data of a copy that neither accepts nor receives writes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Holdings {
    pub has_keys: bool,
    /// None if the copy has neither led nor followed since it started with data of unknown age.
    pub end: Option<StreamEnd>,
}

/// How much of the replication stream a copy has.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct StreamEnd {
    /// The latest claim under which the copy has led or followed.
    pub claim: LogIndex,
    /// A digest of Redis's replication ID. Equal offsets prove equal data only within one history.
    pub history: u64,
    pub offset: u64,
}

impl StreamEnd {
    /// Whether this copy has every write of a primary that ended at `primary`.
    pub(crate) fn covers(self, primary: Self) -> bool {
        self.history == primary.history && self.offset >= primary.offset
    }
}

/// The part of a controller's guidance that only Redis needs.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct RedisGuidance {
    /// This node's own address, by which its primary lists it.
    pub address: IpAddr,
    pub is_persistent: bool,
    /// The other members.
    pub replicas: Vec<(CopyId, SocketAddr)>,
    /// The floating IPs at which clients expect the server.
    #[serde(default)]
    pub client_addresses: Vec<IpAddr>,
    /// A server that starts must write an append-only file, and follow R22 to R24.
    #[serde(default)]
    pub is_durable: bool,
    /// The copies that are stale, whose acknowledgements show when they have caught up.
    #[serde(default)]
    pub stale_replicas: Vec<(CopyId, SocketAddr)>,
    /// The latest claim, and the data that its copy had then.
    #[serde(default)]
    pub promotion: Option<(LogIndex, StreamEnd)>,
    /// The agent replaces it with the result of a search while the controller asks for one.
    #[serde(default)]
    pub running_server: ServerSearch,
}

impl Details {
    /// Whether the copy reports a final offset when it is demoted.
    pub(crate) fn has_offset(&self) -> bool {
        self.redis.is_some()
    }
}

impl Guidance {
    /// Tells a controller that takes over a running server which one that is.
    pub(crate) fn set_running_server(&mut self, search: ServerSearch) {
        if let Some(redis) = &mut self.redis {
            redis.running_server = search;
        }
    }
}

impl<'s> Group<'s> {
    fn redis(self) -> Option<&'s RedisResource> {
        match self.service {
            Replicated::Redis(redis) => Some(redis),
            Replicated::Postgresql(_)
            | Replicated::Mariadb(_)
            | Replicated::Drbd(_)
            | Replicated::Script(..)
            | Replicated::Agent(_) => None,
        }
    }

    pub(super) fn redis_guidance(self, me: NodeId) -> Option<RedisGuidance> {
        let is_persistent = self.redis()?.persistent;
        let others = self.members().filter(|node| *node != me);
        let replicas = others.filter_map(|node| Some((self.copy(node).id?, self.server_address(node)?))).collect();
        let stale = self.listed().filter(|node| self.copy(*node).state == SyncState::Stale);
        let stale_replicas =
            stale.filter_map(|node| Some((self.content(node).id()?, self.server_address(node)?))).collect();
        Some(RedisGuidance {
            address: self.state.nodes.get(&me)?.address.ip(),
            is_persistent,
            replicas,
            client_addresses: client_addresses(&self.entry.definition),
            is_durable: self.is_durable(),
            stale_replicas,
            promotion: self.stored.claim.map(|claim| claim.index).zip(self.history().promoted_with),
            running_server: ServerSearch::Pending,
        })
    }

    fn server_address(self, node: NodeId) -> Option<SocketAddr> {
        Some(SocketAddr::new(self.state.nodes.get(&node)?.address.ip(), self.stored.reports.get(&node)?.port?))
    }

    fn holdings(self, node: NodeId) -> Option<Holdings> {
        self.details(node)?.redis?.data
    }

    pub(crate) fn stream_end(self, node: NodeId) -> Option<StreamEnd> {
        self.holdings(node)?.end
    }

    /// Whether the copy is the one that the log names, so that it has lost nothing that it received.
    fn is_intact(self, node: NodeId) -> bool {
        self.copy(node).state != SyncState::Stale && !self.is_replaced(node, self.content(node))
    }

    pub(super) fn was_last_primary(self, node: NodeId) -> bool {
        self.stored.claim.is_some_and(|claim| claim.node == node)
    }

    /// Whether `node` is known to have writes that `other` lacks. The last primary has every write of its time.
    pub(super) fn is_ahead(self, node: NodeId, other: NodeId) -> bool {
        let Some((end, others_end)) = self.stream_end(node).zip(self.stream_end(other)) else { return false };
        if self.was_last_primary(other) {
            return false;
        }
        if self.was_last_primary(node) {
            return !others_end.covers(end);
        }
        (end.claim, end.offset) > (others_end.claim, others_end.offset)
    }

    /// The other intact copies on nodes that are up.
    pub(super) fn intact_rivals(self, node: NodeId) -> impl Iterator<Item = NodeId> + use<'s> {
        self.members().filter(move |other| *other != node && self.is_up(*other) && self.is_intact(*other))
    }

    /// Whether `node` is known to be empty, and `other` is not.
    pub(super) fn is_emptier(self, node: NodeId, other: NodeId) -> bool {
        self.holdings(node).is_some_and(|data| !data.has_keys) && self.holdings(other).is_some_and(|data| data.has_keys)
    }

    /// Why another Redis copy is promoted instead of this one. The text follows the node's name.
    pub(super) fn redis_refusal(self, node: NodeId, content: Content) -> Option<String> {
        if self.is_replaced(node, content) {
            // R20: the other copies would replicate the empty one.
            let fuller = self.listed().find(|other| self.is_up(*other) && self.is_emptier(node, *other))?;
            return Some(format!("has restarted without data, while {} has data", self.state.name_of(fuller)));
        }
        if self.primary().is_some() {
            return None;
        }
        if let Some(why) = self.older_files_refusal(node).or_else(|| self.handover_refusal(node)) {
            return Some(why);
        }
        // R19. `may_resume` evaluates this rule for the rival; that ends, because `is_ahead` has no cycles.
        let better = self.intact_rivals(node).find(|other| self.is_ahead(*other, node) && self.may_resume(*other))?;
        Some(format!("lacks {} that {} has", self.missing_writes(node, better), self.state.name_of(better)))
    }

    pub(super) fn missing_writes(self, node: NodeId, source: NodeId) -> String {
        match self.stream_end(node).zip(self.stream_end(source)) {
            Some((own, source)) if own.history == source.history => {
                format!("the last {} of writes", byte_count(source.offset.saturating_sub(own.offset)))
            }
            Some(_) | None => "the latest writes".to_owned(),
        }
    }

    /// Whether this is a Redis copy whose own report is not in the log yet, so that R19 and R20 cannot be applied.
    pub(super) fn lacks_own_report(self, me: NodeId) -> bool {
        self.redis().is_some() && self.holdings(me).is_none()
    }

    /// How long a candidate waits for the missing reports that could still refuse it. None if no report is missing.
    pub(super) fn wait_for_rivals(self, me: NodeId) -> Option<Duration> {
        let own = self.holdings(me)?;
        let is_unknown = |other: NodeId| self.holdings(other).is_none();
        if self.is_replaced(me, self.content(me)) {
            let will_report =
                |other: NodeId| self.is_up(other) && (self.runs_copy(other) || self.members().any(|it| it == other));
            let may_overwrite = !own.has_keys && self.listed().any(|other| will_report(other) && is_unknown(other));
            return may_overwrite.then_some(KEYS_WITHIN);
        }
        if self.possibly_newer_primary(me).is_some_and(is_unknown) {
            return Some(KEYS_WITHIN);
        }
        let may_be_behind = self.stored.claim.is_some_and(|claim| claim.node != me)
            && self.intact_rivals(me).any(|other| is_unknown(other) && self.may_resume(other));
        may_be_behind.then_some(OFFSETS_WITHIN)
    }

    /// Describes the acknowledged writes that a promotion of `node` is known to lose.
    pub(crate) fn known_loss(self, node: NodeId) -> Option<String> {
        let primary = self.stored.claim?.node;
        if !self.is_ahead(primary, node) {
            return None;
        }
        Some(format!(
            "the copy on {} is promoted without {} that {} had acknowledged",
            self.state.name_of(node),
            self.missing_writes(node, primary),
            self.state.name_of(primary)
        ))
    }

    /// The record of a copy after another one's claim. An intact Redis copy stays promotable until it follows the claimant,
    /// because that claimant might come back empty from a crash before then.
    pub(crate) fn copy_after_claim(self, node: NodeId) -> Replica {
        let copy = self.copy(node);
        if self.redis().is_some() && self.is_up(node) && self.is_intact(node) && copy.id.is_some() {
            return Replica { state: SyncState::Joining, id: copy.id, ..Replica::default() };
        }
        Replica { rebuild: copy.rebuild, ..self.stale_copy(node) }
    }

    fn saving(self, node: NodeId) -> Saving {
        match self.details(node).and_then(|details| details.redis) {
            Some(redis) if self.runs_copy(node) => redis.saving,
            Some(_) | None => Saving::Works,
        }
    }

    /// Why Redis refuses writes on this node, or may do so as soon as it is promoted there.
    pub(crate) fn write_failure(self, node: NodeId) -> Option<String> {
        match self.saving(node) {
            Saving::Works => None,
            Saving::Fails if self.reported_role(node) == Role::Primary => None,
            Saving::Fails => Some(SAVE_FAILS.to_owned()),
            Saving::BlocksWrites => Some(format!("{SAVE_FAILS}, and refuses writes with MISCONF")),
        }
    }

    /// Why the primary on this node refuses every write. Unlike [`Self::write_failure`], placement ignores it.
    pub(crate) fn write_refusal(self, node: NodeId) -> Option<String> {
        let refusal = self.details(node)?.redis?.refusal?;
        (self.runs_copy(node) && self.reported_role(node) == Role::Primary).then(|| refusal.warning().what)
    }

    /// Why clients could not connect to the running Redis on this node, whatever its port.
    pub(super) fn unbound_address(self, node: NodeId) -> Option<String> {
        let address = self.details(node)?.redis?.unbound?;
        self.runs_copy(node)
            .then(|| format!("Redis does not listen on {address}; add `bind * -::*` to its file, and restart it"))
    }

    /// Why the primary could not hand over its writes in a switchover.
    pub(super) fn handover_obstacle(self, primary: NodeId) -> Option<String> {
        let is_stuck = self.redis().is_some() && self.details(primary)?.is_stuck;
        let name = self.state.name_of(primary);
        is_stuck.then(|| format!("Redis on {name} accepts no commands, so its writes cannot be handed over"))
    }

    pub(super) fn save_warning(self, node: NodeId) -> Option<Warning> {
        let remedy = "free space in its directory, or correct the cause that `pkgctl logs` shows";
        (self.saving(node) != Saving::Works).then(|| Warning::new(true, SAVE_FAILS, remedy))
    }
}
