//! The current and earlier definitions of a package, which may have been deleted.

use axum::extract::State;
use axum::{Extension, Json};

use super::body::{Freshness, PathName, QueryParams, name};
use super::permits::is_admin;
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::types::revisions::RevisionView;
use crate::engine::Rejected;
use crate::engine::access::operator::Grant;
use crate::package::Package;

/// `GET /v1/packages/P/revisions`, oldest first.
pub(super) async fn list<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    granted: Option<Extension<Grant>>,
    QueryParams(freshness): QueryParams<Freshness>,
) -> Result<Json<Vec<RevisionView>>, ApiError> {
    let package = name(&given)?;
    freshness.reached(&backend).await?;
    let masked = !is_admin(granted.as_ref());
    let shown = |definition: &Package| if masked { definition.clone().masked() } else { definition.clone() };
    let revisions: Vec<RevisionView> = backend.read(|state| {
        let earlier = state.revisions.of(&package).iter().map(|earlier| RevisionView {
            revision: earlier.revision,
            until: Some(earlier.until),
            replaced_by: Some(earlier.replaced_by.clone()),
            definition: shown(&earlier.definition),
            masked,
        });
        let current = state.packages.get(&package).map(|entry| RevisionView {
            revision: entry.revision,
            until: None,
            replaced_by: None,
            definition: shown(&entry.definition),
            masked,
        });
        earlier.chain(current).collect()
    });
    if revisions.is_empty() { Err(Rejected::NoSuchPackage { package }.into()) } else { Ok(Json(revisions)) }
}
