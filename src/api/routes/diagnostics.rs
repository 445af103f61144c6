//! The routes behind `pkgctl doctor`.

use axum::Json;
use axum::extract::State;
use serde::Deserialize;

use super::body::{Body, QueryParams};
use crate::api::backend::Backend;
use crate::api::types::diagnostics::{NodeDiagnostics, Redaction};
use crate::engine::reporting::drift::FileReport;

/// `GET /v1/diagnostics?logs=true`.
#[derive(Deserialize)]
pub struct DiagnosticsQuery {
    #[serde(default)]
    logs: bool,
    /// Whether to compare the files, which is the default.
    files: Option<bool>,
}

/// Queries every member. No leader is needed.
pub async fn collect<D: Backend>(
    State(backend): State<D>,
    QueryParams(query): QueryParams<DiagnosticsQuery>,
) -> Json<Vec<NodeDiagnostics>> {
    let files = async { if query.files == Some(false) { FileReport::default() } else { backend.file_report().await } };
    let (mut nodes, files) = futures::join!(backend.diagnostics(query.logs), files);
    for NodeDiagnostics { node, host, .. } in &mut nodes {
        if let Some(host) = host {
            host.files.extend(files.labels(node));
        }
    }
    Json(nodes)
}

/// `GET /v1/diagnostics/files`. No leader is needed.
pub(super) async fn files<D: Backend>(State(backend): State<D>) -> Json<FileReport> {
    Json(backend.file_report().await)
}

/// `POST /v1/diagnostics/redact`. The agent does this because fence passwords and webhook URLs are never sent to clients.
pub(super) async fn redact<D: Backend>(State(backend): State<D>, Body(request): Body<Redaction>) -> Json<Redaction> {
    Json(Redaction { text: backend.redact(request.text).await })
}
