//! Only a complete Redis copy is promoted (R22, R23). A failover then loses at most the last seconds of writes.
//!
//! - The last primary is complete. After a crash it still is, if it has loaded its append-only file.
//! - A replica is complete while it keeps up with the primary. The primary records that with `Join` and `Drop`, so its own
//!   failure disqualifies no replica.
//! - A replica that has restarted after a crash, or that reports a [`Gap`], is not complete.
//!
//! The rules need the reports of a controller of 0.8.0, which makes them only from level 8 on, and not for a cache.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::engine::model::state::Eligibility;
use crate::engine::replication::{Change, CopyId, Group, Positions, Role, SyncState, Warning};
use crate::engine::scheduling::placement::{no_link, no_ping};
use crate::engine::{Feature, LogIndex, NodeId, VoterTime};

/// A replica must acknowledge the primary's offset within this time. It is measured against one offset after the other, so a
/// complete replica lacks at most the writes of twice this time.
const ACKNOWLEDGED_WITHIN: Duration = Duration::from_secs(5);
/// A longer pause between two readings is a stall of the primary, which is not held against its replicas.
const READING_INTERVAL_MAX: Duration = Duration::from_secs(1);

/// Why a replica lacks writes, whatever its offset says.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Gap {
    /// A full resynchronization, which discards the data, has begun and has not succeeded.
    Resynchronization,
    /// It could not execute a command of the primary.
    SkippedCommand,
}

impl Gap {
    /// The text follows the node's name.
    fn describe(self) -> &'static str {
        match self {
            Self::Resynchronization => "has not finished a full resynchronization",
            Self::SkippedCommand => "has skipped a command of the primary",
        }
    }
}

/// What a primary's readings have shown of its replicas.
#[derive(Clone, Debug, Default)]
pub(in crate::engine::replication) struct Acknowledgements {
    replicas: BTreeMap<CopyId, Pursuit>,
    /// The number and the time of the latest reading.
    latest: Option<(u64, VoterTime)>,
}

/// A replica's progress towards an earlier offset of the primary.
#[derive(Clone, Copy, Debug)]
struct Pursuit {
    goal: u64,
    waited: Duration,
    /// Whether it has reached the previous goal in time.
    was_in_time: bool,
}

impl Pursuit {
    fn is_overdue(self) -> bool {
        self.waited >= ACKNOWLEDGED_WITHIN
    }
}

impl Acknowledgements {
    /// Evaluates the reading with this number, unless it is known.
    pub(in crate::engine::replication) fn record(
        &mut self,
        group: Group<'_>,
        reading: u64,
        positions: &Positions,
        now: VoterTime,
    ) {
        let elapsed = match self.latest {
            Some((latest, _)) if latest == reading => return,
            Some((_, at)) => now.since(at).min(READING_INTERVAL_MAX),
            None => Duration::ZERO,
        };
        self.latest = Some((reading, now));
        let copies: Vec<CopyId> = group.listed().filter_map(|node| group.content(node).id()).collect();
        self.replicas.retain(|id, _| copies.contains(id));
        let first = Pursuit { goal: positions.current, waited: Duration::ZERO, was_in_time: false };
        for id in copies {
            let pursuit = self.replicas.entry(id).or_insert(first);
            match positions.followers.get(&id) {
                Some(follower) if follower.flushed >= pursuit.goal => {
                    *pursuit = Pursuit { was_in_time: !pursuit.is_overdue(), ..first };
                }
                // It has closed its connection, so waiting would only add to the writes that it lacks.
                None if pursuit.was_in_time => pursuit.waited = ACKNOWLEDGED_WITHIN,
                Some(_) | None => pursuit.waited += elapsed,
            }
        }
    }

    /// The entry that is due for the replica on `node`.
    pub(in crate::engine::replication) fn change(&self, group: Group<'_>, node: NodeId) -> Option<Change> {
        let copy = group.content(node).id()?;
        let pursuit = *self.replicas.get(&copy)?;
        if group.copy(node).state != SyncState::Stale {
            let why = match group.gap(node) {
                Some(gap) => format!("it {}", gap.describe()),
                None if pursuit.is_overdue() => "its link is broken, or it does not keep up".to_owned(),
                None => return None,
            };
            return Some(Change::Drop { node, is_unfit: true, why });
        }
        let is_running = group.is_up(node) && group.runs_copy(node) && !group.is_going_down(node);
        let is_following = group.stored.reports.get(&node)?.is_following;
        let has_caught_up = pursuit.was_in_time && !pursuit.is_overdue() && group.gap(node).is_none();
        let following = group.primary()?.index;
        (is_running && is_following && has_caught_up).then_some(Change::Join {
            node,
            copy,
            following,
            rebuilt: LogIndex(0),
        })
    }
}

