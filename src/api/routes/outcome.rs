//! Serves the outcome of an accepted request, as `engine::reporting::outcome` decides it.

use axum::Json;
use axum::extract::State;
use tokio::time::timeout;

use super::body::Body;
use super::plan::observations;
use super::status::detailed;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::operations::OutcomeReport;
use crate::engine::LogIndex;
use crate::engine::reporting::outcome::operation::{Facts, Operation, Verdict};
use crate::engine::reporting::outcome::{Outcome, UNSERVED_GRACE};
use crate::package::PackageName;

/// `POST /v1/outcome`. While a package runs but serves no clients, the response waits for the grace period.
pub(super) async fn outcome<D: Backend>(
    State(backend): State<D>,
    Body(operation): Body<Operation>,
) -> Result<Json<OutcomeReport>, ApiError> {
    backend.linearize().await?;
    let settled = async {
        loop {
            let (applied, verdict) = judge(&backend, &operation, false);
            if !matches!(verdict.outcome, Outcome::Unserved(_)) {
                return (applied, verdict);
            }
            backend.applied_after(applied, UNSERVED_GRACE).await;
        }
    };
    let (applied, Verdict { outcome, step, warnings }) = match timeout(UNSERVED_GRACE, settled).await {
        Ok(settled) => settled,
        Err(_elapsed) => judge(&backend, &operation, true),
    };
    let reason = outcome.reason().map_or(step, str::to_owned);
    Ok(Json(OutcomeReport {
        outcome: outcome.word().to_owned(),
        is_final: outcome.is_final(),
        reason,
        warnings,
        applied,
    }))
}

fn judge<D: Backend>(backend: &D, operation: &Operation, is_overdue: bool) -> (LogIndex, Verdict) {
    let local = backend.local();
    let wall = backend.wall();
    let notes = backend.notes();
    let local_facts = backend.local_facts();
    let node = backend.node_name();
    backend.read(|state| {
        let view = |name: &PackageName| Some(local_facts.correct(&node, detailed(state, name, &notes)?));
        let seen = observations(state, &local, wall);
        let barred = local.barred().at(wall);
        (state.applied, operation.verdict(&Facts { state, seen: &seen, barred: &barred, view: &view, is_overdue }))
    })
}
