//! What the controller of a copy reports to its agent.
//!
//! A controller outlives the agent's upgrade, so these types may only gain fields that have defaults.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use super::{CopyId, Orders};
use crate::engine::{LogIndex, Token};

/// The current state of a copy.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Observation {
    pub role: Role,
    pub content: Content,
    /// The port on which it serves replicas, if the driver knows it.
    pub port: Option<u16>,
    /// A server that pkgctl did not start is using the data.
    pub is_in_use: bool,
    /// The controller waits for the agent to search for such a server.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub needs_search: bool,
    /// Set while the kernel would kill the service at the end of the lease.
    pub binding: Option<Binding>,
    /// The claim whose primary the copy follows and has nearly caught up with.
    pub following: Option<LogIndex>,
    /// The copy cannot follow a primary that it can reach.
    pub needs_rebuild: bool,
    /// The last rebuild that was carried out.
    pub rebuilt: LogIndex,
    /// Set on a primary once the wait set of a revision is in force (R6).
    pub barrier: Option<Barrier>,
    /// None if the service did not answer.
    pub positions: Option<Positions>,
    /// Counts a primary's readings of `positions`, which remain unchanged while the service hangs.
    pub readings: u64,
    /// A long operation in progress, such as `cloning n1: 40%`.
    pub activity: Option<String>,
    /// Why the last attempt to make progress failed.
    pub problem: Option<String>,
    /// Set while the controller's own health check fails.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub failed_checks: Option<FailedChecks>,
}

/// Consecutive failures of a health check.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct FailedChecks {
    /// Stops at the check's `failures`.
    pub count: u32,
    /// The error of the latest.
    pub why: String,
}

/// The replication role of a service.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Role {
    /// It is not running, or not ready.
    #[default]
    Stopped,
    /// It accepts no writes.
    Replica,
    /// It is being promoted or demoted.
    Changing,
    /// It accepts writes.
    Primary,
}

/// What is on a node's disk.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Content {
    /// Not inspected yet.
    #[default]
    Unknown,
    Empty,
    /// Files that are not a usable copy.
    Damaged,
    /// A copy of `dataset`. It has no `id` until pkgctl has taken it over.
    Data {
        dataset: u64,
        id: Option<CopyId>,
    },
}

impl Content {
    /// The id of the copy, if it has one.
    pub fn id(self) -> Option<CopyId> {
        if let Self::Data { id, .. } = self { id } else { None }
    }

    /// Whether it is a copy of the package's dataset.
    pub(crate) fn belongs_to(self, orders: &Orders) -> bool {
        matches!(self, Self::Data { dataset, .. } if orders.dataset == Some(dataset))
    }
}

/// One tie between a copy and the lease of an ownership. A restart in place makes a new one.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Binding {
    /// The ownership.
    pub token: Token,
    /// Unique within the ownership.
    pub id: u64,
}

/// A position that was read after a wait set came into force.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Barrier {
    /// The revision of the wait set.
    pub revision: LogIndex,
    /// Every write that did not wait for that set is at or below it.
    pub position: u64,
}

/// Positions in the service's log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub struct Positions {
    /// What a primary has flushed, or a replica has replayed.
    pub current: u64,
    /// On a primary, a position that its own recovery is certain to reach.
    pub recoverable: u64,
    /// A replica has replayed everything that it has.
    pub is_replay_idle: bool,
    /// The connected members of a primary's wait set.
    pub followers: BTreeMap<CopyId, Follower>,
}

/// What a replica has confirmed to the primary.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Follower {
    /// Durable on the replica.
    pub flushed: u64,
    /// Visible on the replica.
    pub replayed: u64,
}

/// The part of an observation that is stored in the log.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct CopyReport {
    pub role: Role,
    pub content: Content,
    /// The port on which it serves replicas.
    pub port: Option<u16>,
    /// It follows a primary.
    pub is_following: bool,
    /// A long operation in progress.
    pub activity: Option<String>,
    /// Why it makes no progress.
    pub problem: Option<String>,
}

impl Observation {
    /// Stores a new reading of a primary's positions.
    pub fn record(&mut self, positions: Positions) {
        (self.positions, self.readings) = (Some(positions), self.readings + 1);
    }

    /// The followers that have flushed the barrier.
    pub(crate) fn past_barrier(&self) -> Vec<CopyId> {
        let (Some(barrier), Some(positions)) = (self.barrier, &self.positions) else { return Vec::new() };
        positions.followers.iter().filter(|(_, it)| it.flushed >= barrier.position).map(|(id, _)| *id).collect()
    }

    /// Whether the agent should learn of this at once. Positions change all the time, and wait for the next poll.
    pub fn is_news(&self, known: &Self) -> bool {
        let steady = |it: &Self| {
            (Self { positions: None, readings: 0, ..it.clone() }, it.positions.is_some(), it.past_barrier())
        };
        steady(self) != steady(known)
    }
}
