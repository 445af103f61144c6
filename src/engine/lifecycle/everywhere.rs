//! The health of every-node resources, which run on all of a package's nodes regardless of its owner. Each node reports
//! its own, and placement prefers the healthy nodes.

use serde::{Deserialize, Serialize};

use crate::engine::apply::clip;
use crate::engine::lifecycle::rollout::Target;
use crate::engine::model::command::RESOURCES_MAX;
use crate::engine::model::state::{Desired, PackageEntry, ResourceReport, ResourceState};
use crate::engine::reporting::marker::Marker;
use crate::engine::{NodeId, State, WallMillis};
use crate::package::{Millis, On, Resource};

/// The health of a package's every-node resources on one node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum LocalHealth {
    /// Starting for the first time, so the health is not known yet.
    #[serde(rename = "coming")]
    Starting,
    /// All resources are up and stable.
    #[serde(rename = "well")]
    Healthy,
    /// At least one resource is down or not yet stable.
    #[serde(rename = "ill")]
    Unhealthy,
}

/// A node's report on its every-node resources.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct LocalReport {
    pub condition: LocalHealth,
    /// When the condition last changed.
    pub since: WallMillis,
    /// Each resource, in start order.
    pub resources: Vec<ResourceReport>,
    /// A description of the latest change.
    pub note: String,
}

impl LocalReport {
    /// Keeps the first cause of a failure, instead of later errors from the stop.
    pub(crate) fn keeping_the_cause(self, before: Option<&Self>) -> Self {
        let cause = before
            .filter(|before| before.condition == LocalHealth::Unhealthy && self.condition == LocalHealth::Unhealthy);
        Self { note: cause.map_or(self.note, |before| before.note.clone()), ..self }
    }

    /// Merges a new report with the previous one and truncates its strings. Only the first start is `Starting`; a later
    /// one counts as `Unhealthy`.
    pub fn after(before: Option<&Self>, reported: &Self) -> Self {
        let condition = match (before.map(|report| report.condition), reported.condition) {
            (None | Some(LocalHealth::Starting), condition) => condition,
            (Some(_), LocalHealth::Starting) => LocalHealth::Unhealthy,
            (Some(_), condition @ (LocalHealth::Healthy | LocalHealth::Unhealthy)) => condition,
        };
        let resources = reported.resources.iter().take(RESOURCES_MAX);
        Self {
            condition,
            since: before.filter(|report| report.condition == condition).map_or(reported.since, |report| report.since),
            resources: resources.map(|r| ResourceReport { detail: clip(&r.detail), ..r.clone() }).collect(),
            note: clip(&reported.note),
        }
    }

    fn are_all_up(&self) -> bool {
        !self.resources.is_empty() && self.resources.iter().all(|resource| resource.state == ResourceState::Up)
    }

    /// Whether the reports are equal apart from their timestamps.
    pub(crate) fn is_like(&self, other: &Self) -> bool {
        (self.condition, &self.resources, &self.note) == (other.condition, &other.resources, &other.note)
    }
}

/// The health of the package's every-node resources on `node`; `None` if it has none.
pub fn condition(entry: &PackageEntry, node: NodeId) -> Option<LocalHealth> {
    entry.definition.on(On::EveryNode).next()?;
    Some(entry.every_node.get(&node).map_or(LocalHealth::Starting, |report| report.condition))
}

/// The every-node resources on `node`. They count as stopping until a node that is up has confirmed a halt.
pub(crate) fn resources_on(state: &State, entry: &PackageEntry, node: NodeId) -> Vec<ResourceReport> {
    if let Some(report) = entry.every_node.get(&node) {
        return report.resources.clone();
    }
    let is_awaited = entry.desired == Desired::Halted
        && state.unconfirmed_halts.contains(&(entry.name().clone(), node))
        && state.session_of(node).is_some();
    let stopping = |resource: &Resource| ResourceReport {
        name: resource.name.clone(),
        state: ResourceState::Stopping,
        detail: "the node has not confirmed the halt yet".to_owned(),
    };
    if is_awaited { entry.definition.on(On::EveryNode).map(stopping).collect() } else { Vec::new() }
}

/// Whether the every-node resources on `node` are down as planned: they are starting for the first time, or an update or restart has
/// reached them. Their start timeout ends either, so this does not count as unhealthy.
pub(crate) fn is_in_transition(state: &State, entry: &PackageEntry, node: NodeId) -> bool {
    let updated = state.rollout_progress(entry.name()).and_then(|progress| progress.pending.first());
    condition(entry, node) == Some(LocalHealth::Starting) || updated == Some(&Target::Node(node))
}

/// Whether an update or restart in progress has yet to replace the every-node resources on `node`.
pub(crate) fn awaits_update(state: &State, entry: &PackageEntry, node: NodeId) -> bool {
    let progress = state.rollout_progress(entry.name());
    progress.is_some_and(|progress| progress.pending.contains(&Target::Node(node)))
}

/// Why the every-node resources cannot serve clients on `node`, such as `haproxy ended with exit code 1`.
pub fn trouble(entry: &PackageEntry, node: NodeId) -> Option<String> {
    match condition(entry, node)? {
        LocalHealth::Healthy => None,
        LocalHealth::Starting | LocalHealth::Unhealthy => {
            let Some(report) = entry.every_node.get(&node) else {
                return Some("the every-node resources have not reported their status yet".to_owned());
            };
            Some(if report.are_all_up() && !Marker::PlannedRestart.marks(&report.note) {
                "the every-node resources have only just started".to_owned()
            } else {
                report.note.clone()
            })
        }
    }
}

/// Whether the every-node resources on `node` are up after their first start, and only have to stay up to count as healthy.
pub(crate) fn has_just_started(entry: &PackageEntry, node: NodeId) -> bool {
    entry.every_node.get(&node).is_some_and(|report| report.condition == LocalHealth::Starting && report.are_all_up())
}

/// The total start timeout of the every-node resources. Placement waits at most this long for a healthy node.
pub(crate) fn first_start(entry: &PackageEntry) -> Millis {
    Millis(entry.definition.on(On::EveryNode).map(|resource| resource.start_timeout.0).sum())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reported(condition: LocalHealth, at: u64) -> LocalReport {
        LocalReport { condition, since: WallMillis(at), resources: Vec::new(), note: String::new() }
    }

    #[test]
    fn a_restart_counts_as_unhealthy_and_since_tracks_condition_changes() {
        let mut report = None;
        for (at, condition, is, since) in [
            (1, LocalHealth::Starting, LocalHealth::Starting, 1),
            (2, LocalHealth::Healthy, LocalHealth::Healthy, 2),
            (3, LocalHealth::Healthy, LocalHealth::Healthy, 2),
            (4, LocalHealth::Starting, LocalHealth::Unhealthy, 4),
            (5, LocalHealth::Unhealthy, LocalHealth::Unhealthy, 4),
            (6, LocalHealth::Healthy, LocalHealth::Healthy, 6),
        ] {
            let next = LocalReport::after(report.as_ref(), &reported(condition, at));
            assert_eq!((next.condition, next.since), (is, WallMillis(since)), "at {at}");
            report = Some(next);
        }
    }
}
