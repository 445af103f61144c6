//! Clients that keep a listener full never keep a new one from being served.

use std::convert::Infallible;
use std::io::ErrorKind;
use std::sync::Arc;
use std::time::Duration;

use axum::body::{Body, Bytes};
use axum::routing::{get, post};
use nix::sys::resource::{Resource, getrlimit, setrlimit};
use openraft::impls::TokioRuntime;
use pkgctl::engine::NodeId;
use pkgctl::net::http::{ApiSocket, Endpoint, serve_plain, serve_unix};
use pkgctl::net::identity::Credentials;
use pkgctl::net::listener::HANDSHAKES_PER_SOURCE;
use pkgctl::net::tls::{self, Expect, Service};
use test_support::poll_until;
use tokio::io::{AsyncReadExt, AsyncWriteExt};
use tokio::net::{TcpStream, UnixStream};
use tokio::sync::Barrier;

use super::cluster::{CLUSTER, Cluster, LONG, NoJoin, Served, own_address, router};

/// The limits that docs/reference/security.md documents.
const LOCAL_MAX: usize = 512;
const TLS_MAX: usize = 1024;
const PLAIN_PER_ADDRESS_MAX: usize = 256;
const EXCESS: usize = 20;
/// Shorter than any timeout after which the server closes a connection anyway.
const PROMPTLY: Duration = Duration::from_secs(8);

const LONG_POLL: &str = "GET /wait?after=1&within_ms=30000 HTTP/1.1\r\nhost: x\r\n\r\n";
/// What clients send before they stop sending and reading.
const STALLED: [&str; 7] = [
    LONG_POLL,
    "",
    "GET /who HTTP/1.1\r\nho",
    "GET /who HTTP/1.1\r\nhost: x\r\n\r\n",
    "POST /echo HTTP/1.1\r\nhost: x\r\ncontent-length: 9\r\n\r\n{",
    "GET /large HTTP/1.1\r\nhost: x\r\n\r\n",
    "GET /watch HTTP/1.1\r\nhost: x\r\n\r\n",
];

fn routes() -> axum::Router {
    // Both ends of every connection are in this process.
    let (_, hard) = getrlimit(Resource::RLIMIT_NOFILE).unwrap();
    setrlimit(Resource::RLIMIT_NOFILE, hard, hard).unwrap();
    let large = Bytes::from(vec![0; 1 << 20]);
    router()
        .route("/wait", get(std::future::pending::<()>))
        .route("/echo", post(async |body: String| body))
        .route("/large", get(move || std::future::ready(large.clone())))
        .route("/watch", get(async || Body::from_stream(futures::stream::pending::<Result<Bytes, Infallible>>())))
}

async fn assert_served(endpoint: &Endpoint, beside: &str) {
    let answer = endpoint.request_within(PROMPTLY, "POST", "/echo", Some(b"halt".to_vec())).await;
    assert_eq!(answer.map(|answer| answer.body), Ok(b"halt".to_vec()), "beside {beside:?}");
}

#[tokio::test]
async fn stalled_local_clients_give_way_but_a_change_in_progress_does_not() {
    for stalled in STALLED {
        let dir = tempfile::tempdir().unwrap();
        let path = dir.path().join("api.sock");
        let step = Arc::new(Barrier::new(2));
        let handler_step = step.clone();
        let change = move |_body: String| async move {
            handler_step.wait().await;
            handler_step.wait().await;
        };
        let server = tokio::spawn(serve_unix(ApiSocket::bind(&path).unwrap(), routes().route("/change", post(change))));
        let endpoint = Endpoint::Unix(path.clone());
        let crowd = async {
            step.wait().await;
            let mut clients = Vec::new();
            for _ in 0..LOCAL_MAX + EXCESS {
                let mut client = UnixStream::connect(&path).await.unwrap();
                client.write_all(stalled.as_bytes()).await.unwrap();
                clients.push(client);
                tokio::task::yield_now().await;
            }
            assert_served(&endpoint, stalled).await;
            step.wait().await;
        };
        let (changed, ()) = tokio::join!(endpoint.request("POST", "/change", Some(b"{}".to_vec())), crowd);
        assert_eq!(changed.unwrap().status, 200);
        server.abort();
    }
}

