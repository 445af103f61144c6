//! Creating, listing and cancelling join tokens.

use axum::extract::State;
use axum::{Extension, Json};

use super::body::{By, PathName};
use super::packages::change;
use crate::api::backend::{Backend, TOKEN_VALID_S, TokenOffer};
use crate::api::failure::ApiError;
use crate::api::types::credentials::TokenView;
use crate::api::types::{Changed, IssuedToken};
use crate::engine::access::credentials::{CredentialChange, Issuer, TOKEN_ID_CHARS};
use crate::engine::access::operator::ClientName;
use crate::engine::{Command, WallMillis};
use crate::net::http::Caller;
use crate::net::identity::Subject;
use crate::net::identity::credentials::CertificateFacts;

/// `POST /v1/cluster/token`.
pub(super) async fn issue<D: Backend>(
    State(backend): State<D>,
    caller: Option<Extension<Caller>>,
    certificate: Option<Extension<CertificateFacts>>,
    by: By,
) -> Result<Json<IssuedToken>, ApiError> {
    // The token names the CA, so a member that has missed a rotation must not create it.
    if backend.read(|state| state.credentials.rotation.is_some()) {
        backend.linearize().await?;
    }
    // A token does not outlast the certificate with which it was created.
    let remaining_s = certificate.map_or(u64::MAX, |it| it.expires.0.saturating_sub(backend.wall().0) / 1000);
    let offer = backend.new_token(TOKEN_VALID_S.min(remaining_s))?;
    let user = match caller {
        Some(Extension(Caller::Remote(Subject::Client(name)))) => Some(name),
        _ => None,
    };
    let Json(_) = change(&backend, token_command(&backend, &offer, user, &by.0), by).await?;
    Ok(Json(IssuedToken { token: offer.token, valid_s: offer.valid_s }))
}

/// The command that makes a token usable, and records its issuer if the cluster's level allows.
pub(crate) fn token_command(backend: &impl Backend, offer: &TokenOffer, user: Option<ClientName>, by: &str) -> Command {
    let digest = offer.digest.clone();
    let expires = offer.expires;
    let issuer = Issuer { node: backend.raft().node, user, by: by.to_owned() };
    Command::ChangeCredentials(CredentialChange::IssueToken { digest, expires, issuer })
}

/// `GET /v1/cluster/tokens`: the unused tokens that have not expired.
pub(super) async fn list<D: Backend>(State(backend): State<D>) -> Result<Json<Vec<TokenView>>, ApiError> {
    backend.linearize().await?;
    let now = backend.wall();
    let mut tokens: Vec<TokenView> = backend.read(|state| {
        let view = |(digest, expires): (&String, &WallMillis)| {
            let issuer = state.credentials.token_issuers.get(digest);
            TokenView {
                id: digest.chars().take(TOKEN_ID_CHARS).collect(),
                expires: *expires,
                by: issuer.map(|issuer| issuer.by.clone()),
                node: issuer.and_then(|issuer| state.nodes.get(&issuer.node)).map(|node| node.name.clone()),
            }
        };
        state.join_tokens.iter().filter(|(_, expires)| **expires >= now).map(view).collect()
    });
    tokens.sort_by_key(|token| token.expires);
    Ok(Json(tokens))
}

/// `DELETE /v1/cluster/tokens/ID`.
pub(super) async fn cancel<D: Backend>(
    State(backend): State<D>,
    PathName(id): PathName,
    by: By,
) -> Result<Json<Changed>, ApiError> {
    change(&backend, Command::ChangeCredentials(CredentialChange::CancelToken { id }), by).await
}
