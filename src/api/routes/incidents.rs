//! What happened to packages, from the events that this node has kept.

use axum::Json;
use axum::extract::State;
use serde::Deserialize;

use super::body::{QueryParams, name};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::engine::incident::{Incident, Incidents};
use crate::engine::{LogIndex, WallMillis};

/// What was under way when the time that is asked for began may have begun so much earlier.
const BEFORE_MS: u64 = 60 * 60 * 1000;

/// `GET /v1/incidents?last_ms=MS&package=P&id=N`.
#[derive(Deserialize)]
pub struct IncidentsQuery {
    /// Only what was not over before these last milliseconds.
    last_ms: Option<u64>,
    /// Only this package's.
    package: Option<String>,
    /// Only what began with this entry.
    id: Option<u64>,
}

/// Incidents in the order in which they began.
pub async fn list<D: Backend>(
    State(backend): State<D>,
    QueryParams(wanted): QueryParams<IncidentsQuery>,
) -> Result<Json<Vec<Incident>>, ApiError> {
    let package = wanted.package.as_deref().map(name).transpose()?;
    let since = WallMillis(wanted.last_ms.map_or(0, |last| backend.wall().0.saturating_sub(last)));
    let mut incidents = Incidents::default();
    for event in backend.history(WallMillis(since.0.saturating_sub(BEFORE_MS))).await {
        // What belongs to no package says how long the end of a session took.
        if package.is_none() || event.package.is_none() || event.package == package {
            incidents.read(&event);
        }
    }
    let is_wanted = |incident: &Incident| {
        incident.until.is_none_or(|until| until >= since) && wanted.id.is_none_or(|id| incident.id == LogIndex(id))
    };
    Ok(Json(incidents.finish().into_iter().filter(is_wanted).collect()))
}
