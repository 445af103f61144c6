//! Introductions on a member's port, and the per-address limit that keeps one client from blocking others.

use std::assert_matches;
use std::net::{IpAddr, SocketAddr};
use std::sync::Arc;

use pkgctl::engine::base::codec;
use pkgctl::net::frame;
use pkgctl::net::introduction::{
    IntroductionError, Knock, Purpose, SharedSecret, ToCaller, ToListener, VERSION, ask_for_token,
};
use pkgctl::net::listener::{JOINS_MAX, JOINS_PER_SOURCE};
use pkgctl::net::tls::{self, ClientStream, Service};
use rustls::version::TLS13;
use tokio::net::TcpSocket;

use super::cluster::{Cluster, NoJoin, Served, ask_to_join, own_address, raw};

fn secret(byte: u8) -> SharedSecret {
    SharedSecret::of([byte; 32])
}

fn member(secret: Option<SharedSecret>) -> Served {
    let cluster = Cluster::new();
    Served::with(cluster.node(2), "127.0.0.1:0", Arc::new(NoJoin(secret)))
}

fn from(last: u8, to: SocketAddr) -> Knock {
    Knock { to, from: Some(IpAddr::from([127, 0, 0, last])) }
}

/// Sends `Hello` from 127.0.0.`last` and returns the reply.
async fn hello(last: u8, to: SocketAddr) -> (ClientStream, ToCaller) {
    let socket = TcpSocket::new_v4().unwrap();
    socket.bind(SocketAddr::from(([127, 0, 0, last], 0))).unwrap();
    let config = tls::introduction_client().unwrap();
    let mut stream = tls::connect(&config, Service::Introduction, socket.connect(to).await.unwrap()).await.unwrap();
    let hello = ToListener::Hello { version: VERSION, purpose: Purpose::Join, nonce: [1; 32] };
    frame::write(&mut stream, 0, &codec::encode(&hello)).await.unwrap();
    let (_, answer) = frame::read(&mut stream, 1000).await.unwrap();
    (stream, codec::decode(&answer).unwrap())
}

/// Receives the challenge and then stalls, which occupies a slot until the message timeout.
async fn stalls(last: u8, to: SocketAddr) -> ClientStream {
    let (stream, answer) = hello(last, to).await;
    assert_matches!(answer, ToCaller::Challenge { .. });
    stream
}

#[lab_test::extended]
async fn slots_are_limited_per_address() {
    let served = member(Some(secret(9)));
    let mut stalled = Vec::new();
    for _ in 0..JOINS_PER_SOURCE {
        stalled.push(stalls(9, served.address).await);
    }
    let (_stream, answer) = hello(9, served.address).await;
    assert_matches!(answer, ToCaller::Busy {});
    ask_for_token(from(8, served.address), &secret(9)).await.expect("another address is served meanwhile");
    // A client that gets `Busy` retries until a slot is free.
    ask_for_token(from(9, served.address), &secret(9)).await.expect("it is served in its turn");
    drop(stalled);
    let refused = ask_for_token(from(7, served.address), &secret(8)).await.unwrap_err();
    assert!(refused.to_string().contains("do not have the same secret"), "{refused}");
}

#[tokio::test]
async fn concurrent_requests_from_one_address_all_succeed_eventually() {
    let served = member(Some(secret(9)));
    let mut asking = tokio::task::JoinSet::new();
    for _ in 0..3 * JOINS_PER_SOURCE {
        asking.spawn(async move { ask_for_token(from(9, served.address), &secret(9)).await.map(drop) });
    }
    for outcome in asking.join_all().await {
        outcome.expect("it has a token");
    }
}

#[tokio::test]
async fn without_a_secret_introductions_occupy_no_slots() {
    let served = member(None);
    let mut held = Vec::new();
    for last in 10..10 + u8::try_from(JOINS_MAX).unwrap() {
        let socket = TcpSocket::new_v4().unwrap();
        socket.bind(SocketAddr::from(([127, 0, 0, last], 0))).unwrap();
        let config = tls::introduction_client().unwrap();
        let stream = socket.connect(served.address).await.unwrap();
        held.push(tls::connect(&config, Service::Introduction, stream).await.unwrap());
    }
    // These connections send nothing, but a join is still served.
    let mut join = raw::connect(served.address, &[Service::Join.alpn()], None, &TLS13).await.unwrap();
    assert!(ask_to_join(&mut join).await.contains("nobody joins here"));
}

#[tokio::test]
async fn a_member_without_a_secret_suggests_a_join_token() {
    let refused = ask_for_token(from(9, member(None).address), &secret(9)).await.unwrap_err();
    assert_matches!(&refused, IntroductionError::Refused { why, .. } if why.contains("cluster token"), "{refused}");
}

#[tokio::test]
async fn another_service_is_distinguished_from_a_closed_port() {
    let other = tokio::net::TcpListener::bind(own_address()).await.unwrap();
    let address = other.local_addr().unwrap();
    let speaking = tokio::spawn(async move {
        let (mut stream, _) = other.accept().await.unwrap();
        tokio::io::AsyncWriteExt::write_all(&mut stream, b"HTTP/1.1 400 Bad Request\r\n\r\n").await.unwrap();
        stream
    });
    let refused = ask_for_token(from(1, address), &secret(9)).await.unwrap_err();
    assert_matches!(refused, IntroductionError::NotOurs { .. }, "{refused}");
    speaking.await.unwrap();
    let gone = ask_for_token(from(1, address), &secret(9)).await.unwrap_err();
    assert_matches!(gone, IntroductionError::NobodyListens { .. }, "{gone}");
}
