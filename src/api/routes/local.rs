//! What only root on the node itself may ask for: to go on alone, to leave the cluster, and words about the old one. What
//! needs the node's own files is served on the local socket and nowhere else.

use std::future::Future;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use axum::routing::get;
use axum::{Json, Router};

use super::body::{Body, By, Root};
use super::kv::saved;
use super::packages::change;
use super::still_answers;
use crate::api::backend::{Backend, BackendError};
use crate::api::failure::ApiError;
use crate::api::types::Changed;
use crate::api::types::raft::{LeavePlan, LeaveRequest, Left, StandaloneBegun, StandalonePlan, StandaloneRequest};
use crate::engine::kv::Range;
use crate::engine::{Command, State as ClusterState};

/// What this node can do with its own files.
pub trait LocalBackend: Clone + Send + Sync + 'static {
    /// What it would give up by going on alone, and whether it may.
    fn standalone_plan(&self) -> impl Future<Output = Result<StandalonePlan, BackendError>> + Send;

    /// Prepares to go on alone; the agent then begins again.
    fn go_standalone(
        &self,
        request: StandaloneRequest,
        by: String,
    ) -> impl Future<Output = Result<StandaloneBegun, BackendError>> + Send;

    #[doc(hidden)]
    #[deprecated(note = "use `go_standalone`")]
    fn go_alone(
        &self,
        request: StandaloneRequest,
        by: String,
    ) -> impl Future<Output = Result<StandaloneBegun, BackendError>> + Send {
        self.go_standalone(request, by)
    }

    /// What its whole log adds up to, with entries at its end of which it does not know whether they are committed.
    fn whole_log(&self) -> Result<Arc<ClusterState>, BackendError>;

    /// Whether it may leave the cluster, and what it knows.
    fn leave_plan(&self) -> impl Future<Output = Result<LeavePlan, BackendError>> + Send;

    /// Leaves the cluster; the agent then begins again.
    fn leave(&self, request: LeaveRequest, by: String) -> impl Future<Output = Result<Left, BackendError>> + Send;
}

/// The routes of the local socket alone.
pub fn local_routes<L: LocalBackend>(backend: L) -> Router {
    Router::new()
        .route("/v1/raft/force-standalone", get(plan::<L>).post(go_standalone::<L>))
        .route("/v1/cluster/leave/keys", get(keys::<L>))
        .route("/v1/cluster/leave", get(leave_plan::<L>).post(leave::<L>))
        .method_not_allowed_fallback(super::no_such_method)
        .with_state(backend)
}

/// `GET /v1/raft/force-standalone`: nothing is changed.
async fn plan<L: LocalBackend>(State(backend): State<L>, _root: Root) -> Result<Json<StandalonePlan>, ApiError> {
    Ok(Json(backend.standalone_plan().await?))
}

/// `POST /v1/raft/force-standalone`.
async fn go_standalone<L: LocalBackend>(
    State(backend): State<L>,
    Root(by): Root,
    Body(request): Body<StandaloneRequest>,
) -> Result<Json<StandaloneBegun>, ApiError> {
    Ok(Json(backend.go_standalone(request, by).await?))
}

/// `GET /v1/cluster/leave`: nothing is changed.
async fn leave_plan<L: LocalBackend>(State(backend): State<L>, _root: Root) -> Result<Json<LeavePlan>, ApiError> {
    Ok(Json(backend.leave_plan().await?))
}

/// `GET /v1/cluster/leave/keys`: every key that this node knows, in the form of `GET /v1/save/`.
async fn keys<L: LocalBackend>(State(backend): State<L>, _root: Root) -> Result<Response, ApiError> {
    Ok(saved(&*backend.whole_log()?, Range::All))
}

/// `POST /v1/cluster/leave`.
async fn leave<L: LocalBackend>(
    State(backend): State<L>,
    Root(by): Root,
    Body(request): Body<LeaveRequest>,
) -> Result<Json<Left>, ApiError> {
    Ok(Json(backend.leave(request, by).await?))
}

/// `POST /v1/raft/unlisted-off`: an operator answers for nobody else acting under the old cluster.
pub async fn confirm_unlisted<D: Backend>(State(backend): State<D>, Root(by): Root) -> Result<Json<Changed>, ApiError> {
    let changed = change(&backend, Command::ConfirmUnlisted, By(by.clone())).await?;
    tracing::warn!(
        "{by} confirmed that no node that joined the old cluster without this cluster's knowledge is running"
    );
    Ok(changed)
}

/// `POST /v1/raft/whole`: an operator answers for the old cluster never coming back.
pub async fn end_standalone<D: Backend>(State(backend): State<D>, Root(by): Root) -> Result<Json<Changed>, ApiError> {
    still_answers::check_formers(&backend).await?;
    let from = backend.read(|state| state.standalone.as_ref().map(|standalone| standalone.from));
    let changed = change(&backend, Command::SayWhole, By(by.clone())).await?;
    let from = from.map_or_else(|| "the old cluster".to_owned(), |from| format!("cluster {from}"));
    tracing::warn!("{by} confirmed that {from} will never return");
    Ok(changed)
}
