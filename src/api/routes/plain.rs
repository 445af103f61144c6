//! What plain HTTP serves (`http_listen`): keys, watches, and the page for looking with what it reads. Never changes of packages
//! or members, nor what packages write. `status_listen` serves the same without keys and watches.

use std::net::SocketAddr;
use std::sync::Arc;

use axum::extract::{Request, State};
use axum::http::header::{LOCATION, ORIGIN};
use axum::http::{HeaderValue, StatusCode};
use axum::middleware::{self, Next};
use axum::response::{IntoResponse, Response};
use axum::routing::get;
use axum::{Extension, Router};

use super::{description, incidents, kv, metrics, overview, packages, page_routes, permits, plan, status};
use crate::api::backend::Backend;
use crate::api::failure::ApiError;
use crate::engine::NodeId;
use crate::engine::state::State as ClusterState;

/// The routes of the plain listener over a backend.
pub fn plain_routes<D: Backend>(backend: D) -> Router {
    let raft_stores = kv::raft_stores().layer(middleware::from_fn_with_state(backend.clone(), to_leader::<D>));
    finish(read_only().merge(kv::routes()).merge(raft_stores), backend)
}

/// The routes of the read-only listener.
pub(crate) fn status_routes<D: Backend>(backend: D) -> Router {
    finish(read_only(), backend)
}

/// Metrics, the status page and what it reads, as a viewer sees them.
fn read_only<D: Backend>() -> Router<D> {
    let looks = Router::new()
        .route("/v1/status", get(status::status::<D>))
        .route("/v1/changes", get(status::changes::<D>))
        .route("/metrics", get(metrics::metrics::<D>))
        .route("/v1/whoami", get(permits::whoami::<D>))
        .route("/v1/overview", get(overview::overview_route::<D>))
        .route("/v1/plan", get(plan::plan::<D>))
        .route("/v1/incidents", get(incidents::list::<D>))
        .route("/v1/packages/{name}/view", get(packages::view::<D>))
        .layer(middleware::map_response(permits::without_output));
    Router::new()
        .route("/v1/openapi.json", get(description::describe))
        .merge(looks)
        .merge(page_routes())
        .layer(Extension(Arc::<overview::Board>::default()))
}

fn finish<D: Backend>(routes: Router<D>, backend: D) -> Router {
    super::closed(routes).layer(middleware::from_fn(no_browser)).with_state(backend)
}

/// Sends a client on to the leader, as the programs before did, unless any node may answer or the client could not reach
/// the leader there: then this node asks the leader itself.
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

/// Where the leader answers plain HTTP, as long as that is not only on a machine of its own.
fn reachable(state: &ClusterState, me: NodeId, leader: NodeId) -> Option<SocketAddr> {
    let address = *state.http.get(&leader)?;
    let machine = |id| state.nodes.get(&id).map(|node| node.address.ip());
    (!address.ip().is_loopback() || machine(me) == machine(leader)).then_some(address)
}

/// A page that some browser on this machine shows must not use the node behind its user's back. Browsers say `Origin` with
/// every request that changes something, or that asks another site.
async fn no_browser(request: Request, next: Next) -> Response {
    // They say it too of a page's own scripts, which are everybody's.
    if request.headers().contains_key(ORIGIN) && !request.uri().path().starts_with("/page/") {
        let text = "this listener rejects requests from web pages (requests with an Origin header)";
        return ApiError::new(StatusCode::FORBIDDEN, "from_a_page", text).into_response();
    }
    next.run(request).await
}
