//! Routes restricted to local root: force-standalone, leaving the cluster, and confirmations about the old cluster.
//! Those that access the node's files are served only on the local socket.

use std::future::Future;
use std::sync::Arc;

use axum::extract::State;
use axum::response::Response;
use axum::{Json, Router};

use super::body::{Body, By, Root};
use super::confirm_off;
use super::kv::saved;
use super::methods::Serve;
use super::packages::change;
use crate::api::backend::{Backend, BackendError};
use crate::api::failure::ApiError;
use crate::api::route::Route;
use crate::api::types::Changed;
use crate::api::types::credentials::Erased;
use crate::api::types::raft::{LeavePlan, LeaveRequest, Left, StandaloneBegun, StandalonePlan, StandaloneRequest};
use crate::engine::kv::Range;
use crate::engine::{Command, State as ClusterState};

/// Operations on this node's own files.
pub trait LocalBackend: Clone + Send + Sync + 'static {
    /// Previews force-standalone: whether it is allowed, and what would be lost.
    fn standalone_plan(&self) -> impl Future<Output = Result<StandalonePlan, BackendError>> + Send;

    /// Prepares force-standalone; the agent then restarts.
    fn go_standalone(
        &self,
        request: StandaloneRequest,
        by: String,
    ) -> impl Future<Output = Result<StandaloneBegun, BackendError>> + Send;

    /// The state after applying this node's entire log, including trailing entries not known to be committed.
    fn whole_log(&self) -> Result<Arc<ClusterState>, BackendError>;

    /// Previews leaving the cluster, including whether it is allowed.
    fn leave_plan(&self) -> impl Future<Output = Result<LeavePlan, BackendError>> + Send;

    /// Leaves the cluster; the agent then restarts.
    fn leave(&self, request: LeaveRequest, by: String) -> impl Future<Output = Result<Left, BackendError>> + Send;
}

/// Routes served only on the local socket.
pub fn local_routes<L: LocalBackend>(backend: L) -> Router {
    Router::new()
        .serve(Route::StandalonePlan, plan::<L>)
        .serve(Route::ForceStandalone, go_standalone::<L>)
        .serve(Route::LeaveKeys, keys::<L>)
        .serve(Route::LeavePlan, leave_plan::<L>)
        .serve(Route::LeaveCluster, leave::<L>)
        .method_not_allowed_fallback(super::no_such_method)
        .layer(axum::middleware::from_fn(super::audit::log))
        .with_state(backend)
}

/// `POST /v1/cluster/erase`, which a node also serves outside a cluster. `erase` receives the caller's name.
pub(crate) fn erase_route<F>(erase: impl Fn(String) -> F + Clone + Send + Sync + 'static) -> Router
where
    F: Future<Output = Result<Json<Erased>, ApiError>> + Send + 'static,
{
    Router::new()
        .serve(Route::Erase, move |Root(by): Root| erase(by))
        .method_not_allowed_fallback(super::no_such_method)
        .layer(axum::middleware::from_fn(super::audit::log))
}

/// `GET /v1/raft/force-standalone`: preview only.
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

/// `GET /v1/cluster/leave`: preview only.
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

/// `POST /v1/raft/unlisted-off`: an operator confirms that no unknown member of the old cluster is running.
pub(crate) async fn confirm_unlisted<D: Backend>(
    State(backend): State<D>,
    Root(by): Root,
) -> Result<Json<Changed>, ApiError> {
    let changed = change(&backend, Command::ConfirmUnlisted, By(by.clone())).await?;
    tracing::warn!(
        "{by} confirmed that no node that joined the old cluster without this cluster's knowledge is running"
    );
    Ok(changed)
}

/// `POST /v1/raft/whole`: an operator confirms that the old cluster will never return.
pub(crate) async fn end_standalone<D: Backend>(
    State(backend): State<D>,
    Root(by): Root,
) -> Result<Json<Changed>, ApiError> {
    confirm_off::check_former_members(&backend).await?;
    let from = backend.read(|state| state.standalone.as_ref().map(|standalone| standalone.from));
    let changed = change(&backend, Command::EndStandalone, By(by.clone())).await?;
    let from = from.map_or_else(|| "the old cluster".to_owned(), |from| format!("cluster {from}"));
    tracing::warn!("{by} confirmed that {from} will never return");
    Ok(changed)
}
