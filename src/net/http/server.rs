//! Serves an axum router on accepted streams and on the agent's Unix socket.

use std::sync::Arc;
use std::time::Duration;

use futures::{FutureExt, TryFutureExt};
use hyper::body::Incoming;
use hyper::header::{CONNECTION, HeaderValue};
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::activity::{ObservedStream, observe};
use super::slots::{Activity, Slot, Slots};
use super::{ApiSocket, Caller, Login};

/// The timeout for a request's headers, including idle time before the request.
const HEAD_TIME_MAX: Duration = Duration::from_secs(60);
/// The size limit of the request line and headers.
const HEAD_MAX_BYTES: usize = 64 << 10;
/// Concurrent connections on the Unix socket.
const LOCAL_MAX: usize = 512;
/// How often to check that the socket file still exists.
const CHECK_EVERY: Duration = Duration::from_secs(1);
/// The delay after a failed accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves one connection until it ends.
pub async fn serve_stream(router: axum::Router, stream: impl AsyncRead + AsyncWrite + Unpin + Send, caller: Caller) {
    serve_in(&Slots::new(usize::MAX, usize::MAX), router, stream, caller).await;
}

/// Serves one connection of a listener until it ends or is displaced.
pub(crate) async fn serve_in(
    slots: &Slots,
    router: axum::Router,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    caller: Caller,
) {
    if let Some(slot) = slots.take(caller.to_string()) {
        serve_connection(slot, router, stream, caller, None).await;
    }
}

pub(super) async fn serve_connection(
    slot: Slot,
    router: axum::Router,
    stream: impl AsyncRead + AsyncWrite + Unpin + Send,
    caller: Caller,
    login: Option<Login>,
) {
    let who = caller.to_string();
    let router = TowerToHyperService::new(router);
    let slot = Arc::new(slot);
    let stream = TokioIo::new(ObservedStream::new(stream, slot.clone()));
    let own_slot = slot.clone();
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(caller.clone());
        if let Some(login) = login {
            request.extensions_mut().insert(login);
        }
        let slot = own_slot.clone();
        router.call(observe(request, &slot)).map_ok(move |mut response: axum::response::Response| {
            slot.begin(Activity::Waiting);
            // A client that keeps its connection busy would otherwise never give way.
            if slot.is_listener_full() {
                response.headers_mut().insert(CONNECTION, HeaderValue::from_static("close"));
            }
            response
        })
    });
    let mut builder = http1::Builder::new();
    // `max_buf_size` applies only while the headers are incomplete, so `max_header_size` is needed too.
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIME_MAX).max_buf_size(HEAD_MAX_BYTES);
    builder.max_header_size(HEAD_MAX_BYTES);
    tokio::select! {
        // A displaced connection must not begin another request.
        biased;
        () = slot.displaced() => tracing::debug!("connection from {who} closed to make room for another"),
        ended = builder.serve_connection(stream, service) => {
            if let Err(e) = ended {
                tracing::debug!("connection from {who} closed: {e}");
            }
        }
    }
}

/// Serves the agent's socket until the future is dropped, which closes every connection. A deleted socket file is
/// recreated, unless another process is listening at its path.
pub async fn serve_unix(mut api_socket: ApiSocket, router: axum::Router) {
    let mut open = JoinSet::new();
    let slots = Slots::new(LOCAL_MAX, LOCAL_MAX);
    let mut path_check = interval(CHECK_EVERY);
    path_check.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut last_error = None;
    loop {
        tokio::select! {
            accepted = slots.room().then(|()| api_socket.listener().accept()) => {
                let peer = accepted.and_then(|(stream, _)| Ok((stream.peer_cred()?, stream)));
                match peer {
                    Ok((peer, stream)) => {
                        let login = peer.pid().and_then(Login::of).filter(|login| login.uid != peer.uid());
                        let caller = Caller::Local { uid: peer.uid() };
                        if let Some(slot) = slots.take(caller.to_string()) {
                            open.spawn(serve_connection(slot, router.clone(), stream, caller, login).boxed());
                        }
                    }
                    Err(e) => {
                        tracing::warn!("cannot accept on the local socket: {e}; retrying");
                        sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
            Some(_) = open.join_next() => {}
            _ = path_check.tick() => api_socket = rebind_if_removed(api_socket, &mut last_error),
        }
    }
}

/// Returns the socket, or a new one if its file was removed. Consecutive identical errors are logged once.
fn rebind_if_removed(api_socket: ApiSocket, last_error: &mut Option<String>) -> ApiSocket {
    if api_socket.is_at_path() {
        *last_error = None;
        return api_socket;
    }
    match api_socket.bind_again() {
        Ok(again) => {
            tracing::warn!(
                "{} was removed, which made this agent unreachable; the socket has been recreated",
                api_socket.path().display()
            );
            *last_error = None;
            again
        }
        Err(why) => {
            let why = why.to_string();
            if last_error.as_ref() != Some(&why) {
                tracing::error!(
                    "cannot recreate the local socket, so local commands cannot reach this agent: {why}; retrying \
                     every second"
                );
                *last_error = Some(why);
            }
            api_socket
        }
    }
}

#[cfg(test)]
mod tests {
    use tokio::io::{AsyncReadExt, AsyncWriteExt};

    use super::*;
    use crate::net::socket_path::{Found, SocketFile, look, until_dead};

    #[tokio::test]
    async fn oversized_headers_are_rejected_even_if_they_arrive_in_one_read() {
        for (bytes, status) in [(HEAD_MAX_BYTES, "404"), (HEAD_MAX_BYTES + 1, "431"), (100_000, "431")] {
            let (mut client, server) = tokio::io::duplex(1 << 20);
            let frame = "GET / HTTP/1.1\r\nconnection: close\r\nx: \r\n\r\n";
            let head = frame.replace("x: ", &format!("x: {}", "x".repeat(bytes - frame.len())));
            client.write_all(head.as_bytes()).await.unwrap();
            serve_stream(axum::Router::new(), server, Caller::Local { uid: 0 }).await;
            let mut answer = String::new();
            client.read_to_string(&mut answer).await.unwrap();
            assert!(answer.starts_with(&format!("HTTP/1.1 {status}")), "{bytes}: {answer}");
        }
    }

    #[tokio::test]
    async fn another_process_keeps_the_path_until_its_socket_is_stale() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        let mut api_socket = ApiSocket::bind(&path).unwrap();
        let mut last_error = None;
        std::fs::remove_file(&path).unwrap();
        let other = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let theirs = SocketFile::at(&path).unwrap();
        for _ in 0..2 {
            api_socket = rebind_if_removed(api_socket, &mut last_error);
            assert!(theirs.is_at(&path), "it was stolen");
            assert!(last_error.as_ref().is_some_and(|why| why.contains("in use by a running agent")), "{last_error:?}");
        }
        other.set_nonblocking(true).unwrap();
        assert!(other.accept().is_err(), "it was disturbed");
        drop(other);
        until_dead(&path);
        let _api_socket = rebind_if_removed(api_socket, &mut last_error);
        assert!(!theirs.is_at(&path) && look(&path).unwrap() == Found::Live, "what nobody serves is replaced");
        assert_eq!(last_error, None);
    }
}
