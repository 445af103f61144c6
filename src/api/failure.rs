//! Error responses: an HTTP status, a machine-readable code and a human-readable message.

use axum::Json;
use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};

use super::backend::BackendError;
use super::types::Failure;
use super::types::kv::KvFound;
pub use crate::api::compat::in_failure::*;
use crate::engine::Rejected;

/// An error response.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    body: Failure,
}

impl ApiError {
    pub fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        Self { status, body: Failure { code: code.to_owned(), message: message.into(), found: None } }
    }

    pub fn message(&self) -> &str {
        &self.body.message
    }

    /// Whether the current cluster state caused the rejection, so that a retry may succeed.
    pub fn is_conflict(&self) -> bool {
        self.status == StatusCode::CONFLICT
    }

    /// Attaches the current value of the key whose condition failed.
    #[must_use]
    pub fn found(mut self, found: Option<KvFound>) -> Self {
        self.body.found = found;
        self
    }

    /// A malformed request.
    pub fn bad_request(message: impl Into<String>) -> Self {
        Self::new(StatusCode::BAD_REQUEST, "bad_request", message)
    }

    /// A request that the current state of the cluster does not allow.
    pub(crate) fn conflict(message: impl Into<String>) -> Self {
        Self::new(StatusCode::CONFLICT, "rejected", message)
    }
}

impl IntoResponse for ApiError {
    fn into_response(self) -> Response {
        (self.status, Json(self.body)).into_response()
    }
}

impl From<BackendError> for ApiError {
    fn from(error: BackendError) -> Self {
        let text = error.to_string();
        match error {
            BackendError::Unavailable(_) => Self::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", text),
            BackendError::TooLarge(_) => Self::new(StatusCode::PAYLOAD_TOO_LARGE, "too_large", text),
            BackendError::Unknown(_) => Self::new(StatusCode::GATEWAY_TIMEOUT, "unknown_outcome", text),
            BackendError::Refused(_) => Self::new(StatusCode::CONFLICT, "rejected", text),
            BackendError::Fatal(_) => Self::new(StatusCode::INTERNAL_SERVER_ERROR, "fatal", text),
        }
    }
}

impl From<Rejected> for ApiError {
    fn from(rejected: Rejected) -> Self {
        let text = rejected.to_string();
        match rejected {
            Rejected::NoSuchPackage { .. } => Self::new(StatusCode::NOT_FOUND, "no_such_package", text),
            Rejected::NoSuchNode { .. } => Self::new(StatusCode::NOT_FOUND, "no_such_node", text),
            Rejected::NoSuchOperator { .. } => Self::new(StatusCode::NOT_FOUND, "no_such_operator", text),
            Rejected::NoSuchToken { .. } => Self::new(StatusCode::NOT_FOUND, "no_such_token", text),
            Rejected::RequestNameTaken { .. } => Self::new(StatusCode::CONFLICT, "request_name_taken", text),
            Rejected::Invalid(_) => Self::new(StatusCode::UNPROCESSABLE_ENTITY, "invalid", text),
            Rejected::RevisionMoved { .. } => Self::new(StatusCode::CONFLICT, "revision_moved", text),
            Rejected::ClusterExists
            | Rejected::NoCluster
            | Rejected::CaRotation { .. }
            | Rejected::OperatorRevoked { .. }
            | Rejected::AwaitsFormers { .. }
            | Rejected::NotAlone
            | Rejected::RolloutInProgress { .. }
            | Rejected::Replication { .. }
            | Rejected::TwoNode { .. }
            | Rejected::FormersLeft { .. }
            | Rejected::FormerNode { .. }
            | Rejected::TokenUnknown
            | Rejected::TokenExpired
            | Rejected::NameTaken { .. }
            | Rejected::NodeLeaving { .. }
            | Rejected::NodeOwns { .. }
            | Rejected::NodeNeeded { .. }
            | Rejected::LastVoter { .. }
            | Rejected::AddressTaken { .. }
            | Rejected::NodeNotListed { .. }
            | Rejected::NotHalted { .. }
            | Rejected::TokenMoved { .. }
            | Rejected::NotOwner { .. }
            | Rejected::Owned { .. }
            | Rejected::Unowned { .. }
            | Rejected::NotEligible { .. }
            | Rejected::Maintenance { .. }
            | Rejected::SessionNotLive { .. }
            | Rejected::SessionInTheWay { .. }
            | Rejected::NoMajority { .. }
            | Rejected::TooManySets
            | Rejected::AwaitsFencing { .. }
            | Rejected::NobodyWaits { .. }
            | Rejected::FenceFirst { .. }
            | Rejected::NoFenceDevice { .. }
            | Rejected::FenceLives { .. }
            | Rejected::SetMoved { .. } => Self::new(StatusCode::CONFLICT, "rejected", text),
        }
    }
}
