//! Why the owner of a running package may be unable to serve clients.

use crate::engine::State;
use crate::engine::lifecycle::everywhere::resources_on;
use crate::engine::model::state::{Ownership, PackageEntry, Phase, ResourceState};
use crate::engine::network::steering;
use crate::engine::replication::Group;
use crate::engine::scheduling::placement::cannot_serve;
use crate::engine::scheduling::placement::hook_failures::reported_by_owner;

/// The first known reason why clients are not served.
pub(crate) fn unserved(state: &State, entry: &PackageEntry, owner: &Ownership) -> Option<String> {
    let why = access_problem(state, entry, owner).or_else(|| resource_problem(state, entry, owner))?;
    Some(with_pending_kill(state, entry, why))
}

/// Whether the owner has not begun the stop that is due, as while it waits for a dependent package, and still serves clients.
/// The states of the resources do not tell, because the report that begins a stop still has them as up.
pub(super) fn is_still_serving(state: &State, entry: &PackageEntry, owner: &Ownership) -> bool {
    entry.is_running()
        && !state.service_problems.is_unresponsive(owner.session)
        && unserved(state, entry, owner).is_none()
}

/// Why clients would not be served even if all of the owner's resources were up. Only the first of these causes a move.
pub(in crate::engine) fn access_problem(state: &State, entry: &PackageEntry, owner: &Ownership) -> Option<String> {
    let name = entry.name();
    if let Some(why) = cannot_serve(state, entry, owner.node) {
        return Some(why);
    }
    if let Some(why) = Group::of(state, entry).and_then(|group| group.write_refusal(owner.node)) {
        return Some(why);
    }
    if let Some(why) = steering::unconfirmed(entry) {
        return Some(why.to_owned());
    }
    if let Some(why) = state.service_problems.flapping(name) {
        return Some(why.to_owned());
    }
    if let Some(why) = reported_by_owner(entry) {
        return Some(why.to_owned());
    }
    let failed_hook = state.failed_role(entry, owner.node)?;
    Some(format!("{failed_hook}; retry with `pkgctl restart {name}`"))
}

/// Describes a resource that is not up in a running package, as during a restart in place, a package upgrade or maintenance.
fn resource_problem(state: &State, entry: &PackageEntry, owner: &Ownership) -> Option<String> {
    let report = entry.report.as_ref().filter(|report| report.phase == Phase::Running)?;
    let every_node = resources_on(state, entry, owner.node);
    let down = report.resources.iter().chain(&every_node).find(|resource| resource.state != ResourceState::Up)?;
    let resource = entry.definition.resources.iter().find(|resource| resource.name == down.name)?;
    Some(match state.failure(entry) {
        Some(failure) if state.maintenance.of(entry.name()).is_none() => failure.why.clone(),
        Some(_) | None => down.describe(resource),
    })
}

/// Adds how long pkgctl waits for an unhealthy resource to stop.
pub(super) fn with_pending_kill(state: &State, entry: &PackageEntry, why: String) -> String {
    match state.restarts(entry).and_then(|restarts| restarts.kill.as_ref()) {
        Some(kill) => {
            let resource = kill.resource.label_among(&entry.definition.resources);
            format!("{why}; {resource} is killed at {} unless it stops before", kill.at.utc())
        }
        None => why,
    }
}
