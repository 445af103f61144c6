//! The status of each node in a package's list.

use super::NodeView;
use crate::engine::lifecycle::everywhere::resources_on;
use crate::engine::model::state::{Eligibility, PackageEntry, ResourceReport, ResourceState};
use crate::engine::replication::Group;
use crate::engine::scheduling::placement::readiness::verdict;
use crate::engine::{NodeId, State, WallMillis};
use crate::package::NodeName;

pub(super) fn node_view(state: &State, entry: &PackageEntry, name: &NodeName) -> NodeView {
    let id = state.node_named(name);
    let failures = entry.failures.get(name).map_or(0, |failures| failures.count);
    let exclusion = exclusion(state, entry, name);
    let absence = absence(state, id);
    let excluded_since = entry.eligibility.get(name).and_then(Eligibility::since);
    let (why, since) = match (&exclusion, &absence) {
        (Some(exclusion), Some(absence)) => (format!("{exclusion}; {}", absence.why), excluded_since),
        (Some(exclusion), None) => (exclusion.clone(), excluded_since),
        (None, Some(absence)) => (absence.why.to_owned(), absence.since),
        (None, None) => (describe_eligible(state, entry, id, failures), None),
    };
    NodeView {
        name: name.clone(),
        eligible: exclusion.is_none() && absence.is_none(),
        permitted: exclusion.is_none(),
        why,
        since,
        failures,
        resources: id.map_or_default(|id| every_node_resources(state, entry, id)),
    }
}

/// Why the node may not own this package, regardless of whether it is up.
fn exclusion(state: &State, entry: &PackageEntry, name: &NodeName) -> Option<String> {
    let Some(id) = state.node_named(name) else { return not_permitted(entry, name) };
    state
        .unconfirmed_stop(entry.name(), id)
        .or_else(|| not_permitted(entry, name))
        .or_else(|| Group::of(state, entry)?.obstacle(id))
}

/// Why an operator's command or a failure excludes the node.
pub(super) fn not_permitted(entry: &PackageEntry, name: &NodeName) -> Option<String> {
    match entry.eligibility.get(name) {
        Some(Eligibility::Eligible) => None,
        Some(Eligibility::NotRun) | None => Some("has not been enabled with `pkgctl run`".to_owned()),
        Some(Eligibility::Withdrawn { by, .. }) => Some(format!("was disabled by {by}")),
        Some(Eligibility::Failed { reason, .. }) => Some(format!("failed: {reason}")),
    }
}

/// Why a node cannot own any package now, and since when, if known.
struct Absence {
    why: &'static str,
    since: Option<WallMillis>,
}

fn absence(state: &State, id: Option<NodeId>) -> Option<Absence> {
    let Some(id) = id else {
        return Some(Absence {
            why: "is not a member of the cluster: it was removed or has never joined",
            since: None,
        });
    };
    let down_since = state.down.get(&id).copied();
    if state.leaving.contains(&id) {
        return Some(Absence { why: "is being removed from the cluster", since: down_since });
    }
    let Some(session) = state.session_of(id) else {
        return Some(Absence { why: "is down: its keeper holds no lease", since: down_since });
    };
    let shutdown = state.ending.get(&session)?;
    Some(Absence { why: "is shutting down", since: Some(shutdown.since) })
}

fn describe_eligible(state: &State, entry: &PackageEntry, id: Option<NodeId>, failures: u32) -> String {
    if let Some(why) = id.and_then(|id| verdict(state, entry, id).last_resort()) {
        return format!("eligible only as a last resort: {why}");
    }
    match failures {
        0 => "eligible".to_owned(),
        1 => "eligible again; has failed once".to_owned(),
        count => format!("eligible again; has failed {count} times"),
    }
}

/// The node's reports. A running replicated resource shows the status of its copy as its detail.
fn every_node_resources(state: &State, entry: &PackageEntry, id: NodeId) -> Vec<ResourceReport> {
    let mut resources = resources_on(state, entry, id);
    let Some((replicated, _)) = entry.definition.replicated() else { return resources };
    let Some(copy) = Group::of(state, entry).and_then(|group| group.view(id)) else { return resources };
    for resource in &mut resources {
        if resource.name == replicated.name && resource.state == ResourceState::Up {
            resource.detail = copy.summary();
        }
    }
    resources
}
