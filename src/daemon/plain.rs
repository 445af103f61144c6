//! The listeners without authentication: `http_listen` and `status_listen`.

use std::path::Path;

use tokio::task::JoinSet;

use super::Start;
use crate::api::backend::Backend;
use crate::api::routes::{KnownHosts, plain_routes, status_routes};
use crate::bounded;
use crate::config::FILE_LIMIT;
use crate::net::http::serve_plain;

/// Serves the configured listeners until the returned tasks are dropped.
pub(super) fn serve<D: Backend>(start: &Start, backend: &D) -> JoinSet<()> {
    let mut tasks = JoinSet::new();
    if start.config.http_listen.is_none() && start.http.status_listen.is_none() {
        return tasks;
    }
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let resolver = bounded::read_text(Path::new("/etc/resolv.conf"), FILE_LIMIT).unwrap_or_default();
    let hosts = KnownHosts::new(&[start.name.as_str(), &host], &resolver, &start.http.hosts);
    if let Some(address) = start.config.http_listen {
        tasks.spawn(serve_plain(address, hosts.guard(plain_routes(backend.clone()))));
    }
    if let Some(address) = start.http.status_listen {
        tasks.spawn(serve_plain(address, hosts.guard(status_routes(backend.clone()))));
    }
    tasks
}
