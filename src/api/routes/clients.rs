//! Issuing and revoking the certificates of remote users.

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;

use super::body::{Body, By, PathName};
use super::packages::change;
use crate::api::backend::{Backend, BackendError};
use crate::api::failure::ApiError;
use crate::api::types::{Changed, ClientIssued, ClientRequest, ClientView};
use crate::engine::operator::{ClientName, Grant};
use crate::engine::{Command, Rejected};
use crate::net::identity::{Authority, IdentityError};

/// `PUT /v1/cluster/clients/NAME`: signs a certificate, and returns it only after the name is committed to the log.
pub async fn issue<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(asked): Body<ClientRequest>,
) -> Result<Json<ClientIssued>, ApiError> {
    let name = name(&given)?;
    let (cluster, endpoints) = backend.read(|state| (state.cluster.clone(), member_addresses(state)));
    let unknown = || {
        BackendError::Unavailable("this node has not received the cluster state yet; try again in a moment".to_owned())
    };
    let cluster = cluster.ok_or_else(unknown)?;
    let authority = Authority::load(cluster.id, &cluster.ca_certificate, &cluster.ca_key);
    let certificate =
        authority.and_then(|authority| authority.sign_client(&asked.request, &name)).map_err(signing_error)?;
    let Json(_) = change(&backend, Command::AdmitOperator { name, grant: asked.grant }, by).await?;
    Ok(Json(ClientIssued { certificate, authority: cluster.ca_certificate, endpoints }))
}

/// `PUT /v1/cluster/clients/NAME/role`: changes the permissions of all the user's certificates.
pub async fn set_role<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(grant): Body<Grant>,
) -> Result<Json<Changed>, ApiError> {
    let name = name(&given)?;
    if backend.read(|state| !state.operators.contains_key(&name)) {
        return Err(Rejected::NoSuchOperator { name }.into());
    }
    change(&backend, Command::AdmitOperator { name, grant: Some(grant) }, by).await
}

/// `DELETE /v1/cluster/clients/NAME`.
pub async fn revoke<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
) -> Result<Json<Changed>, ApiError> {
    change(&backend, Command::RevokeOperator { name: name(&given)? }, by).await
}

/// `GET /v1/cluster/clients`.
pub async fn list<D: Backend>(State(backend): State<D>) -> Result<Json<Vec<ClientView>>, ApiError> {
    backend.linearize().await?;
    let view =
        |(name, operator): (&ClientName, &_)| ClientView { name: name.clone(), operator: Clone::clone(operator) };
    Ok(Json(backend.read(|state| state.operators.iter().map(view).collect())))
}

fn member_addresses(state: &crate::engine::State) -> Vec<std::net::SocketAddr> {
    state.nodes.iter().filter(|(id, _)| !state.leaving.contains(id)).map(|(_, node)| node.address).collect()
}

fn name(given: &str) -> Result<ClientName, ApiError> {
    ClientName::new(given).map_err(ApiError::bad_request)
}

fn signing_error(error: IdentityError) -> ApiError {
    match error {
        IdentityError::Request { .. } => ApiError::bad_request(error.to_string()),
        IdentityError::Io { .. }
        | IdentityError::Exposed { .. }
        | IdentityError::Owner { .. }
        | IdentityError::Incomplete { .. }
        | IdentityError::Certificate { .. }
        | IdentityError::Key { .. } => {
            ApiError::new(StatusCode::INTERNAL_SERVER_ERROR, "no_authority", error.to_string())
        }
    }
}
