//! Probes of the networks between members, and the UDP ports of this node's unconfirmed links.
//!
//! A probe is the signed `Ping` of a joining node, which a keeper answers over the network on which it arrived. The keeper knows
//! only confirmed links. Until then the agent holds the link's UDP port and answers in its place, so the probes pass the same
//! firewall rules as the leases will.

use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::task::{Context, Poll};
use std::time::Duration;

use tokio::io::ReadBuf;
use tokio::net::UdpSocket;
use tokio::time::{sleep, timeout};

use super::datagram::{self, JOINER, Keys, MAX_BYTES};
use super::only_here::is_own;
use super::peers::TlsPeers;
use super::random;
use crate::engine::lease::Message;
use crate::engine::network::links::{Path, PathState};
use crate::engine::{ClusterId, NodeId, Nonce};

const PINGS: usize = 8;
const PING_INTERVAL: Duration = Duration::from_millis(250);
/// The attempts outlast a restart of the peer's agent.
const CONNECTION_ATTEMPTS: usize = 4;
const CONNECTION_INTERVAL: Duration = Duration::from_millis(700);

/// The part of the keeper's configuration that probes need.
#[derive(Debug)]
pub(crate) struct Membership {
    pub cluster: ClusterId,
    pub node: NodeId,
    pub keys: Keys,
    /// Each member's `listen` address, followed by its confirmed links.
    pub addresses: BTreeMap<NodeId, Vec<SocketAddr>>,
}

impl Membership {
    fn is_confirmed(&self, link: SocketAddr) -> bool {
        self.addresses.get(&self.node).is_some_and(|own| own.contains(&link))
    }
}

/// Clones share the ports.
#[derive(Clone, Debug)]
pub(crate) struct LinkProber {
    peers: TlsPeers,
    /// `links` in agent.toml.
    configured: Arc<[SocketAddr]>,
    shared: Arc<Mutex<Shared>>,
}

#[derive(Debug, Default)]
struct Shared {
    membership: Option<Arc<Membership>>,
    /// Tasks only borrow these sockets, so that removing one frees its port immediately.
    pending: BTreeMap<SocketAddr, UdpSocket>,
    /// Wakes [`LinkProber::answer_probes`] for a new socket.
    waker: Option<std::task::Waker>,
}

impl LinkProber {
    pub(crate) fn new(peers: TlsPeers, configured: &[SocketAddr]) -> Self {
        Self { peers, configured: configured.into(), shared: Arc::default() }
    }

    pub(crate) fn configured(&self) -> &[SocketAddr] {
        &self.configured
    }

    fn shared(&self) -> MutexGuard<'_, Shared> {
        self.shared.lock().unwrap_or_else(PoisonError::into_inner)
    }

    /// Frees the ports of confirmed links, which the keeper is about to bind.
    pub(crate) fn configure(&self, membership: Membership) {
        let mut shared = self.shared();
        shared.pending.retain(|link, _| !membership.is_confirmed(*link));
        shared.membership = Some(Arc::new(membership));
    }

    /// Checks that the host has the address, and binds its UDP port if the link is pending.
    pub(crate) fn prepare(&self, link: SocketAddr) -> Result<(), String> {
        if !is_own(link.ip()) {
            return Err(format!("no interface of that node has the address {}", link.ip()));
        }
        let mut shared = self.shared();
        let Some(membership) = &shared.membership else { return Ok(()) };
        if !self.configured.contains(&link) || membership.is_confirmed(link) || shared.pending.contains_key(&link) {
            return Ok(());
        }
        let socket = bind(link).map_err(|error| format!("its UDP port cannot be bound: {error}"))?;
        shared.pending.insert(link, socket);
        if let Some(waker) = shared.waker.take() {
            waker.wake();
        }
        Ok(())
    }

    /// Answers the probes of unconfirmed links, until the future is dropped.
    pub(crate) async fn answer_probes(self) {
        std::future::poll_fn(|cx| self.poll_pending(cx)).await;
    }

    /// Never completes. Under a flood, tokio's budget makes a socket report `Pending`, so other tasks still run.
    fn poll_pending(&self, cx: &mut Context<'_>) -> Poll<()> {
        let mut shared = self.shared();
        shared.waker = Some(cx.waker().clone());
        let Some(membership) = &shared.membership else { return Poll::Pending };
        let mut bytes = [0; MAX_BYTES + 1];
        for socket in shared.pending.values() {
            loop {
                let mut buffer = ReadBuf::new(&mut bytes);
                let Poll::Ready(received) = socket.poll_recv_from(cx, &mut buffer) else { break };
                if let Ok(from) = received
                    && let Some(pong) = answer(membership, buffer.filled())
                {
                    // A send error is equivalent to packet loss.
                    let _ = socket.try_send_to(&pong, from);
                }
            }
        }
        Poll::Pending
    }

    /// Without `tests_tcp`, the TCP port is assumed to work.
    pub(crate) async fn probe(&self, path: Path, tests_tcp: bool) -> PathState {
        let Some(membership) = self.shared().membership.clone() else { return PathState::Silent };
        if !ping(&membership, path).await.unwrap_or(false) {
            return PathState::Silent;
        }
        if tests_tcp && !self.connects(path).await {
            return PathState::NoConnection;
        }
        PathState::Works
    }

    /// The member's `listen` address.
    pub(crate) fn listen_address(&self, node: NodeId) -> Option<SocketAddr> {
        self.shared().membership.as_ref()?.addresses.get(&node)?.first().copied()
    }

    async fn connects(&self, path: Path) -> bool {
        for _ in 0..CONNECTION_ATTEMPTS {
            if self.peers.connects(path.peer, path.to).await {
                return true;
            }
            sleep(CONNECTION_INTERVAL).await;
        }
        false
    }
}

fn bind(address: SocketAddr) -> io::Result<UdpSocket> {
    let socket = std::net::UdpSocket::bind(address)?;
    socket.set_nonblocking(true)?;
    UdpSocket::from_std(socket)
}

fn answer(Membership { cluster, node, keys, .. }: &Membership, bytes: &[u8]) -> Option<Vec<u8>> {
    let Ok((JOINER, Message::Ping { nonce })) = datagram::open(keys, *cluster, *node, bytes) else { return None };
    Some(datagram::seal(keys, *cluster, *node, JOINER, &Message::Pong { nonce, ready: false }))
}

/// Whether the peer answers a datagram from this end of the path.
async fn ping(membership: &Membership, path: Path) -> io::Result<bool> {
    let socket = bind(SocketAddr::new(path.from.ip(), 0))?;
    socket.connect(path.to).await?;
    let nonce = random::nonce();
    let ping = datagram::seal(&membership.keys, membership.cluster, JOINER, path.peer, &Message::Ping { nonce });
    for _ in 0..PINGS {
        let _ = socket.send(&ping).await;
        if timeout(PING_INTERVAL, pong(membership, &socket, path.peer, nonce)).await.is_ok() {
            return Ok(true);
        }
    }
    Ok(false)
}

/// Waits for the peer's answer to the ping with this nonce.
async fn pong(membership: &Membership, socket: &UdpSocket, peer: NodeId, nonce: Nonce) {
    let mut buffer = [0; MAX_BYTES + 1];
    while let Ok(length) = socket.recv(&mut buffer).await {
        let opened = datagram::open(&membership.keys, membership.cluster, JOINER, &buffer[..length]);
        if matches!(opened, Ok((from, Message::Pong { nonce: echoed, .. })) if from == peer && echoed == nonce) {
            return;
        }
    }
    // The ping was refused. The port may be open for the next one.
    std::future::pending::<()>().await;
}
