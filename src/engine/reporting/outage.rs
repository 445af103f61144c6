//! Detects lasting outages of packages. The leader records their beginning and end in the ledger, which drives notifications.
//!
//! Events only describe transitions, and several ways of losing a service have none. This looks at the resulting state instead.

pub(crate) mod reboot;
mod service;

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

pub use self::reboot::Reboot;
pub(crate) use self::service::ServiceDetector;
pub use self::service::ServiceProblems;
use crate::engine::lifecycle::everywhere::{LocalHealth, is_in_transition};
use crate::engine::model::state::{Desired, PackageEntry};
use crate::engine::replication::Group;
use crate::engine::reporting::serving::Service;
use crate::engine::reporting::view::explained_view;
use crate::engine::scheduling::planner::Note;
use crate::engine::{NodeId, State};
use crate::package::{NodeName, PackageName};

/// Downtime after which an outage is reported. A restart or failover normally takes less.
const GRACE: Duration = Duration::from_secs(10);
/// Replaces [`GRACE`] while a start, stop or switchover is in progress and nothing has failed.
const TRANSITION_GRACE: Duration = Duration::from_secs(60);
/// Uptime after which an outage is over. A service that keeps crashing therefore has one outage.
const STABLE_FOR: Duration = Duration::from_secs(5);
/// Limits the size of a log entry.
pub(crate) const CHANGES_MAX: usize = 64;

/// Identifies a package, or one node's copy of it, that is out of service.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct Outage {
    pub(crate) package: PackageName,
    /// Set if it concerns only this node's copy of the every-node resources.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) node: Option<NodeName>,
}

/// The beginning or end of an outage.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OutageChange {
    pub(crate) outage: Outage,
    pub(crate) is_over: bool,
    pub(crate) why: String,
}

enum Condition {
    Down {
        why: String,
        is_planned: bool,
    },
    /// An outage neither begins nor ends.
    Unknown,
}

#[derive(Default)]
struct Timer {
    down: Duration,
    /// The part of `down` in which no transition was in progress.
    unplanned: Duration,
    up: Duration,
}

/// The leader's timers. Which outages have been reported is in [`State::outages`], so a new leader repeats none.
#[derive(Default)]
pub(crate) struct OutageDetector {
    timers: BTreeMap<Outage, Timer>,
}

impl OutageDetector {
    /// Advances the timers and returns the changes to record.
    pub(crate) fn advance(&mut self, state: &State, notes: &[Note], elapsed: Duration) -> Vec<OutageChange> {
        let conditions: BTreeMap<_, _> =
            state.packages.values().flat_map(|entry| conditions(state, entry, notes)).collect();
        for outage in conditions.keys().chain(&state.outages) {
            self.timers.entry(outage.clone()).or_default();
        }
        let mut changes = Vec::new();
        self.timers.retain(|outage, timer| {
            let is_reported = state.outages.contains(outage);
            match conditions.get(outage) {
                Some(Condition::Down { why, is_planned }) => {
                    let unplanned = if *is_planned { timer.unplanned } else { timer.unplanned + elapsed };
                    *timer = Timer { down: timer.down + elapsed, unplanned, up: Duration::ZERO };
                    if !is_reported && (timer.unplanned >= GRACE || timer.down >= TRANSITION_GRACE) {
                        changes.push(OutageChange { outage: outage.clone(), is_over: false, why: why.clone() });
                    }
                }
                Some(Condition::Unknown) => timer.up = Duration::ZERO,
                None => timer.up += elapsed,
            }
            if is_reported && timer.up >= STABLE_FOR {
                changes.push(OutageChange { outage: outage.clone(), is_over: true, why: end_reason(state, outage) });
            }
            is_reported || timer.up < STABLE_FOR
        });
        changes.truncate(CHANGES_MAX);
        changes
    }
}

