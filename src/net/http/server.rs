//! Serves an axum router on streams that somebody else accepted, and on the agent's Unix socket.

use std::time::Duration;

use hyper::body::Incoming;
use hyper::server::conn::http1;
use hyper::service::{Service, service_fn};
use hyper_util::rt::{TokioIo, TokioTimer};
use hyper_util::service::TowerToHyperService;
use tokio::io::{AsyncRead, AsyncWrite};
use tokio::task::JoinSet;
use tokio::time::{MissedTickBehavior, interval, sleep};

use super::{ApiSocket, Caller};

/// How long a request's head may take, waiting for it on an idle connection included.
const HEAD_TIME_MAX: Duration = Duration::from_secs(60);
/// Largest head of a request, in bytes.
const HEAD_MAX_BYTES: usize = 64 << 10;
/// Connections on the Unix socket served at once.
const LOCAL_MAX: usize = 256;
/// Time between two looks whether the Unix socket still has its name.
const LOOK_EVERY: Duration = Duration::from_secs(1);
/// Pause after the system refused to accept.
const ACCEPT_PAUSE: Duration = Duration::from_millis(100);

/// Serves one connection until it ends.
pub async fn serve_stream(router: axum::Router, stream: impl AsyncRead + AsyncWrite + Unpin + Send, caller: Caller) {
    let who = caller.to_string();
    let router = TowerToHyperService::new(router);
    let service = service_fn(move |mut request: hyper::Request<Incoming>| {
        request.extensions_mut().insert(caller.clone());
        router.call(request)
    });
    let mut builder = http1::Builder::new();
    // The buffer's limit is looked at only where a head is not complete yet.
    builder.timer(TokioTimer::new()).header_read_timeout(HEAD_TIME_MAX).max_buf_size(HEAD_MAX_BYTES);
    builder.max_header_size(HEAD_MAX_BYTES);
    if let Err(e) = builder.serve_connection(TokioIo::new(stream), service).await {
        tracing::debug!("connection from {who} closed: {e}");
    }
}

/// Serves the agent's socket until the future is dropped, which ends every connection. If its name is taken away, it is
/// bound again, unless another live process has the name.
pub async fn serve_unix(mut api_socket: ApiSocket, router: axum::Router) {
    let mut open = JoinSet::new();
    let mut look = interval(LOOK_EVERY);
    look.set_missed_tick_behavior(MissedTickBehavior::Delay);
    let mut lost = None;
    loop {
        tokio::select! {
            accepted = api_socket.listener().accept(), if open.len() < LOCAL_MAX => {
                let peer = accepted.and_then(|(stream, _)| Ok((stream.peer_cred()?.uid(), stream)));
                match peer {
                    Ok((uid, stream)) => {
                        open.spawn(serve_stream(router.clone(), stream, Caller::Local { uid }));
                    }
                    Err(e) => {
                        tracing::warn!("cannot accept on the local socket: {e}; retrying");
                        sleep(ACCEPT_PAUSE).await;
                    }
                }
            }
            Some(_) = open.join_next() => {}
            _ = look.tick() => api_socket = keep_name(api_socket, &mut lost),
        }
    }
}

/// Answers the api_socket, or another one where it has lost its name. Why that is not possible is said once in a row.
fn keep_name(api_socket: ApiSocket, lost: &mut Option<String>) -> ApiSocket {
    if api_socket.has_its_name() {
        *lost = None;
        return api_socket;
    }
    match api_socket.bind_again() {
        Ok(again) => {
            tracing::warn!(
                "{} was removed, which made this agent unreachable; the socket has been recreated",
                api_socket.path().display()
            );
            *lost = None;
            again
        }
        Err(why) => {
            let why = why.to_string();
            if lost.as_ref() != Some(&why) {
                tracing::error!(
                    "cannot recreate the local socket, so local commands cannot reach this agent: {why}; retrying \
                     every second"
                );
                *lost = Some(why);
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
    async fn a_head_is_too_long_beyond_its_limit_also_when_it_arrives_at_once() {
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
    async fn a_name_that_another_live_process_has_is_left_to_it_until_it_is_gone() {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        let (mut api_socket, mut lost) = (ApiSocket::bind(&path).unwrap(), None);
        std::fs::remove_file(&path).unwrap();
        let other = std::os::unix::net::UnixListener::bind(&path).unwrap();
        let theirs = SocketFile::at(&path).unwrap();
        for _ in 0..2 {
            api_socket = keep_name(api_socket, &mut lost);
            assert!(theirs.is_at(&path), "it was stolen");
            assert!(lost.as_ref().is_some_and(|why| why.contains("in use by a running agent")), "{lost:?}");
        }
        other.set_nonblocking(true).unwrap();
        assert!(other.accept().is_err(), "it was disturbed");
        drop(other);
        until_dead(&path);
        let _api_socket = keep_name(api_socket, &mut lost);
        assert!(!theirs.is_at(&path) && look(&path).unwrap() == Found::Live, "what nobody serves is replaced");
        assert_eq!(lost, None);
    }
}
