//! The plain HTTP listeners (`http_listen`, `status_listen`). Clients are unauthenticated, so their access is limited.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use futures::FutureExt;
use tokio::net::TcpListener;
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::Caller;
use super::server::serve_connection;
use super::slots::Slots;
use crate::net::sockets;

const CONNECTIONS_MAX: usize = 512;
/// Concurrent connections per source address.
const PER_SOURCE_MAX: usize = 256;
/// The delay after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);
/// The delay after a failed bind.
const BIND_PAUSE: Duration = Duration::from_secs(5);

/// Serves until the future is dropped, which closes every connection. A failed bind is retried and is not fatal,
/// because packages do not depend on this port.
pub async fn serve_plain(address: SocketAddr, router: axum::Router) {
    let listener =
        bind_with_retry(address, |error| tracing::error!("cannot listen on {address}: {error}; retrying")).await;
    serve_plain_on(listener, router).await;
}

/// [`serve_plain`] on a bound socket.
pub(crate) async fn serve_plain_on(listener: TcpListener, router: axum::Router) {
    let mut open = JoinSet::new();
    let slots = Slots::new(CONNECTIONS_MAX, PER_SOURCE_MAX);
    loop {
        tokio::select! {
            accepted = slots.room().then(|()| listener.accept()) => match accepted {
                Ok((stream, from)) => {
                    if sockets::tune(&stream).is_ok()
                        && let Some(slot) = slots.take(from.ip().to_string())
                    {
                        open.spawn(serve_connection(slot, router.clone(), stream, Caller::Plain { from }, None).boxed());
                    }
                }
                Err(e) => {
                    tracing::warn!("cannot accept a plain HTTP connection: {e}; retrying");
                    sleep(ACCEPT_PAUSE).await;
                }
            },
            Some(_) = open.join_next() => {}
        }
    }
}

/// Retries until the bind succeeds. `report` receives the first failure.
pub(crate) async fn bind_with_retry(address: SocketAddr, report: impl FnOnce(io::Error)) -> TcpListener {
    let mut report = Some(report);
    loop {
        match TcpListener::bind(address).await {
            Ok(listener) => {
                tracing::info!(
                    "serving plain HTTP on {address}: anyone who can connect can read the cluster status and, if this \
                     is http_listen, read and write the key/value store (docs/reference/security.md)"
                );
                return listener;
            }
            Err(e) => {
                if let Some(report) = report.take() {
                    report(e);
                }
                sleep(BIND_PAUSE).await;
            }
        }
    }
}
