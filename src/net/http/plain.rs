//! The plain HTTP listeners (`http_listen`, `status_listen`). Clients are unauthenticated, so their access is limited.

use std::io;
use std::net::SocketAddr;
use std::time::Duration;

use tokio::net::{TcpListener, TcpStream};
use tokio::task::JoinSet;
use tokio::time::sleep;

use super::{Caller, serve_stream};
use crate::net::crowd::{Crowd, Seat};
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
    let listener = bound(address).await;
    let (mut open, sources) = (JoinSet::new(), Crowd::new(PER_SOURCE_MAX));
    loop {
        tokio::select! {
            accepted = listener.accept(), if open.len() < CONNECTIONS_MAX => match accepted {
                Ok((stream, from)) => {
                    // Close the connection if its source is at the limit.
                    let Some(seat) = sources.enter(from.ip()) else { continue };
                    open.spawn(serve(stream, from, router.clone(), seat));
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

async fn bound(address: SocketAddr) -> TcpListener {
    let mut told = false;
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
                if !std::mem::replace(&mut told, true) {
                    tracing::error!(
                        "cannot listen on {address} (http_listen or status_listen): {e}; retrying every 5 s"
                    );
                }
                sleep(BIND_PAUSE).await;
            }
        }
    }
}

async fn serve(stream: TcpStream, from: SocketAddr, router: axum::Router, _seat: Seat) {
    let tuned: io::Result<()> = sockets::tune(&stream);
    if tuned.is_ok() {
        serve_stream(router, stream, Caller::Plain { from }).await;
    }
}
