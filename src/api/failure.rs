//! Error responses: an HTTP status, a machine-readable code and a human-readable message.

use axum::http::StatusCode;
use axum::response::{IntoResponse, Response};
use axum::{Extension, Json};

use super::backend::BackendError;
use super::misspelt::Suspect;
use super::types::Failure;
use super::types::kv::KvFound;
use crate::engine::Rejected;

/// An error response.
#[derive(Debug)]
pub struct ApiError {
    status: StatusCode,
    body: Failure,
    /// Boxed, because every handler returns this type.
    suspect: Option<Box<Suspect>>,
}

/// Accompanies an error response until `routes::suggestions`, which knows the cluster's names, completes its message.
#[derive(Clone)]
pub(super) struct Misspelling {
    pub suspect: Suspect,
    pub body: Failure,
}

impl ApiError {
    pub fn new(status: StatusCode, code: &str, message: impl Into<String>) -> Self {
        Self { status, body: Failure { code: code.to_owned(), message: message.into(), found: None }, suspect: None }
    }

    pub fn message(&self) -> &str {
        &self.body.message
    }

    /// Whether the current cluster state caused the rejection, so that a retry may succeed.
    pub(crate) fn is_conflict(&self) -> bool {
        self.status == StatusCode::CONFLICT
    }

    /// Attaches the current value of the key whose condition failed.
    #[must_use]
    pub fn found(mut self, found: Option<KvFound>) -> Self {
        self.body.found = found;
        self
    }

    /// Names what the caller may have misspelt.
    pub(super) fn suspecting(mut self, suspect: Suspect) -> Self {
        self.suspect = Some(Box::new(suspect));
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
        let misspelling =
            self.suspect.map(|suspect| Extension(Misspelling { suspect: *suspect, body: self.body.clone() }));
        (self.status, misspelling, Json(self.body)).into_response()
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
            Rejected::NoSuchPackage { package } => Self::new(StatusCode::NOT_FOUND, "no_such_package", text)
                .suspecting(Suspect::Package(package.to_string())),
            Rejected::NoSuchNode { node } => {
                Self::new(StatusCode::NOT_FOUND, "no_such_node", text).suspecting(Suspect::Node(node))
            }
            Rejected::NodeNotListed { node, .. } => Self::conflict(text).suspecting(Suspect::Node(node.to_string())),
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
            | Rejected::Roll(_)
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
