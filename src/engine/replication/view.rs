//! The status of each copy, as the CLI, the web UI and the metrics show it.

use serde::{Deserialize, Serialize};

use super::{Content, FileComparison, Group, Role, SyncState, Warning};
use crate::engine::{NodeId, State};
use crate::package::kind::ReplicationMode;
use crate::package::{NodeName, PackageName};

/// One copy of a replicated resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub(crate) struct ReplicaView {
    pub package: PackageName,
    pub node: NodeName,
    /// `primary`, `replica` or `stopped`.
    pub role: Role,
    /// How current its data is.
    pub status: ReplicaStatus,
    /// Whether its data permits a failover to it.
    pub promotable: bool,
    /// How far its replay is behind the primary, including WAL that it has not received.
    pub lag_bytes: Option<u64>,
    /// A long operation in progress.
    pub activity: Option<String>,
    /// Why it makes no progress, with the remedy.
    pub problem: Option<String>,
    /// It is meant to replicate asynchronously: it is listed in `followers`, or another MariaDB replica is in sync.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub follower: bool,
    /// Its replay or its disk makes no progress.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub stuck: bool,
    /// Its server has not loaded the package's current `settings` and `hba`.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub pending_reload: bool,
    /// Changed settings that take effect at the next restart.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub pending_restart: Vec<String>,
    /// The primary's replication slots that would not survive a failover to this copy.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub lost_slots: Vec<String>,
    /// Risks that `doctor` reports.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub warnings: Vec<Warning>,
    /// The directories in which a Redis copy has kept data that a primary may have lacked, the oldest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub kept: Vec<String>,
    /// Set for a PostgreSQL replica whose configuration lies outside its data directory.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) configuration_files: Option<FileComparison>,
}

/// How current a copy is.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum ReplicaStatus {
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
        self.lag_bytes.map(byte_count)
    }

    /// Whether it can take over or, as a follower, replicates.
    pub(crate) fn is_ready(&self) -> bool {
        self.promotable || (self.follower && self.status == ReplicaStatus::Following)
    }

    pub(crate) fn slot_warning(&self) -> Option<Warning> {
        let what = format!(
            "these replication slots do not survive a failover or move to this node: {}",
            self.lost_slots.join(", ")
        );
        let remedy = "from PostgreSQL 17 on, create logical slots with failover = true and let their consumers advance \
                      them; recreate other slots afterwards";
        (!self.lost_slots.is_empty()).then(|| Warning::new(false, what, remedy))
    }

    pub(crate) fn status_word(&self) -> &'static str {
        if self.stuck { "stuck" } else { self.status.word() }
    }

    /// The problem, or else the activity or the pending restart.
    pub(crate) fn detail(&self) -> Option<String> {
        let names = Some(self.pending_restart.join(", ")).filter(|names| !names.is_empty());
        self.problem.clone().or(self.activity.clone()).or(names.map(|names| format!("restart pending for {names}")))
    }

    /// Everything in one phrase, such as `replica, in sync, lag 0 B`.
    pub(crate) fn summary(&self) -> String {
        let lag = self.lag().map_or_default(|lag| format!(", lag {lag}"));
        let detail = self.detail().map_or_default(|detail| format!("; {detail}"));
        format!("{}, {}{lag}{detail}", self.role.word(), self.status_word())
    }
}

/// A size with its unit.
pub(super) fn byte_count(bytes: u64) -> String {
    match bytes {
        ..10_000 => format!("{bytes} B"),
        10_000..10_000_000 => format!("{} kB", bytes / 1000),
        10_000_000.. => format!("{} MB", bytes / 1_000_000),
    }
}

/// The copies of all packages.
pub(crate) fn replicas(state: &State) -> Vec<ReplicaView> {
    let groups = state.packages.values().filter_map(|entry| Group::of(state, entry));
    groups.flat_map(|group| group.listed().filter_map(move |node| group.view(node))).collect()
}

