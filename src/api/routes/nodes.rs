//! Draining a node and setting its capacities.

use std::collections::BTreeMap;

use axum::Json;
use axum::extract::State;
use serde::{Deserialize, Serialize};

use super::body::{Body, By, PathName, QueryParams, node};
use super::packages::change;
use super::switchover::{Evacuation, ForceQuery, WithEffects};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::Changed;
use crate::engine::{Command, LogIndex, Rejected, Reply, WallMillis};

/// Maximum duration of a timed drain or maintenance.
pub(super) const TERM_MAX_MS: u64 = 365 * 24 * 3_600_000;

/// The duration of a drain or maintenance.
#[derive(Debug, Default, Serialize, Deserialize)]
pub(crate) struct TermRequest {
    /// In milliseconds. If omitted, maintenance has its default duration and a drain lasts until it is undone.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub for_ms: Option<u64>,
}

/// Validates the requested duration and converts it to an end time.
pub(super) fn end_of_term<D: Backend>(backend: &D, request: &TermRequest) -> Result<Option<WallMillis>, ApiError> {
    if request.for_ms.is_some_and(|ms| !(1..=TERM_MAX_MS).contains(&ms)) {
        let text = format!(
            "the duration must be between 1 ms and one year ('for_ms': 1 to {TERM_MAX_MS}); nothing was changed"
        );
        return Err(ApiError::bad_request(text));
    }
    Ok(request.for_ms.map(|ms| WallMillis(backend.wall().0.saturating_add(ms))))
}

/// The response to a drain.
#[derive(Serialize)]
pub(super) struct Draining {
    #[serde(flatten)]
    changed: Changed,
    /// An entry before all moves. On a node that is already drained, a move can begin before the request is recorded.
    since: LogIndex,
}

/// `POST /v1/nodes/N/drain`: moves the node's packages away and prevents new assignments.
pub(super) async fn drain<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    QueryParams(ForceQuery { force }): QueryParams<ForceQuery>,
    Body(request): Body<TermRequest>,
) -> Result<Json<WithEffects<Draining>>, ApiError> {
    let node = node(&given)?;
    let until = end_of_term(&backend, &request)?;
    backend.linearize().await?;
    let id = backend.read(|state| state.node_named(&node)).ok_or(Rejected::NoSuchNode { node: node.to_string() })?;
    let since = backend.read(|state| state.applied);
    let evacuation = Evacuation::prepare(&backend, id, force, &by).await?;
    let changed = evacuation.begin(Command::DrainNode { node, until }).await?;
    if force {
        evacuation.stop_packages(&evacuation.move_packages().await?.staying).await?;
    }
    Ok(Json(evacuation.with_effects(Draining { changed, since })))
}

/// `POST /v1/nodes/N/undrain`: allows assignments again after a drain or `node leave`, unless the node is shutting
/// down.
pub async fn undrain<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
) -> Result<Json<Changed>, ApiError> {
    let node = node(&given)?;
    backend.linearize().await?;
    let left = backend.read(|state| {
        let session = state.session_of(state.node_named(&node)?)?;
        state.ending.get(&session).filter(|ending| !ending.stops).map(|_| session)
    });
    let stays = match left {
        Some(session) => {
            let command = Command::ReportShutdown { session, ends: false, stops: false };
            Some(change(&backend, command, by.clone()).await?)
        }
        None => None,
    };
    let Json(changed) = change(&backend, Command::UndrainNode { node }, by).await?;
    // If the node was not drained, report the result of undoing `node leave`.
    if let Some(stays) = stays
        && changed.reply == Reply::Already
    {
        return Ok(stays);
    }
    Ok(Json(changed))
}

/// `PUT /v1/nodes/N/capacities`: sets the capacities available for the `needs` of packages. `null` removes a limit.
pub(crate) async fn set_capacities<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(capacities): Body<BTreeMap<String, Option<u32>>>,
) -> Result<Json<Changed>, ApiError> {
    change(&backend, Command::SetCapacities { node: node(&given)?, capacities }, by).await
}