/// The parts of a package that are not known to be in service.
fn conditions(state: &State, entry: &PackageEntry, notes: &[Note]) -> Vec<(Outage, Condition)> {
    let package = entry.name();
    if entry.desired != Desired::Running {
        return Vec::new();
    }
    let Some(view) = explained_view(state, package, notes) else { return Vec::new() };
    let in_maintenance = state.maintenance.of(package).is_some();
    let down = |why, is_planned| if in_maintenance { Condition::Unknown } else { Condition::Down { why, is_planned } };
    let unserved = |cause, is_planned| {
        (Outage { package: package.clone(), node: None }, down(format!("clients are not served ({cause})"), is_planned))
    };
    let mut all = match Service::of(state, &view) {
        Service::Serving | Service::NotWanted => Vec::new(),
        Service::InTransition { cause } => vec![unserved(cause, true)],
        Service::NotServing { cause } => vec![unserved(cause, false)],
    };
    for node in &entry.definition.nodes {
        let Some(id) = state.node_named(node) else { continue };
        let condition = match entry.every_node.get(&id).map(|report| (report.condition, &report.note)) {
            Some((LocalHealth::Unhealthy, note)) => {
                down(format!("the every-node resources on {node} are down: {note}"), is_in_transition(state, entry, id))
            }
            _ if let Some(why) = Group::of(state, entry).and_then(|group| missing_copy(group, id)) => {
                if state.reboots_as_planned(id) { Condition::Unknown } else { down(why, false) }
            }
            // A failover makes the other copies stale, so it must not count as their recovery.
            _ if Group::of(state, entry).is_some_and(|group| group.primary().is_none()) => Condition::Unknown,
            Some((LocalHealth::Starting, _)) => Condition::Unknown,
            // A node's report is dropped with its session.
            None if state.session_of(id).is_none() => Condition::Unknown,
            Some((LocalHealth::Healthy, _)) | None => continue,
        };
        all.push((Outage { package: package.clone(), node: Some(node.clone()) }, condition));
    }
    all
}

/// Why the package or copy is out of service now, if it is.
pub(crate) fn present_cause(state: &State, outage: &Outage) -> Option<String> {
    conditions(state, state.packages.get(&outage.package)?, &[]).into_iter().find_map(|(other, condition)| {
        match condition {
            Condition::Down { why, .. } if other == *outage => Some(why),
            Condition::Down { .. } | Condition::Unknown => None,
        }
    })
}

/// Describes a node whose copy could not take over from the running primary.
fn missing_copy(group: Group<'_>, node: NodeId) -> Option<String> {
    let copy = group.primary().and(group.view(node))?;
    if copy.is_ready() && copy.problem.is_none() {
        return group.unready(node).map(|why| format!("the copy on {} is not ready: {why}", copy.node));
    }
    let is_alone = group.listed().filter(|node| group.obstacle(*node).is_none()).count() < 2;
    let consequence = if is_alone { "running on a single copy, without failover: " } else { "" };
    Some(format!("{consequence}the copy on {} is {}", copy.node, copy.summary()))
}

fn end_reason(state: &State, outage: &Outage) -> String {
    let Some(entry) = state.packages.get(&outage.package) else { return "the package was deleted".to_owned() };
    let has_copy = |node| state.node_named(node).is_some_and(|id| entry.every_node.contains_key(&id));
    let copy = |node| Group::of(state, entry)?.view(state.node_named(node)?);
    match (&outage.node, entry.owner.as_ref()) {
        (Some(node), _)
            if has_copy(node)
                && let Some(copy) = copy(node) =>
        {
            format!("the copy on {node} is {} again", copy.status.word())
        }
        (Some(node), _) if entry.desired == Desired::Running && has_copy(node) => {
            format!("the every-node resources on {node} are healthy again")
        }
        (Some(node), _) => format!("the every-node resources are no longer meant to run on {node}"),
        (None, Some(owner)) if entry.desired == Desired::Running => {
            format!("clients are served again by {}", state.name_of(owner.node))
        }
        (None, _) => "the package was halted".to_owned(),
    }
}
