//! The listeners without authentication: `http_listen` and `status_listen`.

use std::net::SocketAddr;
use std::path::Path;

use axum::Router;

use super::Start;
use super::tasks::Tasks;
use super::warnings::{Topic, Warnings};
use crate::api::backend::Backend;
use crate::api::routes::{KnownHosts, plain_routes, status_routes};
use crate::bounded;
use crate::config::FILE_LIMIT;
use crate::net::http::{bind_with_retry, serve_plain_on};

/// Serves the configured listeners. No package depends on them, so they are not essential.
pub(super) fn serve<D: Backend>(tasks: &mut Tasks, start: &Start, backend: &D, warnings: &Warnings) {
    if start.config.http_listen.is_none() && start.http.status_listen.is_none() {
        return;
    }
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let resolver = bounded::read_text(Path::new("/etc/resolv.conf"), FILE_LIMIT).unwrap_or_default();
    let hosts = KnownHosts::new(&[start.name.as_str(), &host], &resolver, &start.http.hosts);
    if let Some(address) = start.config.http_listen {
        let router = hosts.guard(plain_routes(backend.clone()));
        let warnings = warnings.clone();
        tasks.optional("HTTP listener", move || listen("http_listen", address, router.clone(), warnings.clone()));
    }
    if let Some(address) = start.http.status_listen {
        let router = hosts.guard(status_routes(backend.clone()));
        let warnings = warnings.clone();
        tasks.optional("status listener", move || listen("status_listen", address, router.clone(), warnings.clone()));
    }
}

async fn listen(key: &str, address: SocketAddr, router: Router, warnings: Warnings) {
    let warn = |error| {
        let text = format!(
            "this node cannot listen on {address} (`{key}`): {error}; retrying. Free the port, or correct agent.toml and \
             restart the agent"
        );
        warnings.set(Topic::Listener(address), Some(text));
    };
    let listener = bind_with_retry(address, warn).await;
    warnings.set(Topic::Listener(address), None);
    serve_plain_on(listener, router).await;
}
