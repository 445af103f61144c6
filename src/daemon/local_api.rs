//! The local API socket. Its router can be replaced while it is open, so it serves both before and after a join.

use std::path::PathBuf;
use std::sync::{Arc, PoisonError, RwLock};

use anyhow::Result;
use axum::Router;
use axum::extract::Request;
use axum::http::StatusCode;
use axum::response::Response;
use hyper::service::Service;
use hyper_util::service::TowerToHyperService;

use crate::api::failure::ApiError;
use crate::net::http::{ApiSocket, RestartMarker, serve_unix};

pub(super) struct LocalApi {
    active_router: Arc<RwLock<Router>>,
    restart_marker: RestartMarker,
    serving: tokio::task::JoinHandle<()>,
}

impl LocalApi {
    /// Opens the socket. Requests fail with 503 until a router is set.
    pub(super) fn open(path: PathBuf) -> Result<Self> {
        let restart_marker = RestartMarker::beside(&path);
        let socket = ApiSocket::bind(path)?;
        let active_router = Arc::new(RwLock::new(Router::new().fallback(starting)));
        let current = active_router.clone();
        let router = Router::new().fallback(move |request: Request| dispatch(current.clone(), request));
        Ok(Self { active_router, restart_marker, serving: tokio::spawn(serve_unix(socket, router)) })
    }

    /// Waits until the listener has crashed, and returns its name.
    pub(super) async fn failed(&mut self) -> &'static str {
        let _ = (&mut self.serving).await;
        "local API listener"
    }

    /// Replaces the router, which completes a restart. Requests in progress finish on the old one.
    pub(super) fn set_router(&self, router: Router) {
        *self.active_router.write().unwrap_or_else(PoisonError::into_inner) = router;
        self.restart_marker.clear();
    }

    /// Tells local clients to hold their requests until the restarted agent serves them.
    pub(super) fn announce_restart(&self) {
        if let Err(error) = self.restart_marker.set() {
            tracing::warn!("cannot announce the restart: {error}; local commands fail until it is complete");
        }
    }
}

impl Drop for LocalApi {
    fn drop(&mut self) {
        self.serving.abort();
    }
}

async fn starting() -> ApiError {
    let text = "this agent is starting; nothing was changed: try again in a moment";
    ApiError::new(StatusCode::SERVICE_UNAVAILABLE, "unavailable", text)
}

async fn dispatch(active_router: Arc<RwLock<Router>>, request: Request) -> Response {
    let router = active_router.read().unwrap_or_else(PoisonError::into_inner).clone();
    let Ok(response) = TowerToHyperService::new(router).call(request).await;
    response
}
