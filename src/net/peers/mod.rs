//! Calls between members: `raft::peers` over mutual TLS, one request at a time on a connection, a pool per node.
//!
//! On a new connection the server first accepts or refuses the client, so that a refusal is known before any request is
//! sent. Request frames, whose kind identifies the call, then alternate with reply frames.
//!
//! - `link`: the pool of connections to one node. `dial`: the choice among its addresses.
//! - `serve`: the server side.
//!
//! A node id beyond the applied log is admitted on the CA's signature. A lagging node would otherwise reject a newly
//! joined leader.
//!
//! Connection attempts outlive their callers, because a handshake can take longer than a heartbeat timeout. A TCP
//! attempt is limited to between 250 and 900 ms, depending on the profile, because the kernel resends a lost SYN only
//! after a second.
//!
//! A member with `links` is also dialled on those, shortly after its first address.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::sync::{Arc, Mutex, PoisonError};
use std::time::Duration;

use super::identity::Credentials;
use super::removed::{RemovalNotice, Removed};
use super::tls::{self, Expect, Service};
use crate::engine::{NodeId, Profile};
use crate::raft::peers::{PeerCall, PeerError, Peers};
use dial::{Addresses, Dialer, Refusals};
use link::{Link, RemovalWatch};

mod dial;
mod link;
mod serve;

pub(crate) use serve::{not_a_member, turn_away};
pub use serve::{refuse, serve};

/// The size limit of a request or reply body. Snapshots are sent in chunks.
pub const BODY_MAX_BYTES: usize = 8 << 20;

/// Kinds of frames from server to client.
mod reply {
    /// Accepts a connection, or carries a reply.
    pub const OK: u8 = 0;
    /// Refuses a connection or request. The body is the reason.
    pub(crate) const REFUSED: u8 = 1;
    /// The client was removed from the cluster. The body is [`super::Removed`] as text.
    pub(crate) const REMOVED: u8 = 2;
}
/// Largest refusal read, in bytes.
const REFUSAL_MAX_BYTES: usize = 4 << 10;

/// Calls that share a pool. Proposals wait for commits, and must not use up the connections that heartbeats need.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum CallClass {
    Consensus,
    Work,
}

impl CallClass {
    fn of(call: PeerCall) -> Self {
        match call {
            PeerCall::Append | PeerCall::Vote | PeerCall::PreVote | PeerCall::Transfer => CallClass::Consensus,
            PeerCall::Snapshot
            | PeerCall::Propose
            | PeerCall::Ask
            | PeerCall::Connections
            | PeerCall::ReadIndex
            | PeerCall::LedIndex => CallClass::Work,
        }
    }

    /// The maximum number of connections to one node.
    fn open_max(self) -> usize {
        match self {
            CallClass::Consensus => 8,
            CallClass::Work => 32,
        }
    }
}

/// Timeouts for peer connections. They are independent of a call's timeout, which may be shorter than a handshake.
#[derive(Clone, Copy, Debug)]
pub struct Patience {
    /// For the tcp connection. A lost SYN is sent again after 1 s only, so a new attempt beats waiting for it.
    pub connect: Duration,
    /// For the TLS handshake and the server's greeting.
    pub handshake: Duration,
    /// How long a connection waits for a reply after its caller has timed out.
    pub linger: Duration,
}

impl From<Profile> for Patience {
    fn from(profile: Profile) -> Self {
        let (connect, handshake, linger) = match profile {
            Profile::Default | Profile::Fast | Profile::Fastest => (250, 1000, 250),
            Profile::Vm => (500, 2500, 500),
            Profile::Wan => (900, 5000, 1000),
        };
        let ms = Duration::from_millis;
        Self { connect: ms(connect), handshake: ms(handshake), linger: ms(linger) }
    }
}

/// The RPC client for other members. Clones share the connections. Requires a tokio runtime.
#[derive(Clone, Debug)]
pub struct TlsPeers(Arc<Inner>);

#[derive(Debug)]
struct Inner {
    credentials: Arc<Credentials>,
    timeouts: Patience,
    removal_signal: Arc<RemovalNotice>,
    addresses: Arc<Addresses>,
    refusals: Arc<Refusals>,
    links: Mutex<BTreeMap<(NodeId, CallClass), Arc<Link>>>,
}

impl TlsPeers {
    pub fn new(credentials: Arc<Credentials>, timeouts: Patience) -> Self {
        Self(Arc::new(Inner {
            credentials,
            timeouts,
            removal_signal: Arc::default(),
            addresses: Arc::default(),
            refusals: Arc::default(),
            links: Mutex::default(),
        }))
    }

    /// Waits until a member reports that this node was removed. Returns the notification and its sender.
    pub async fn removed(&self) -> (Removed, NodeId) {
        self.0.removal_signal.heard().await
    }

    /// The members whose last connection failed because of a certificate, with the reason.
    pub(crate) fn refusals(&self) -> BTreeMap<NodeId, String> {
        self.0.refusals.all()
    }

    /// Drops the connections to a node that is no longer a member.
    pub fn forget(&self, node: NodeId) {
        self.links().retain(|(to, _), _| *to != node);
    }

    fn links(&self) -> std::sync::MutexGuard<'_, BTreeMap<(NodeId, CallClass), Arc<Link>>> {
        self.0.links.lock().unwrap_or_else(PoisonError::into_inner)
    }

    fn link(&self, to: NodeId, address: SocketAddr, class: CallClass) -> Result<Arc<Link>, tls::TlsError> {
        let mut links = self.links();
        if let Some(link) = links.get(&(to, class)).filter(|link| link.address() == address) {
            return Ok(link.clone());
        }
        let dialer = Dialer { node: to, address, others: self.0.addresses.clone(), refusals: self.0.refusals.clone() };
        let link = Arc::new(self.new_link(dialer, class)?);
        links.insert((to, class), link.clone());
        Ok(link)
    }

    fn new_link(&self, dialer: Dialer, class: CallClass) -> Result<Link, tls::TlsError> {
        let cluster = self.0.credentials.bearer().cluster;
        let tls = tls::client(&self.0.credentials, Service::Peer, Expect::Node(cluster, dialer.node))?;
        let removal =
            RemovalWatch { me: self.0.credentials.bearer().clone(), removal_signal: self.0.removal_signal.clone() };
        Ok(Link::new(dialer, tls, self.0.timeouts, class.open_max(), removal))
    }

    /// Whether the member accepts a new connection at exactly this address.
    pub(crate) async fn connects(&self, node: NodeId, address: SocketAddr) -> bool {
        let dialer = Dialer { node, address, others: Arc::default(), refusals: Arc::default() };
        let Ok(link) = self.new_link(dialer, CallClass::Work) else { return false };
        link.dial().await.is_ok()
    }
}

impl Peers for TlsPeers {
    async fn call(
        &self,
        to: NodeId,
        address: SocketAddr,
        call: PeerCall,
        body: Vec<u8>,
        within: Duration,
    ) -> Result<Vec<u8>, PeerError> {
        let unsent = |why: String| PeerError::Unreachable { node: to, address, why };
        if body.len() > BODY_MAX_BYTES {
            return Err(unsent(format!("the request has {} bytes; the maximum is {BODY_MAX_BYTES}", body.len())));
        }
        let link = self.link(to, address, CallClass::of(call)).map_err(|e| unsent(e.to_string()))?;
        link.call(call, body, within).await
    }

    fn set_addresses(&self, members: BTreeMap<NodeId, Vec<SocketAddr>>) {
        // Connections from before a member's `links` were known would be slow to notice a failed network.
        for node in self.0.addresses.replace(members) {
            self.forget(node);
        }
    }
}
