//! Maintenance mode, during which the affected packages are not started, stopped or moved.

use axum::Json;
use axum::extract::State;
use serde::Serialize;

use super::body::{Body, By, PathName, name, node};
use super::nodes::{TERM_MAX_MS, TermRequest, end_of_term};
use super::packages::change;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::keep_running::KeepRunning;
use crate::api::types::{Changed, WorkedOn};
use crate::engine::reporting::outcome::operation::Deferred;
use crate::engine::reporting::outcome::rollout::RolloutStatus;
use crate::engine::scheduling::maintenance::Scope;
use crate::engine::{Command, Feature, WallMillis};
use crate::package::PackageName;

/// The default duration of `--keep-running`, which turns all failovers off.
const KEEP_RUNNING_DEFAULT_MS: u64 = 2 * 3_600_000;

/// `GET /v1/maintenance`: all scopes that are in maintenance.
pub async fn list<D: Backend>(State(backend): State<D>) -> Json<Vec<WorkedOn>> {
    let of = |(scope, word): (Scope, &_)| WorkedOn { scope, word: Clone::clone(word) };
    Json(backend.read(|state| state.worked_on().into_iter().map(of).collect()))
}

fn after<D: Backend>(backend: &D, ms: u64) -> WallMillis {
    WallMillis(backend.wall().0.saturating_add(ms))
}

async fn begin<D: Backend>(backend: D, scope: Scope, by: By, request: &TermRequest) -> Result<Json<Changed>, ApiError> {
    let requested = end_of_term(&backend, request)?;
    backend.linearize().await?;
    let longest = after(&backend, TERM_MAX_MS);
    let until = requested.or_else(|| {
        backend.read(|state| match &state.maintenance.everything {
            // `--keep-running` ends with this maintenance, and must keep its limit.
            Some(current) if scope == Scope::Everything && state.coverage.is_on() => current.until,
            Some(_) | None if state.supports(Feature::OpenMaintenance) => None,
            Some(_) | None => Some(longest),
        })
    });
    change(&backend, Command::BeginMaintenance { scope, until }, by).await
}

/// `POST /v1/maintenance`: covers all packages.
pub(crate) async fn begin_all<D: Backend>(
    State(backend): State<D>,
    by: By,
    Body(request): Body<TermRequest>,
) -> Result<Json<Changed>, ApiError> {
    begin(backend, Scope::Everything, by, &request).await
}

/// `POST /v1/maintenance/keep-running`: covers all packages, and keeps them running without quorum.
pub(super) async fn begin_keep_running<D: Backend>(
    State(backend): State<D>,
    by: By,
    Body(request): Body<TermRequest>,
) -> Result<Json<Changed>, ApiError> {
    let until = end_of_term(&backend, &request)?.unwrap_or_else(|| after(&backend, KEEP_RUNNING_DEFAULT_MS));
    change(&backend, Command::BeginKeepRunning { until }, by).await
}

/// `GET /v1/maintenance/keep-running`: from this node's copy of the state, so that it works without a leader.
pub(super) async fn keep_running<D: Backend>(State(backend): State<D>) -> Json<KeepRunning> {
    Json(backend.read(KeepRunning::of))
}

/// `POST /v1/packages/P/maintenance`.
pub(crate) async fn begin_package<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(request): Body<TermRequest>,
) -> Result<Json<Changed>, ApiError> {
    begin(backend, Scope::Package(name(&given)?), by, &request).await
}

/// `POST /v1/nodes/N/maintenance`: covers the node's packages. The node is assigned no new ones.
pub(crate) async fn begin_node<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(request): Body<TermRequest>,
) -> Result<Json<Changed>, ApiError> {
    begin(backend, Scope::Node(node(&given)?), by, &request).await
}

/// The response to the end of maintenance.
#[derive(Serialize)]
pub(super) struct Resumed {
    #[serde(flatten)]
    changed: Changed,
    #[serde(skip_serializing_if = "Vec::is_empty")]
    deferred: Vec<Deferred>,
}

async fn end<D: Backend>(backend: &D, scope: Scope, by: By) -> Result<Json<Resumed>, ApiError> {
    let deferred = backend.read(|state| {
        let deferred = |package: &PackageName| {
            Some(Deferred { index: RolloutStatus::of(state, package)?.deferred()?, package: package.clone() })
        };
        state.rollouts.keys().filter_map(deferred).collect()
    });
    let Json(changed) = change(backend, Command::EndMaintenance { scope }, by).await?;
    Ok(Json(Resumed { changed, deferred }))
}

/// `DELETE /v1/maintenance`: ends cluster-wide maintenance, but not that of individual packages and nodes.
pub(super) async fn end_all<D: Backend>(State(backend): State<D>, by: By) -> Result<Json<Resumed>, ApiError> {
    end(&backend, Scope::Everything, by).await
}

/// `DELETE /v1/packages/P/maintenance`.
pub(super) async fn end_package<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
) -> Result<Json<Resumed>, ApiError> {
    end(&backend, Scope::Package(name(&given)?), by).await
}

/// `DELETE /v1/nodes/N/maintenance`.
pub(super) async fn end_node<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
) -> Result<Json<Resumed>, ApiError> {
    end(&backend, Scope::Node(node(&given)?), by).await
}
