//! Adds "did you mean" to every error about an unknown package or node.

use axum::Json;
use axum::extract::{Request, State};
use axum::middleware::Next;
use axum::response::{IntoResponse, Response};

use crate::api::backend::Backend;
use crate::api::failure::Misspelling;
use crate::engine::access::operator::Grant;

/// Middleware that runs after authorization, which provides the caller's grant.
pub(super) async fn suggest<D: Backend>(State(backend): State<D>, request: Request, next: Next) -> Response {
    let grant = request.extensions().get::<Grant>().cloned();
    let mut response = next.run(request).await;
    let Some(grant) = grant else { return response };
    let Some(Misspelling { suspect, mut body }) = response.extensions_mut().remove::<Misspelling>() else {
        return response;
    };
    body.message.push_str(&backend.read(|state| suspect.suggestion(state, &grant)));
    (response.status(), Json(body)).into_response()
}
