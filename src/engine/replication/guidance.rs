//! The input that an agent derives from the state for its controller, apart from the orders of a revision.

use serde::{Deserialize, Serialize};

use super::{CopyId, Group, OtherCopy, RedisGuidance, Role, StopPlan, WalEnd, slot_name};
use crate::engine::{NodeId, Token};
use crate::package::Millis;
use crate::package::kind::PostgresqlResource;

/// The input of a controller that does not depend on a revision.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct Guidance {
    /// The current definition of a PostgreSQL database, for the keys that change without a restart.
    pub(crate) database: Option<PostgresqlResource>,
    /// Another copy could take over now.
    pub(crate) has_standby: bool,
    /// Another copy is in sync and has reported no defect. It may be starting, drained or unreachable.
    #[serde(default)]
    pub(crate) has_other_copy: bool,
    /// The physical slot that the primary keeps for this copy.
    pub(crate) slot: Option<String>,
    /// The target of the primary's link `pg_wal`.
    pub(crate) wal_directory: Option<String>,
    /// The current ownership, and whether the last primary is about to resume under it (R13).
    pub(crate) token: Option<Token>,
    pub(crate) is_resuming: bool,
    /// While resuming, the WAL end of each other running in-sync copy; `None` until that copy has reported it.
    pub(crate) standby_wal: Vec<Option<WalEnd>>,
    /// The id that the log names for this copy, and a position that it had replayed if it is in sync.
    #[serde(default)]
    pub(crate) copy: Option<CopyId>,
    #[serde(default)]
    pub(crate) floor: u64,
    #[serde(default)]
    pub(crate) stop: StopPlan,
    /// The highest recorded timeline, and whether a seed with `--accept-loss` must start one above it (R17).
    #[serde(default)]
    pub(crate) timeline: u32,
    #[serde(default)]
    pub(crate) is_timeline_abandoned: bool,
    #[serde(default)]
    pub(crate) stop_timeout: Millis,
    /// pkgctl must not stop a service that fails its health check.
    #[serde(default)]
    pub(crate) is_in_maintenance: bool,
    #[serde(default)]
    pub(crate) redis: Option<RedisGuidance>,
    /// Set if a primary has to ask its replicas for their positions.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) other_copies: Vec<OtherCopy>,
}

impl Group<'_> {
    /// `is_leaving`: this node's keeper is shutting down.
    pub(crate) fn guidance(self, me: NodeId, is_leaving: bool) -> Option<Guidance> {
        if !self.capabilities.takes_guidance {
            return None;
        }
        let resuming = self.resuming_token();
        Some(Guidance {
            database: self.postgresql_guidance(),
            has_standby: self.has_standby(me),
            has_other_copy: self.has_other_copy(me),
            slot: self.slot_on_primary(me),
            wal_directory: self.primary_details().and_then(|primary| primary.wal_directory.clone()),
            token: self.token(),
            is_resuming: resuming.is_some(),
            standby_wal: resuming.map_or_default(|token| self.standby_wal(me, token)),
            copy: self.copy(me).id,
            floor: self.stored.floor,
            stop: self.stop_plan(me, is_leaving),
            timeline: self.history().timeline,
            is_timeline_abandoned: self.history().is_timeline_abandoned,
            stop_timeout: self.entry.definition.replicated()?.0.stop_timeout,
            is_in_maintenance: self.is_in_maintenance(),
            redis: self.redis_guidance(me),
            other_copies: self.copies_to_ask(me),
        })
    }

    /// The current ownership, if its owner was the last primary and has yet to become the primary again.
    fn resuming_token(self) -> Option<Token> {
        if self.primary().is_some() {
            return None;
        }
        let last_primary = self.stored.claim?.node;
        let owner = self.entry.owner.as_ref()?;
        (owner.node == last_primary).then_some(owner.token)
    }

    /// The WAL end of each other running in-sync copy. One that was read under an earlier ownership counts as not reported.
    fn standby_wal(self, me: NodeId, token: Token) -> Vec<Option<WalEnd>> {
        self.in_sync()
            .filter(|node| *node != me && self.is_up(*node) && self.obstacle(*node).is_none())
            .filter_map(|node| self.details(node))
            .map(|details| details.wal_end.filter(|end| end.token == token))
            .collect()
    }

    fn is_in_maintenance(self) -> bool {
        self.state.maintenance.of(self.entry.name()).is_some()
    }

    fn has_standby(self, me: NodeId) -> bool {
        // Nothing fails over during maintenance.
        if self.is_in_maintenance() {
            return false;
        }
        self.members().any(|node| node != me && self.is_ready_standby(node))
    }

    fn is_ready_standby(self, node: NodeId) -> bool {
        let is_promotable = self.view(node).is_some_and(|copy| copy.promotable && copy.role == Role::Replica);
        is_promotable && !self.state.drained.contains_key(&node)
    }

    pub(super) fn has_other_copy(self, me: NodeId) -> bool {
        self.in_sync().any(|node| node != me && self.obstacle(node).is_none())
    }

    fn slot_on_primary(self, me: NodeId) -> Option<String> {
        let name = slot_name(self.copy(me).id?);
        self.primary_details()?.slots.contains(&name).then_some(name)
    }
}
