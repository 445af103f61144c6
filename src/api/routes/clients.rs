//! Issuing and revoking the certificates of remote users.

use std::num::NonZeroU32;

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use serde::Deserialize;

use super::body::{Body, By, PathName, QueryParams};
use super::packages::change;
use crate::api::backend::{Backend, BackendError};
use crate::api::failure::ApiError;
use crate::api::types::credentials::{GrantRequest, Revoked};
use crate::api::types::{Changed, ClientIssued, ClientRequest, ClientView};
use crate::engine::access::credentials::{CredentialChange, UserCertificate};
use crate::engine::access::operator::{ClientName, Grant, Operator, Role};
use crate::engine::model::state::Cluster;
use crate::engine::{Command, Feature, Rejected, WallMillis};
use crate::net::identity::credentials::CertificateFacts;
use crate::net::identity::{Authority, IdentityError};

const ENDS_WITH_ROTATION: &str = "the CA is being replaced, and this certificate stops working in step 2 of the rotation; issue \
    another when `pkgctl cluster rotate-ca --status` lists the user";

/// The query of `PUT /v1/cluster/clients/NAME`.
#[derive(Deserialize)]
pub(super) struct CertificateOptions {
    /// The certificate expires after this many seconds.
    valid_s: Option<NonZeroU32>,
    /// Without `valid_s`, the certificate never expires, even if the user's previous one does.
    #[serde(default)]
    permanent: bool,
    /// The user's earlier keys become invalid.
    #[serde(default)]
    replace: bool,
}

/// `PUT /v1/cluster/clients/NAME`: signs a certificate, and returns it only after it is recorded in the log.
pub(super) async fn issue<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    QueryParams(options): QueryParams<CertificateOptions>,
    by: By,
    Body(asked): Body<ClientRequest>,
) -> Result<Json<ClientIssued>, ApiError> {
    let name = name(&given)?;
    backend.linearize().await?;
    let current = backend.read(|state| state.operators.get(&name).map(|operator| operator.grant.clone()));
    // `apply` refuses to replace the keys of an unknown user.
    if current.is_none() && asked.grant.is_none() && !options.replace {
        return Err(ApiError::bad_request(format!("{name} is a new user, and needs a 'grant'; nothing was changed")));
    }
    let grant = asked.grant.map_or(Ok(None), |request| new_grant(request, current.as_ref()))?;
    let valid_s = match options.valid_s {
        Some(seconds) => Some(u64::from(seconds.get())),
        None if options.permanent => None,
        // A certificate's times have whole seconds.
        None => backend.read(|state| state.certificate_validity(&name)).map(|ms| ms.div_ceil(1000).max(1)),
    };
    let (cluster, endpoints, ca_since) =
        backend.read(|state| (current_cluster(state), member_addresses(state), state.credentials.ca_since));
    let cluster = cluster?;
    let expires = valid_s.map(|seconds| WallMillis(backend.wall().0 + seconds * 1000));
    let certificate = Authority::of(&cluster).and_then(|it| it.sign_client_until(&asked.request, &name, expires));
    let certificate = certificate.map_err(signing_error)?;
    let facts = CertificateFacts::of_pem(&certificate).expect("a certificate that was just signed is well-formed");
    let expires = expires.and(Some(facts.expires));
    let record = UserCertificate { key: facts.key, expires, ca_since, replaces: options.replace };
    let command = Command::ChangeCredentials(CredentialChange::IssueCertificate { name, grant, certificate: record });
    let Json(_) = change(&backend, command, by).await?;
    // A rotation may have begun on another member just now. The certificate is recorded even if this fails.
    let _ = backend.linearize().await;
    let mut warnings = Vec::new();
    if backend.read(|state| state.is_ca_ending(ca_since)) {
        warnings.push(ENDS_WITH_ROTATION.to_owned());
    }
    let authority = cluster.ca_certificate;
    Ok(Json(ClientIssued { certificate, authority, endpoints, expires, replaced: options.replace, warnings }))
}

/// The new permissions of a user who has `current`. None if they stay as they are.
fn new_grant(
    GrantRequest { role, packages }: GrantRequest,
    current: Option<&Grant>,
) -> Result<Option<Grant>, ApiError> {
    match (current.map(|grant| grant.role), packages) {
        (Some(current), None) if current == role => Ok(None),
        // The viewer may have been an operator of only some packages.
        (Some(Role::Viewer), None) if role == Role::Operator => Err(ApiError::bad_request(
            "a viewer becomes an operator only with --packages or --all-packages; nothing was changed",
        )),
        (_, packages) => Ok(Some(Grant { role, packages: packages.unwrap_or_default(), no_packages: false })),
    }
}

pub(super) fn current_cluster(state: &crate::engine::State) -> Result<Cluster, BackendError> {
    let unknown = "this node has not received the cluster state yet; try again in a moment";
    state.cluster.clone().ok_or_else(|| BackendError::Unavailable(unknown.to_owned()))
}

/// `PUT /v1/cluster/clients/NAME/role`: changes the permissions of all the user's certificates.
pub(crate) async fn set_role<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
    Body(request): Body<GrantRequest>,
) -> Result<Json<Changed>, ApiError> {
    let name = name(&given)?;
    backend.linearize().await?;
    let Some(current) = backend.read(|state| state.operators.get(&name).map(|operator| operator.grant.clone())) else {
        return Err(Rejected::NoSuchOperator { name }.into());
    };
    change(&backend, Command::AdmitOperator { name, grant: new_grant(request, Some(&current))? }, by).await
}

/// `DELETE /v1/cluster/clients/NAME`.
pub(super) async fn revoke<D: Backend>(
    State(backend): State<D>,
    PathName(given): PathName,
    by: By,
) -> Result<Json<Revoked>, ApiError> {
    let tokens_cancelled = backend.read(|state| state.supports(Feature::CredentialRecords));
    let Json(changed) = change(&backend, Command::RevokeOperator { name: name(&given)? }, by).await?;
    Ok(Json(Revoked { changed, tokens_cancelled }))
}

/// `GET /v1/cluster/clients`.
pub(super) async fn list<D: Backend>(State(backend): State<D>) -> Result<Json<Vec<ClientView>>, ApiError> {
    backend.linearize().await?;
    let now = backend.wall();
    Ok(Json(backend.read(|state| {
        let view = |(name, operator): (&ClientName, &Operator)| {
            let expires = state.credentials.users.get(name).and_then(|keys| keys.expires);
            let outdated = state.has_outdated_certificate(name);
            let is_due = operator.revoked.is_none() && (outdated || expires.is_some_and(|expires| expires < now));
            let renewal = is_due.then(|| state.renewal_command(name));
            ClientView { name: name.clone(), operator: operator.clone(), expires, outdated, renewal }
        };
        state.operators.iter().map(view).collect()
    })))
}

fn member_addresses(state: &crate::engine::State) -> Vec<std::net::SocketAddr> {
    state.nodes.iter().filter(|(id, _)| !state.leaving.contains(id)).map(|(_, node)| node.address).collect()
}

fn name(given: &str) -> Result<ClientName, ApiError> {
    ClientName::new(given).map_err(ApiError::bad_request)
}

pub(super) fn signing_error(error: IdentityError) -> ApiError {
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
