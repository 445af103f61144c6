//! Restarts, the progress of updates and restarts, and their preflight.

use axum::Json;
use axum::extract::State;

use super::body::{Body, By, Called, name};
use super::packages::change;
use super::plan::observations;
use super::preflight::start_blocker;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::Changed;
use crate::api::types::operations::{RestartRequest, RolloutStatus};
use crate::engine::dependencies::bases;
use crate::engine::preflight::{restart_outage, update_outage};
use crate::engine::rollout::{Progress, Target};
use crate::engine::state::{Desired, PackageEntry, Phase, State as ClusterState};
use crate::engine::{Command, Level, LogIndex, Rejected};
use crate::package::text::changes_resources;
use crate::package::{NodeName, Package, PackageName, restart_needed};

/// `POST /v1/packages/P/restart`.
pub async fn restart<D: Backend>(
    State(backend): State<D>,
    Called(given): Called,
    by: By,
    Body(request): Body<RestartRequest>,
) -> Result<Json<Changed>, ApiError> {
    let package = name(&given)?;
    backend.linearize().await?;
    let barred = backend.local().barred();
    let starts = backend.read(|state| {
        let entry = state.packages.get(&package).ok_or_else(|| Rejected::NoSuchPackage { package: package.clone() })?;
        if entry.owner.is_none() || entry.desired == Desired::Halted {
            let text = format!("cannot restart package '{package}': it is not running; use `pkgctl run {package}`");
            return Err(ApiError::conflict(text));
        }
        let is_checked = !request.force && state.maintenance.of(&package).is_none();
        if let Some(why) = restart_outage(state, &barred, entry).filter(|_| is_checked) {
            return Err(refusal("restart", &package, &why));
        }
        Ok(if is_checked { starts(state, entry, &entry.definition, true) } else { Vec::new() })
    })?;
    preflight(&backend, "restart", &package, starts).await?;
    change(&backend, Command::RestartPackage { package }, by).await
}

/// Refuses a definition that its owner could not start, or that would leave a running package down.
pub(super) async fn check_update<D: Backend>(backend: &D, new: &Package, replaces: LogIndex) -> Result<(), ApiError> {
    let is_behind = backend.read(|state| state.applied < replaces);
    if is_behind {
        backend.catch_up().await?;
    }
    let (local, wall) = (backend.local(), backend.wall());
    let starts = backend.read(|state| {
        let Some(entry) = state.packages.get(&new.name).filter(|entry| entry.revision == replaces) else {
            return Ok(Vec::new());
        };
        let stops = !restart_needed(&entry.definition, new).is_empty();
        let outage = update_outage(state, &observations(state, &local, wall), new);
        if let Some(why) = outage.or_else(|| restart_outage(state, &local.barred(), entry).filter(|_| stops)) {
            return Err(refusal("update", &new.name, &why));
        }
        Ok(if changes_resources(&entry.definition, new) { starts(state, entry, new, stops) } else { Vec::new() })
    })?;
    preflight(backend, "update", &new.name, starts).await
}

/// The definitions that must be able to start, each on its node. A package that is not running has nothing to lose.
fn starts(
    state: &ClusterState,
    entry: &PackageEntry,
    new: &Package,
    with_dependents: bool,
) -> Vec<(Package, NodeName)> {
    let running_on = |entry: &PackageEntry| {
        entry.report.as_ref().filter(|report| report.phase == Phase::Running)?;
        Some(state.nodes.get(&entry.owner.as_ref()?.node)?.name.clone())
    };
    let Some(owner) = running_on(entry) else { return Vec::new() };
    let depends = |other: &&PackageEntry| bases(state, other).iter().any(|base| base.definition.name == new.name);
    let dependents = state.packages.values().filter(|_| with_dependents).filter(depends);
    let dependents = dependents.filter_map(|other| Some((other.definition.clone(), running_on(other)?)));
    std::iter::once((new.clone(), owner)).chain(dependents).collect()
}

async fn preflight<D: Backend>(
    backend: &D,
    action: &str,
    package: &PackageName,
    starts: Vec<(Package, NodeName)>,
) -> Result<(), ApiError> {
    for (definition, node) in starts {
        let other = definition.name.clone();
        let Some(why) = start_blocker(backend, definition, &node).await else { continue };
        let context = if other == *package { String::new() } else { format!("'{other}' would restart too, and ") };
        return Err(refusal(action, package, &format!("{context}{node} {why}")));
    }
    Ok(())
}

fn refusal(action: &str, package: &PackageName, why: &str) -> ApiError {
    let text =
        format!("cannot {action} package '{package}': {why}; nothing was changed; use --force to {action} it anyway");
    ApiError::conflict(text)
}

/// `GET /v1/packages/P/rollout`.
pub async fn status<D: Backend>(
    State(backend): State<D>,
    Called(given): Called,
) -> Result<Json<RolloutStatus>, ApiError> {
    let package = name(&given)?;
    backend.linearize().await?;
    let status = backend.read(|state| {
        let entry = state.packages.get(&package)?;
        let (supported, maintenance) = (state.level >= Level::THIRD, state.maintenance.of(&package).cloned());
        let none = RolloutStatus { supported, maintenance, ..RolloutStatus::default() };
        let Some(rollout) = state.rollouts.get(&package) else { return Some(none) };
        Some(RolloutStatus {
            began: Some(rollout.began),
            step: rollout.progress.as_ref().map(|progress| describe(state, entry, progress, rollout.restored)),
            failure: rollout.failure.clone(),
            restored: rollout.restored,
            dependents: rollout.dependents.clone(),
            ..none
        })
    });
    Ok(Json(status.ok_or(Rejected::NoSuchPackage { package })?))
}

fn describe(state: &ClusterState, entry: &PackageEntry, progress: &Progress, is_restoring: bool) -> String {
    let target = progress.pending.first().copied().unwrap_or(Target::Owner);
    let Some(node) = target.node(entry) else { return "waiting for an owner".to_owned() };
    let action = match (progress.is_restart, is_restoring) {
        (true, _) => "restarting",
        (false, true) => "restoring",
        (false, false) => "updating",
    };
    let what = if target == Target::Owner { "the package" } else { "the every-node resources" };
    format!("{action} {what} on {}", state.name_of(node))
}
