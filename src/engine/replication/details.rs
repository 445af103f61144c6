//! The details that a PostgreSQL, MariaDB or Redis controller reports: its configuration, slots and findings. Stored from level 4 on.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{ConfigurationFiles, CopyId, Group, RedisDetails, Warning};
use crate::engine::{Feature, Level, NodeId, Token};

/// The physical slots that pkgctl creates begin with this.
pub(crate) const SLOT_PREFIX: &str = "pkgctl_";

/// The end of a copy's WAL, read during the ownership `token`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct WalEnd {
    pub token: Token,
    pub timeline: u32,
    pub position: u64,
}

/// The part of a copy's report that [`super::CopyReport`] lacks.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
#[non_exhaustive]
pub struct Details {
    /// The checksum of the package's `settings` and `hba` that the server has loaded.
    pub(crate) configuration: u32,
    pub(crate) pending_restart: Vec<String>,
    /// Replay or the disk makes no progress, or Redis accepts no commands from its controller.
    pub(crate) is_stuck: bool,
    /// Checksums of the settings and files that should be equal on all copies. Defaults are omitted.
    pub(crate) fingerprints: BTreeMap<String, u32>,
    /// The usable permanent slots of a primary, or the synchronized slots of a replica.
    pub(crate) slots: Vec<String>,
    pub(crate) wal_directory: Option<String>,
    pub(crate) wal_end: Option<WalEnd>,
    pub(crate) warnings: Vec<Warning>,
    /// The timeline on which the copy was last a primary. This and the following fields need level 5.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) timeline: Option<u32>,
    /// The copy is kept stopped, because a server that pkgctl did not start has committed to it (R16).
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) has_outside_writes: bool,
    /// The server runs with an overwritten file.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_overwritten: bool,
    /// Former data directories with commits that the primary lacks.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) kept: Vec<String>,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) shortfalls: Vec<Shortfall>,
    /// Set for a Redis copy, which needs level 7.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) redis: Option<RedisDetails>,
    /// Set once a server whose configuration lies outside its data directory has been examined. It needs level 7.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) files: Option<ConfigurationFiles>,
    /// The directories in which a Redis copy has kept its files (R24). Only a controller at level 8 reports any.
    #[serde(skip_serializing_if = "Vec::is_empty")]
    pub(crate) kept_files: Vec<String>,
}

/// A reason why a complete copy could not serve clients. It never changes the in-sync set.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Shortfall {
    /// The filesystem of this directory is nearly full.
    Space { directory: String },
    /// A database that allows connections has refused one.
    Connection { database: String, error: String },
}

impl Details {
    /// Omits the fields that a member at `level` would not store.
    pub(crate) fn at_level(mut self, level: Level) -> Self {
        if let Some(redis) = &mut self.redis
            && !level.supports(Feature::ClientAccess)
        {
            redis.unbound = None;
        }
        if let Some(redis) = &mut self.redis
            && !level.supports(Feature::WriteRefusals)
        {
            redis.refusal = None;
        }
        if !level.supports(Feature::ConfigurationFiles) {
            self.files = None;
        }
        if level.supports(Feature::ExtendedReplicaDetails) {
            return self;
        }
        Self {
            timeline: None,
            has_outside_writes: false,
            is_overwritten: false,
            kept: Vec::new(),
            shortfalls: Vec::new(),
            ..self
        }
    }
}

pub(crate) fn slot_name(copy: CopyId) -> String {
    format!("{SLOT_PREFIX}{:016x}", copy.0)
}

impl<'s> Group<'s> {
    pub(crate) fn is_follower(self, node: NodeId) -> bool {
        self.state.nodes.get(&node).is_some_and(|node| self.capabilities.followers.contains(&node.name))
    }

    pub(crate) fn details(self, node: NodeId) -> Option<&'s Details> {
        self.state.copy_details.get(self.entry.name())?.get(&node)
    }

    pub(super) fn primary_details(self) -> Option<&'s Details> {
        self.details(self.primary()?.node)
    }

    pub(crate) fn is_overwritten(self, node: NodeId) -> bool {
        self.details(node).is_some_and(|details| details.is_overwritten)
    }

    /// Whether the primary on this node would wait for a replica instead of starting again.
    pub(crate) fn would_stay_stopped(self, node: NodeId) -> bool {
        self.is_overwritten(node) && self.has_other_copy(node)
    }
}
