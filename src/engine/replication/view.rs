//! The status of each copy, as the CLI, the web UI and the metrics show it.

use serde::{Deserialize, Serialize};

use super::{Content, Group, Role, SyncState};
use crate::engine::{NodeId, State};
use crate::package::kind::ReplicationMode;
use crate::package::{NodeName, PackageName};

/// One copy of a replicated resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ReplicaView {
    /// The package.
    pub package: PackageName,
    /// The node.
    pub node: NodeName,
    /// `primary`, `replica` or `stopped`.
    pub role: Role,
    /// How current its data is.
    pub status: ReplicaStatus,
    /// Whether its data permits a failover to it.
    pub promotable: bool,
    /// How far its replay is behind the primary, measured every 10 s.
    pub lag_bytes: Option<u64>,
    /// A long operation in progress.
    pub activity: Option<String>,
    /// Why it makes no progress, with the remedy.
    pub problem: Option<String>,
}

/// How current a copy is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ReplicaStatus {
    /// It has every acknowledged write.
    InSync,
    /// It is the source of asynchronous replication, or was the last one.
    Source,
    /// It replicates asynchronously, and may lack writes.
    Following,
    /// It is about to be in sync.
    Joining,
    /// It may lack any number of writes.
    Stale,
    /// It holds data that does not derive from the seed.
    Foreign,
    /// It holds no data.
    Empty,
    /// No copy has been chosen as the origin yet.
    Unseeded,
}

impl ReplicaStatus {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::InSync => "in sync",
            Self::Source => "source",
            Self::Following => "following",
            Self::Joining => "joining",
            Self::Stale => "stale",
            Self::Foreign => "foreign",
            Self::Empty => "empty",
            Self::Unseeded => "unseeded",
        }
    }
}

impl Role {
    pub(crate) fn word(self) -> &'static str {
        match self {
            Self::Stopped => "stopped",
            Self::Replica => "replica",
            Self::Changing => "changing",
            Self::Primary => "primary",
        }
    }
}

impl ReplicaView {
    /// The lag with its unit.
    pub(crate) fn lag(&self) -> Option<String> {
        Some(match self.lag_bytes? {
            bytes @ ..10_000 => format!("{bytes} B"),
            bytes @ ..10_000_000 => format!("{} kB", bytes / 1000),
            bytes => format!("{} MB", bytes / 1_000_000),
        })
    }

    /// The problem, or else the activity.
    pub(crate) fn detail(&self) -> Option<&str> {
        self.problem.as_deref().or(self.activity.as_deref())
    }

    /// Everything in one phrase, such as `replica, in sync, lag 0 B`.
    pub(crate) fn summary(&self) -> String {
        let lag = self.lag().map(|lag| format!(", lag {lag}")).unwrap_or_default();
        let detail = self.detail().map(|detail| format!("; {detail}")).unwrap_or_default();
        format!("{}, {}{lag}{detail}", self.role.word(), self.status.word())
    }
}

/// The copies of all packages.
pub(crate) fn replicas(state: &State) -> Vec<ReplicaView> {
    let groups = state.packages.values().filter_map(|entry| Group::of(state, entry));
    groups.flat_map(|group| group.listed().filter_map(move |node| group.view(node))).collect()
}

impl Group<'_> {
    pub(crate) fn view(self, id: NodeId) -> Option<ReplicaView> {
        let (package, node) = (self.entry.definition.name.clone(), self.state.nodes.get(&id)?.name.clone());
        let (copy, content) = (self.copy(id), self.content(id));
        let report = self.stored.reports.get(&id).filter(|_| self.runs_copy(id));
        let is_being_replaced = copy.rebuild.is_some_and(|rebuild| rebuild.replace);
        let status = match (copy.state, self.mode) {
            // DRBD has no usable data during a resynchronization.
            _ if content == Content::Empty && (self.manages_files || !self.stored.copies.contains_key(&id)) => {
                ReplicaStatus::Empty
            }
            _ if !self.is_seeded() => ReplicaStatus::Unseeded,
            _ if self.is_foreign(id, content) && !is_being_replaced => ReplicaStatus::Foreign,
            _ if self.is_replaced(id, content) => ReplicaStatus::Stale,
            (SyncState::Stale, _) => ReplicaStatus::Stale,
            (SyncState::Joining, ReplicationMode::Sync) => ReplicaStatus::Joining,
            (SyncState::InSync, ReplicationMode::Sync) => ReplicaStatus::InSync,
            (SyncState::Joining, ReplicationMode::Async) => ReplicaStatus::Following,
            (SyncState::InSync, ReplicationMode::Async) => ReplicaStatus::Source,
        };
        let role = match report.map(|report| report.role).unwrap_or_default() {
            Role::Primary if self.primary().is_none_or(|claim| claim.node != id) => Role::Stopped,
            role => role,
        };
        let problem = match status {
            ReplicaStatus::Foreign => Some(format!(
                "this copy holds data unrelated to the primary's; `pkgctl replica rebuild {package} --node {node}` \
                 replaces it with a clone of the primary"
            )),
            _ if !self.is_up(id) => Some("the node is down".to_owned()),
            _ => report.and_then(|report| report.problem.clone()),
        };
        Some(ReplicaView {
            role,
            status,
            promotable: self.obstacle(id).is_none(),
            lag_bytes: copy.lag.filter(|_| self.primary().is_some()),
            activity: report.and_then(|report| report.activity.clone()),
            problem,
            package,
            node,
        })
    }
}