impl Group<'_> {
    /// Whether the package's Redis servers are to be started with an append-only file, and under these rules.
    pub(crate) fn is_durable(self) -> bool {
        self.state.supports(Feature::CompleteCopies) && self.redis().is_some_and(|redis| !redis.cache)
    }

    /// Whether the running primary decides which replicas are complete.
    pub(in crate::engine::replication) fn tracks_replicas(self) -> bool {
        self.is_durable() && self.primary().is_some_and(|claim| self.appends(claim.node).is_some())
    }

    /// Whether the server writes an append-only file. None if it was not started under these rules.
    pub(crate) fn appends(self, node: NodeId) -> Option<bool> {
        self.details(node)?.redis?.appends
    }

    pub(in crate::engine::replication) fn gap(self, node: NodeId) -> Option<Gap> {
        self.details(node)?.redis?.gap
    }

    /// Whether a report of this node describes the running primary, and not a server that has replaced it.
    pub(crate) fn is_leading(self, node: NodeId) -> bool {
        self.primary().is_some_and(|claim| claim.node == node) && !self.is_replaced(node, self.content(node))
    }

    /// R22. An operator's seed overrides it. The text follows the node's name.
    pub(in crate::engine::replication) fn gap_refusal(self, node: NodeId) -> Option<String> {
        self.stored.claim?;
        Some(self.gap(node)?.describe().to_owned())
    }

    /// R23: why a copy that has restarted after a crash does not succeed a primary with an append-only file.
    pub(in crate::engine::replication) fn recovery_refusal(self, node: NodeId) -> Option<String> {
        let why = if !self.was_last_primary(node) {
            "has restarted, and may lack writes"
        } else if self.intact_rivals(node).any(|other| !self.is_recovered(other) && self.may_resume(other)) {
            // A power loss drops the end of the file.
            "has restarted, so a replica that has kept running is preferred"
        } else if self.details(node)?.redis.is_some_and(|redis| redis.data.is_some() && !redis.is_recovered) {
            "has restarted without its append-only file"
        } else {
            return None;
        };
        Some(why.to_owned())
    }

    /// Whether the server has loaded all of its predecessor's data, and has neither led nor followed since.
    fn is_recovered(self, node: NodeId) -> bool {
        self.details(node).and_then(|details| details.redis).is_some_and(|redis| redis.is_recovered)
    }

    /// The last primary, if `node` has restarted too, and may have stopped before that primary's last writes (R23).
    pub(in crate::engine::replication) fn possibly_newer_primary(self, node: NodeId) -> Option<NodeId> {
        let primary = self.stored.claim?.node;
        (primary != node && self.history().is_durable && self.is_recovered(node)).then_some(primary)
    }

    /// R23: why a replica that has restarted after a graceful stop does not succeed a primary that has crashed.
    pub(in crate::engine::replication) fn older_files_refusal(self, node: NodeId) -> Option<String> {
        let primary = self.possibly_newer_primary(node)?;
        let has_returned = self.is_up(primary) && self.is_replaced(primary, self.content(primary));
        (has_returned && self.is_recovered(primary))
            .then(|| format!("has restarted, and may have older files than {}", self.state.name_of(primary)))
    }

    /// R22: why a replica does not succeed a healthy primary that has stopped with more. It has had the time to catch up.
    pub(in crate::engine::replication) fn handover_refusal(self, node: NodeId) -> Option<String> {
        let primary = self.stored.claim?.node;
        if !self.history().is_durable || !self.is_ahead(primary, node) || self.has_failed(primary) {
            return None;
        }
        Some(format!("lacks {} that {} has", self.missing_writes(node, primary), self.state.name_of(primary)))
    }

    /// Whether the package has left this node because of a failure, which disqualifies no replica.
    fn has_failed(self, node: NodeId) -> bool {
        let eligibility = self.state.nodes.get(&node).and_then(|node| self.entry.eligibility.get(&node.name));
        (matches!(eligibility, Some(Eligibility::Failed { .. })) && !self.history().was_stopped)
            || no_link(self.state, self.entry, node).or_else(|| no_ping(self.state, self.entry, node)).is_some()
    }

    /// Whether `node` runs the primary, and no replica could succeed it.
    pub(crate) fn is_only_complete_copy(self, node: NodeId) -> bool {
        let is_leaving = |other: NodeId| !self.is_up(other) || self.state.has_announced_shutdown(other);
        self.tracks_replicas()
            && self.is_leading(node)
            && self.listed().count() > 1
            && self.members().all(|other| other == node || is_leaving(other) || self.obstacle(other).is_some())
    }

    /// The running servers that have all of the data, the primary first. One of them must have saved it before they all stop.
    pub(crate) fn complete_servers(self) -> Vec<NodeId> {
        let is_running = |node: &NodeId| self.is_up(*node) && self.runs_copy(*node);
        // Between the steps of a switchover, no primary runs.
        let primary = self.stored.claim.map(|claim| claim.node).filter(is_running);
        let Some(primary) = primary else { return Vec::new() };
        let replicas = self.members().filter(|node| *node != primary && self.obstacle(*node).is_none());
        std::iter::once(primary).chain(replicas.filter(is_running)).collect()
    }

    /// A pair cannot record a broken link while its nodes are partitioned, so the replica of a takeover may lack any writes.
    pub(crate) fn possible_loss(self, node: NodeId) -> Option<String> {
        let primary = self.stored.claim?.node;
        if !self.is_durable() || !self.state.two_node.on || primary == node || self.is_up(primary) {
            return None;
        }
        let primary = self.state.name_of(primary);
        Some(format!(
            "the copy on {} may lack writes that {primary} had acknowledged; {primary} keeps its files when it returns",
            self.state.name_of(node)
        ))
    }

    /// A gap that does not close without an operator.
    pub(in crate::engine::replication) fn gap_warning(self, node: NodeId) -> Option<Warning> {
        if self.gap(node)? != Gap::SkippedCommand {
            return None;
        }
        let remedy = "give it the primary's version, modules and `databases`, and restart it, which resynchronizes it";
        Some(Warning::new(true, format!("the replica {}", Gap::SkippedCommand.describe()), remedy))
    }

    /// Explains a server that was started before the upgrade, or as a cache.
    pub(in crate::engine::replication) fn unprotected_warning(self, node: NodeId) -> Option<Warning> {
        if !self.is_durable() || self.reported_role(node) == Role::Stopped || self.appends(node).is_some() {
            return None;
        }
        let what =
            "the server was started before pkgctl 0.8.0 protected its data, so a failure can lose older writes too";
        Some(Warning::new(false, what, format!("run `pkgctl restart {}`", self.entry.definition.name)))
    }
}