#[tokio::test]
async fn a_full_listener_keeps_no_connection_alive() {
    let dir = tempfile::tempdir().unwrap();
    let path = dir.path().join("api.sock");
    let server = tokio::spawn(serve_unix(ApiSocket::bind(&path).unwrap(), routes()));
    let mut clients = Vec::new();
    for _ in 0..LOCAL_MAX {
        clients.push(UnixStream::connect(&path).await.unwrap());
        tokio::task::yield_now().await;
    }
    let last = clients.last_mut().unwrap();
    last.write_all(b"GET /who HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    let mut answer = String::new();
    tokio::time::timeout(PROMPTLY, last.read_to_string(&mut answer)).await.unwrap().unwrap();
    assert!(answer.starts_with("HTTP/1.1 200") && answer.contains("connection: close"), "{answer}");
    server.abort();
}

#[tokio::test]
async fn a_users_long_polls_give_way_to_that_user_and_spare_the_others() {
    let cluster = Cluster::new();
    let served = Served::serving(cluster.node(2), "127.0.0.1:0", Arc::new(NoJoin::default()), routes());
    let expect = Expect::Node(CLUSTER, NodeId(2));
    let connect = async |credentials: &Credentials| {
        let config = tls::client(credentials, Service::Http, expect).unwrap();
        tls::connect(&config, Service::Http, TcpStream::connect(served.address).await.unwrap()).await.unwrap()
    };
    let (alice, other) = (cluster.operator("alice"), cluster.node(1));
    let mut idle = connect(&other).await;
    let mut polls = Vec::new();
    for _ in 0..TLS_MAX + EXCESS {
        let mut poll = connect(&alice).await;
        poll.write_all(LONG_POLL.as_bytes()).await.unwrap();
        polls.push(poll);
    }
    assert_served(&Endpoint::Tls { address: served.address, expect, credentials: alice.clone() }, LONG_POLL).await;
    let closed = tokio::time::timeout(PROMPTLY, polls[0].read_u8()).await;
    assert!(matches!(closed, Ok(Err(_))), "the oldest poll is closed: {closed:?}");
    idle.write_all(b"GET /who HTTP/1.1\r\nhost: x\r\n\r\n").await.unwrap();
    assert_eq!(idle.read_u8().await.unwrap(), b'H');
}

#[tokio::test]
async fn stalled_handshakes_give_way_to_a_client_at_the_same_address() {
    let cluster = Cluster::new();
    let served = Served::node(&cluster, 2);
    let credentials = cluster.operator("alice");
    let endpoint = Endpoint::Tls { address: served.address, expect: Expect::Member(CLUSTER), credentials };
    let mut stalled = Vec::new();
    for _ in 0..HANDSHAKES_PER_SOURCE {
        stalled.push(TcpStream::connect(served.address).await.unwrap());
    }
    let answered = poll_until::<TokioRuntime, _>(LONG, Duration::from_millis(20), async || {
        endpoint.request("GET", "/who", None).await.ok()
    });
    answered.await.expect("the client is served");
    let newest = stalled.pop().unwrap().into_std().unwrap().peek(&mut [0]);
    assert!(newest.is_err_and(|error| error.kind() == ErrorKind::WouldBlock), "the handshakes timed out first");
}

#[tokio::test]
async fn long_polls_on_a_plain_listener_give_way_to_a_client_at_the_same_address() {
    let address = std::net::TcpListener::bind(own_address()).unwrap().local_addr().unwrap();
    let server = tokio::spawn(serve_plain(address, routes()));
    let mut polls = Vec::new();
    for _ in 0..PLAIN_PER_ADDRESS_MAX + EXCESS {
        let connected = poll_until::<TokioRuntime, _>(LONG, Duration::from_millis(20), async || {
            TcpStream::connect(address).await.ok()
        });
        let mut poll = connected.await.expect("the listener is bound");
        poll.write_all(LONG_POLL.as_bytes()).await.unwrap();
        polls.push(poll);
    }
    assert_served(&Endpoint::Plain(address), LONG_POLL).await;
    server.abort();
}
