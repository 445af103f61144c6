//! The routes behind `pkgctl doctor`.

use axum::Json;
use axum::extract::State;
use serde::Deserialize;

use super::body::{Body, QueryParams};
use crate::api::backend::Backend;
use crate::api::types::diagnostics::{NodeDiagnostics, Redaction};

/// `GET /v1/diagnostics?logs=true`.
#[derive(Deserialize)]
pub struct DiagnosticsQuery {
    #[serde(default)]
    logs: bool,
}

/// Queries every member. No leader is needed.
pub async fn collect<D: Backend>(
    State(backend): State<D>,
    QueryParams(query): QueryParams<DiagnosticsQuery>,
) -> Json<Vec<NodeDiagnostics>> {
    Json(backend.diagnostics(query.logs).await)
}

/// `POST /v1/diagnostics/redact`. The agent does this because fence passwords and webhook URLs are never sent to clients.
pub(super) async fn redact<D: Backend>(State(backend): State<D>, Body(request): Body<Redaction>) -> Json<Redaction> {
    Json(Redaction { text: backend.redact(request.text).await })
}