impl Group<'_> {
    pub(crate) fn view(self, id: NodeId) -> Option<ReplicaView> {
        let package = self.entry.name().clone();
        let node = self.state.nodes.get(&id)?.name.clone();
        let copy = self.copy(id);
        let content = self.content(id);
        let report = if self.runs_copy(id) { self.stored.reports.get(&id) } else { None };
        let is_being_replaced = copy.rebuild.is_some_and(|rebuild| rebuild.replace);
        let status = match (copy.state, self.capabilities.mode) {
            // DRBD has no usable data during a resynchronization.
            _ if content == Content::Empty
                && (self.capabilities.manages_files || !self.stored.copies.contains_key(&id)) =>
            {
                ReplicaStatus::Empty
            }
            _ if self.was_stale(id) || self.has_outside_writes(id) => ReplicaStatus::Stale,
            _ if !self.is_seeded() => ReplicaStatus::Unseeded,
            _ if self.is_foreign(id, content) && !is_being_replaced => ReplicaStatus::Foreign,
            _ if self.is_replaced(id, content) || self.gap_refusal(id).is_some() => ReplicaStatus::Stale,
            (SyncState::Stale, _) if self.is_follower(id) && report.is_some_and(|it| it.is_following) => {
                ReplicaStatus::Following
            }
            _ if self.is_spare(id) => ReplicaStatus::Following,
            (SyncState::Stale, _) => ReplicaStatus::Stale,
            (SyncState::Joining, ReplicationMode::Sync) => ReplicaStatus::Joining,
            (SyncState::InSync, ReplicationMode::Sync) => ReplicaStatus::InSync,
            (SyncState::Joining, ReplicationMode::Async) if self.broken_link(id).is_some() => ReplicaStatus::Stale,
            (SyncState::Joining, ReplicationMode::Async) => ReplicaStatus::Following,
            (SyncState::InSync, ReplicationMode::Async) => ReplicaStatus::Source,
        };
        let role = match report.map_or_default(|report| report.role) {
            Role::Primary if self.primary().is_none_or(|claim| claim.node != id) => Role::Stopped,
            role => role,
        };
        let problem = match status {
            ReplicaStatus::Foreign if self.may_be_standby(id) => Some(format!(
                "this is a copy of the primary's database that pkgctl has not made; keep it with `pkgctl replica adopt \
                 {package} --node {node}`, or replace it with `pkgctl replica rebuild {package} --node {node}`"
            )),
            ReplicaStatus::Foreign => Some(format!(
                "this copy holds data unrelated to the primary's; `pkgctl replica rebuild {package} --node {node}` \
                 replaces it with a clone of the primary"
            )),
            _ if !self.is_up(id) => Some("the node is down".to_owned()),
            _ => report.and_then(|report| report.problem.clone()),
        };
        let details = report.and(self.details(id));
        let stuck = details.is_some_and(|details| details.is_stuck);
        let loaded = details.map_or(0, |details| details.configuration);
        let mut warnings = Vec::new();
        if report.is_some() {
            warnings.extend(self.warnings(id));
            warnings.extend(self.unprotected_warning(id));
        }
        Some(ReplicaView {
            stuck,
            follower: self.is_follower(id) || self.is_spare(id),
            pending_reload: role != Role::Stopped
                && self.service.configuration_checksum().is_some_and(|wanted| wanted != loaded),
            pending_restart: details.map_or_default(|details| details.pending_restart.clone()),
            lost_slots: self.lost_slots(id),
            warnings,
            kept: self.details(id).map_or_default(|details| details.kept_files.clone()),
            configuration_files: self.compare_files(id),
            role,
            status,
            promotable: self.obstacle(id).is_none() && !stuck,
            lag_bytes: if self.primary().is_some() { copy.lag } else { None },
            activity: report.and_then(|report| report.activity.clone()),
            problem,
            package,
            node,
        })
    }
}
