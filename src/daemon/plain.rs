//! The listeners without authentication: `http_listen` and `status_listen`.

use std::path::Path;

use super::Start;
use super::tasks::Tasks;
use crate::api::backend::Backend;
use crate::api::routes::{KnownHosts, plain_routes, status_routes};
use crate::bounded;
use crate::config::FILE_LIMIT;
use crate::net::http::serve_plain;

/// Serves the configured listeners. No package depends on them, so they are not essential.
pub(super) fn serve<D: Backend>(tasks: &mut Tasks, start: &Start, backend: &D) {
    if start.config.http_listen.is_none() && start.http.status_listen.is_none() {
        return;
    }
    let host = nix::unistd::gethostname().unwrap_or_default().to_string_lossy().into_owned();
    let resolver = bounded::read_text(Path::new("/etc/resolv.conf"), FILE_LIMIT).unwrap_or_default();
    let hosts = KnownHosts::new(&[start.name.as_str(), &host], &resolver, &start.http.hosts);
    if let Some(address) = start.config.http_listen {
        let router = hosts.guard(plain_routes(backend.clone()));
        tasks.optional("HTTP listener", move || serve_plain(address, router.clone()));
    }
    if let Some(address) = start.http.status_listen {
        let router = hosts.guard(status_routes(backend.clone()));
        tasks.optional("status listener", move || serve_plain(address, router.clone()));
    }
}
