//! Conditional writes and transactions. Each is one log entry.

use axum::Json;
use axum::body::Bytes;
use axum::extract::State;
use axum::http::StatusCode;

use super::params::{IdempotencyKey, KeyPath, WriteConditions};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::routes::body::{Body, By, QueryParams, Raw};
use crate::api::types::kv::{KvDeleted, KvFound, KvOutcome, KvPut, KvTxn, Meant};
use crate::engine::kv::{Change, Changed, Compare, Condition, Kept, Key, Outcome, RequestId, Test, Txn};
use crate::engine::{Command, LogIndex, Reply};

/// `PUT /v1/kv/KEY`: stores the raw body.
pub(super) async fn put<D: Backend>(
    State(backend): State<D>,
    KeyPath(target): KeyPath,
    QueryParams(terms): QueryParams<WriteConditions>,
    IdempotencyKey(request): IdempotencyKey,
    by: By,
    Raw(value): Raw,
) -> Result<Json<KvPut>, ApiError> {
    let Meant::Key(key) = target else {
        return Err(ApiError::bad_request("a directory cannot have a value; remove the trailing slash"));
    };
    store(&backend, key, value, &terms, request, by).await.map(Json)
}

/// Stores a value, subject to the conditions and guard in `terms`.
pub(super) async fn store<D: Backend>(
    backend: &D,
    key: Key,
    value: Bytes,
    terms: &WriteConditions,
    request: Option<RequestId>,
    by: By,
) -> Result<KvPut, ApiError> {
    let when = terms.when(&key)?;
    let then = vec![Change::Put { key, value: value.into() }];
    let outcome =
        submit_single(backend, Txn { when, then, guard: terms.guard()?, request, ..Txn::default() }, by).await?;
    let replaced = outcome.changed.first().and_then(|changed| match changed {
        Changed::Put { replaced } => *replaced,
        Changed::Deleted { .. } => None,
    });
    Ok(KvPut { revision: outcome.revision, replaced })
}

/// `DELETE /v1/kv/KEY`, `DELETE /v1/kv/DIR/`.
pub(super) async fn delete<D: Backend>(
    State(backend): State<D>,
    KeyPath(target): KeyPath,
    QueryParams(terms): QueryParams<WriteConditions>,
    IdempotencyKey(request): IdempotencyKey,
    by: By,
) -> Result<Json<KvDeleted>, ApiError> {
    let (when, change) = match target {
        Meant::Key(key) => (terms.when(&key)?, Change::Delete { key }),
        Meant::Below(range) if terms.is_unconditional() => (Vec::new(), Change::DeleteRange { range }),
        Meant::Below(_) => return Err(ApiError::bad_request("conditions apply only to a key, not to a directory")),
    };
    submit_delete(&backend, Txn { when, then: vec![change], guard: terms.guard()?, request, ..Txn::default() }, by)
        .await
        .map(Json)
}

/// Submits a deletion and counts the deleted keys.
pub(super) async fn submit_delete<D: Backend>(backend: &D, txn: Txn, by: By) -> Result<KvDeleted, ApiError> {
    let outcome = submit_single(backend, txn, by).await?;
    let keys = |changed: &Changed| match changed {
        Changed::Deleted { keys } => *keys,
        Changed::Put { .. } => 0,
    };
    Ok(KvDeleted { revision: outcome.revision, deleted: outcome.changed.iter().map(keys).sum() })
}

/// `POST /v1/kv`: a transaction. An unmet condition is a normal response, not an error.
pub(super) async fn txn<D: Backend>(
    State(backend): State<D>,
    QueryParams(NoQuery {}): QueryParams<NoQuery>,
    IdempotencyKey(request): IdempotencyKey,
    by: By,
    Body(given): Body<KvTxn>,
) -> Result<Json<KvOutcome>, ApiError> {
    let mut txn = given.read().map_err(ApiError::bad_request)?;
    txn.request = txn.request.or(request);
    Ok(Json(submit_txn(&backend, txn, by).await?.into()))
}

/// A query that must be empty.
#[derive(serde::Deserialize)]
#[serde(deny_unknown_fields)]
pub(super) struct NoQuery {}

/// Submits a transaction to the log.
pub(super) async fn submit_txn<D: Backend>(backend: &D, txn: Txn, by: By) -> Result<Outcome, ApiError> {
    let (_, reply) = backend.submit(Command::Kv(txn), by.0).await?;
    let reply = reply.accepted()?;
    let Reply::Kv(outcome) = reply else {
        let text = format!("unexpected reply {reply:?} to a key-value transaction; this is a bug in pkgctl");
        return Err(ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "failed", text));
    };
    Ok(outcome)
}

/// Submits a single write, for which an unmet condition is an error.
async fn submit_single<D: Backend>(backend: &D, txn: Txn, by: By) -> Result<Outcome, ApiError> {
    let when = txn.when.clone();
    let outcome = submit_txn(backend, txn, by).await?;
    match outcome.unmet {
        Some(unmet) => Err(condition_error(when.get(unmet.at), &unmet.key, unmet.found)),
        None => Ok(outcome),
    }
}

fn condition_error(condition: Option<&Condition>, key: &Key, found: Option<Kept>) -> ApiError {
    let new = Test::Revision(Compare::Equal, LogIndex(0));
    let (code, what) = match &found {
        None => ("no_such_key", format!("key '{key}' does not exist")),
        Some(kept) if condition.is_some_and(|condition| condition.test == new) => {
            ("exists", format!("'{key}' already exists (revision {})", kept.revision))
        }
        Some(kept) => ("mismatch", format!("the condition on '{key}' is not met (current revision {})", kept.revision)),
    };
    let text = format!("{what}; nothing was changed");
    ApiError::new(StatusCode::PRECONDITION_FAILED, code, text).found(found.map(KvFound::from))
}
