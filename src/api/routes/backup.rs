//! Backup and restore of the cluster's settings. Keys are restored through the key/value routes.

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;
use axum::response::Response;
use futures::{StreamExt, stream};
use serde::Serialize;

use super::body::{Body, By, Freshness, QueryParams};
use super::kv::saved;
use super::packages::change;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::backup::{BackupStart, RestoreRequest, Restored};
use crate::blocking;
use crate::engine::Rejected;
use crate::engine::apply::backup::Settings;
use crate::engine::kv::Range;
use crate::engine::model::state::State as ClusterState;
use crate::package;
use crate::package::kind::Hold;

/// `GET /v1/cluster/backup`: a [`BackupStart`], the packages, then the lines of `GET /v1/save/`, all from one log index.
pub(super) async fn backup<D: Backend>(
    State(backend): State<D>,
    QueryParams(freshness): QueryParams<Freshness>,
) -> Result<Response, ApiError> {
    freshness.reached(&backend).await?;
    let (settings, keys) = backend.read(|state| (Settings::of(state), saved(state, Range::All)));
    let mut settings = settings.ok_or(Rejected::NoCluster)?;
    let packages = std::mem::take(&mut settings.packages);
    let start = line(&BackupStart { settings, packages: packages.len() });
    let lines = stream::iter(std::iter::once(start).chain(packages.into_iter().map(|package| line(&package))));
    Ok(keys.map(|keys| axum::body::Body::from_stream(lines.chain(keys.into_data_stream()))))
}

fn line(value: &impl Serialize) -> Result<Bytes, axum::Error> {
    let mut line = serde_json::to_vec(value).map_err(axum::Error::new)?;
    line.push(b'\n');
    Ok(line.into())
}

/// `POST /v1/cluster/restore`: adds what the cluster lacks. Nothing is submitted unless all of it would be accepted.
pub(super) async fn restore<D: Backend>(
    State(backend): State<D>,
    by: By,
    Body(request): Body<RestoreRequest>,
) -> Result<Json<Restored>, ApiError> {
    let RestoreRequest { settings, tokens_above, dry_run, skip_missing_nodes } = request;
    let problems: Vec<String> = settings.packages.iter().flat_map(package::check).collect();
    if !problems.is_empty() {
        return Err(ApiError::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", problems.join("\n")));
    }
    backend.linearize().await?;
    let state = backend.read(ClusterState::clone);
    let mut warnings = warnings(&settings, &state);
    // Test-applying a thousand definitions would block a runtime worker that Raft needs.
    let plan = blocking::run("restore", move || settings.restore(&state, tokens_above, skip_missing_nodes)).await;
    let plan = plan.map_err(|e| ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", e.to_string()))?;
    let plan = plan.map_err(ApiError::conflict)?;
    warnings.extend(plan.warnings);
    let changed = !plan.commands.is_empty();
    if !dry_run {
        for command in plan.commands {
            let Json(_) = change(&backend, command, by.clone()).await?;
        }
    }
    let added = plan.added;
    let different = plan.different;
    let tokens_above = plan.tokens_above;
    Ok(Json(Restored { changed, added, different, tokens_above, warnings }))
}

/// What the operator must attend to before running the restored packages.
fn warnings(settings: &Settings, state: &ClusterState) -> Vec<String> {
    let Some(cluster) = state.cluster.as_ref().filter(|cluster| cluster.id != settings.cluster) else {
        return Vec::new();
    };
    let profile = (cluster.profile != settings.profile).then(|| {
        let old = settings.profile.word();
        let new = cluster.profile.word();
        format!(
            "the old cluster used the profile {old}, this one uses {new}; to switch to {old}, run `pkgctl tune \
             --apply {old}`"
        )
    });
    let new = settings.packages.iter().filter(|package| !state.packages.contains_key(&package.name));
    let with_lun = new.filter(|package| package.resources.iter().any(|one| matches!(one.hold(), Hold::Reservation(_))));
    let luns = with_lun.map(|package| {
        format!(
            "package '{}' has a LUN that the old cluster may have left reserved. If the package does not start, \
             verify that the old nodes are off and set preempt_foreign = true in the lun resource",
            package.name
        )
    });
    profile.into_iter().chain(luns).collect()
}
