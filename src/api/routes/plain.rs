//! Routes served over plain HTTP. `http_listen` serves keys, watches and the read-only web UI, but neither changes to
//! packages or members nor package output. `status_listen` serves the same without keys and watches.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{LOCATION, ORIGIN};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::{Extension, Router};

use super::methods::Serve;
use super::{anonymous, description, incidents, kv, metrics, overview, packages, page_routes, permits, plan, status};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::api::route::Route;
use crate::engine::NodeId;
use crate::engine::model::state::State as ClusterState;

/// The routes of `http_listen`.
pub(crate) fn plain_routes<D: Backend>(backend: D) -> Router {
    let raft_stores = kv::raft_stores().layer(middleware::from_fn_with_state(backend.clone(), to_leader::<D>));
    finish(read_only().merge(kv::routes()).merge(raft_stores), backend)
}

/// The routes of the read-only listener.
pub(crate) fn status_routes<D: Backend>(backend: D) -> Router {
    finish(read_only(), backend)
}

/// Metrics, the status page and what it reads, as a viewer sees them, but without the names of users.
fn read_only<D: Backend>() -> Router<D> {
    let viewer_routes = Router::new()
        .serve(Route::Status, status::status::<D>)
        .serve(Route::Changes, status::changes::<D>)
        .serve(Route::Metrics, metrics::metrics::<D>)
        .serve(Route::Whoami, permits::whoami::<D>)
        .serve(Route::Overview, overview::overview_route::<D>)
        .serve(Route::Plan, plan::plan::<D>)
        .serve(Route::Incidents, incidents::list::<D>)
        .serve(Route::HistoryGaps, incidents::gaps::<D>)
        .serve(Route::PackageView, packages::view::<D>)
        .layer(middleware::map_response(permits::without_output))
        .layer(middleware::map_response(anonymous::anonymize));
    Router::new()
        .serve(Route::Description, description::describe)
        .merge(viewer_routes)
        .merge(page_routes())
        .layer(Extension(Arc::<overview::OverviewCache>::default()))
}

fn finish<D: Backend>(routes: Router<D>, backend: D) -> Router {
    super::with_defaults(routes).layer(middleware::from_fn(no_browser)).with_state(backend)
}

/// Redirects the client to the leader, for compatibility with raftdb and raftd. This node handles the request itself if
/// it is a stale read or the client could not reach the leader's address.
async fn to_leader<D: Backend>(State(backend): State<D>, request: Request, next: Next) -> Response {
    let stale = request.uri().query().is_some_and(|query| query.split('&').any(|part| part == "level=stale"));
    let raft = backend.raft();
    let leader = raft.leader.map(|(id, _)| id).filter(|id| *id != raft.node && !stale);
    let address = leader.and_then(|leader| backend.read(|state| reachable(state, raft.node, leader)));
    let target = request.uri().path_and_query().map_or("/", |target| target.as_str());
    let location = address.and_then(|address| HeaderValue::try_from(format!("http://{address}{target}")).ok());
    match location {
        Some(location) => (StatusCode::TEMPORARY_REDIRECT, [(LOCATION, location)]).into_response(),
        None => next.run(request).await,
    }
}

/// The leader's plain HTTP address, unless it is a loopback address on another machine.
fn reachable(state: &ClusterState, me: NodeId, leader: NodeId) -> Option<SocketAddr> {
    let address = *state.http.get(&leader)?;
    let machine = |id| state.nodes.get(&id).map(|node| node.address.ip());
    (!address.ip().is_loopback() || machine(me) == machine(leader)).then_some(address)
}

/// Prevents cross-site request forgery by rejecting requests with an `Origin` header. Browsers send it with every
/// state-changing or cross-site request.
async fn no_browser(request: Request, next: Next) -> Response {
    // Browsers also send it when loading the web UI's own scripts, which are public.
    if request.headers().contains_key(ORIGIN) && !request.uri().path().starts_with("/page/") {
        let text = "this listener rejects requests from web pages (requests with an Origin header)";
        return ApiError::new(StatusCode::FORBIDDEN, "from_a_page", text).into_response();
    }
    next.run(request).await
}
