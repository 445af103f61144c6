//! Restarts, the progress of updates and restarts, and their preflight.

use axum::Json;
use axum::extract::State;

use super::body::{Body, By, PathName, name};
use super::outdated_units;
use super::packages::change;
use super::plan::observations;
use super::preflight::{Survey, affected};
use super::switchover::WithEffects;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::Changed;
use crate::api::types::operations::RestartRequest;
use crate::engine::model::command::StopScope;
use crate::engine::model::state::Desired;
use crate::engine::reporting::outcome::rollout::RolloutStatus;
use crate::engine::scheduling::preflight::{restart_outage, start_outage, update_outage};
use crate::engine::{Command, LogIndex, Rejected};
use crate::package::text::changes_resources;
use crate::package::{NodeName, Package, PackageName, restart_needed};

/// `POST /v1/packages/P/restart`.
pub(super) async fn restart<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(request): Body<RestartRequest>,
) -> Result<Json<WithEffects<Changed>>, ApiError> {
    let package = name(&given)?;
    backend.linearize().await?;
    let checked = backend.read(|state| {
        let entry = state.packages.get(&package).ok_or_else(|| Rejected::NoSuchPackage { package: package.clone() })?;
        if entry.owner.is_none() || entry.desired == Desired::Halted {
            let text = format!("cannot restart package '{package}': it is not running; use `pkgctl run {package}`");
            return Err(ApiError::conflict(text));
        }
        Ok((!request.force && state.maintenance.of(&package).is_none()).then(|| entry.definition.clone()))
    })?;
    let restarted = backend.read(|state| affected(state, |entry| entry.definition.name == package));
    let warnings = outdated_units::warnings(&backend, &restarted).await;
    if let Some(definition) = checked {
        super::replicas::check_all_nodes(&backend, &definition, |capabilities| capabilities.restart_obstacle).await?;
        super::replicas::check_saved(&backend, &package, &StopScope::Owner).await?;
        if let Some(why) = outage(&backend, &definition, true, &by).await? {
            return Err(refusal("restart", &package, &why));
        }
    }
    let Json(changed) = change(&backend, Command::RestartPackage { package }, by).await?;
    Ok(Json(WithEffects { warnings, ..WithEffects::none(changed) }))
}

/// Refuses a definition that its owner could not start, or that would leave a running package down.
pub(super) async fn check_update<D: Backend>(
    backend: &D,
    new: &Package,
    replaces: LogIndex,
    by: &By,
) -> Result<(), ApiError> {
    let is_behind = backend.read(|state| state.applied < replaces);
    if is_behind {
        backend.catch_up().await?;
    }
    let local = backend.local();
    let wall = backend.wall();
    let (starts, stops) = backend.read(|state| {
        let Some(entry) = state.packages.get(&new.name).filter(|entry| entry.revision == replaces) else {
            return Ok((false, false));
        };
        match update_outage(state, &observations(state, &local, wall), new) {
            Some(why) => Err(refusal("update", &new.name, &why)),
            None => Ok((changes_resources(&entry.definition, new), !restart_needed(&entry.definition, new).is_empty())),
        }
    })?;
    let why = if starts || stops { outage(backend, new, stops, by).await? } else { None };
    why.map_or(Ok(()), |why| Err(refusal("update", &new.name, &why)))
}

/// Why starting `definition` on its owner would leave a package down. If it `stops` first, its dependents restart too.
async fn outage<D: Backend>(
    backend: &D,
    definition: &Package,
    stops: bool,
    by: &By,
) -> Result<Option<String>, ApiError> {
    let name = &definition.name;
    let (affected, owner) = backend.read(|state| {
        let owner = state.packages.get(name).and_then(|entry| state.nodes.get(&entry.owner.as_ref()?.node));
        (affected(state, |entry| entry.definition.name == *name), owner.map(|node| node.name.clone()))
    });
    let is_asked =
        |other: &PackageName, node: &NodeName| if other == name { owner.as_ref() == Some(node) } else { stops };
    let survey = Survey::take(backend, &affected, Some(definition), is_asked, by).await?;
    let barred = backend.local().barred();
    Ok(backend.read(|state| {
        let state = survey.applied_to(state);
        let entry = state.packages.get(name)?;
        start_outage(&state, entry).or_else(|| if stops { restart_outage(&state, &barred, entry) } else { None })
    }))
}

fn refusal(action: &str, package: &PackageName, why: &str) -> ApiError {
    let text =
        format!("cannot {action} package '{package}': {why}; nothing was changed; use --force to {action} it anyway");
    ApiError::conflict(text)
}

/// `GET /v1/packages/P/rollout`.
pub async fn status<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
) -> Result<Json<RolloutStatus>, ApiError> {
    let package = name(&given)?;
    backend.linearize().await?;
    let status = backend.read(|state| RolloutStatus::of(state, &package));
    Ok(Json(status.ok_or(Rejected::NoSuchPackage { package })?))
}
