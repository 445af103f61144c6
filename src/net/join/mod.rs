//! The join protocol. Before a member admits a node, they verify that TCP and UDP work in both directions.
//!
//! The joiner connects over TLS without a client certificate, and verifies the CA by the fingerprint in the token:
//!
//! 1. The joiner sends a [`JoinRequest`] with the token's secret. A wrong secret ends the exchange, so that a member
//!    cannot be abused to probe other machines.
//! 2. The member sends a `Probe`, and probes the joiner's TCP and UDP ports at the request's source address. Each reply
//!    must carry a proof that only this joiner can compute. Meanwhile, the joiner sends the signed ping from the
//!    `Probe` to the member's keeper over UDP, and returns the reply.
//! 3. The member either reports which ports must be opened in which direction, or admits the node with a [`Welcome`].
//!
//! A retry with the same request nonce and key is safe, and yields the same node ID.
//!
//! - `client`: the joiner's side. `server`: the member's. `ports`: the proofs.
//!
//! The member's agent signs the ping as the reserved node 0. It uses only the public key from the certificate request.

use std::net::SocketAddr;
use std::time::Duration;

use ring::hmac;
use serde::de::DeserializeOwned;
use serde::{Deserialize, Serialize};

use super::datagram::Keys;
use super::frame::{self, FrameError};
use crate::engine::base::codec;
use crate::engine::{ClusterId, Level, NodeId, Nonce, Profile};
use crate::package::NodeName;

mod client;
mod ports;
mod server;

pub use client::{JoinError, Joiner};
pub(crate) use server::put_off;
pub use server::serve;

/// The number of attempts while a member is busy, and the delay between them.
pub(in crate::net) const BUSY_ATTEMPTS_MAX: u32 = 40;
pub(in crate::net) const BUSY_RETRY_DELAY: Duration = Duration::from_millis(500);

/// Version of this protocol.
pub const VERSION: u32 = 1;
/// The version that a witness sends. Members without witness support reject it, instead of admitting a node that may
/// own packages.
pub(crate) const VERSION_WITNESS: u32 = 2;
/// Further addresses a node may announce.
pub(crate) const LINKS_MAX: usize = crate::engine::network::links::LINKS_MAX;
/// Largest message of a joiner, in bytes.
const REQUEST_MAX_BYTES: usize = 16 << 10;
/// Largest message of a member, in bytes; a `Welcome` lists every member.
const ANSWER_MAX_BYTES: usize = 1 << 20;
/// The timeout for a port probe.
const PROOF_TIME_MAX: Duration = Duration::from_secs(3);
/// How long the cluster may take to add a node after the probes.
const ADMIT_TIME_MAX: Duration = Duration::from_secs(30);

/// The joiner's first message.
#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct JoinRequest {
    /// Version of the protocol.
    pub version: u32,
    /// The token's secret, hex.
    pub secret: String,
    pub name: NodeName,
    /// The address of its agent (TCP) and keeper (UDP).
    pub address: SocketAddr,
    /// Further datagram addresses.
    #[serde(default)]
    pub links: Vec<SocketAddr>,
    /// Certificate request, PEM.
    pub csr: String,
    /// Identifies this attempt, so that a retry gets the same node ID.
    pub request: Nonce,
    /// The key that authenticates replies to the port probes.
    pub proof: Nonce,
    /// The cluster level that the joiner supports. The first release omits it.
    #[serde(default)]
    pub level: Level,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
}

impl JoinRequest {
    /// The protocol version for this kind of node.
    fn version(witness: bool) -> u32 {
        if witness { VERSION_WITNESS } else { VERSION }
    }
}

impl std::fmt::Debug for JoinRequest {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        let mut out = f.debug_struct("JoinRequest");
        out.field("name", &self.name).field("address", &self.address).field("links", &self.links);
        out.field("request", &self.request).finish_non_exhaustive()
    }
}

/// A member as listed in a [`Welcome`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Member {
    pub id: NodeId,
    pub name: NodeName,
    /// The address of its agent and keeper.
    pub address: SocketAddr,
    /// Its further datagram addresses.
    #[serde(default)]
    pub links: Vec<SocketAddr>,
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub witness: bool,
}

/// The data that an admitted node needs in order to start. Everything else comes from the log.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Welcome {
    /// The new node's permanent ID.
    pub node: NodeId,
    pub cluster: ClusterId,
    /// The cluster's profile.
    pub profile: Profile,
    /// The new node's certificate, in PEM.
    pub certificate: String,
    /// The CA certificate, in PEM.
    pub authority: String,
    /// All members, including the new node.
    pub members: Vec<Member>,
}

impl Welcome {
    /// Whether the node joined as a witness.
    pub(crate) fn is_witness(&self) -> bool {
        self.members.iter().any(|member| member.id == self.node && member.witness)
    }

    /// Whether any member is a witness.
    pub(crate) fn has_witness(&self) -> bool {
        self.members.iter().any(|member| member.witness)
    }
}

/// The address and keys with which to ping the member's keeper and verify its reply.
#[derive(Clone, Debug)]
pub struct KeeperPort {
    /// The cluster's datagram keys.
    pub keys: Keys,
    pub cluster: ClusterId,
    /// The member's id.
    pub node: NodeId,
    /// Its datagram address.
    pub address: SocketAddr,
}

/// A member's operations during a join. The agent implements it.
pub trait JoinService: Send + Sync + 'static {
    /// Validates the token and the request before any port is probed.
    ///
    /// # Errors
    /// A message for the joiner's operator.
    fn check(&self, token_digest: &str, ask: &JoinRequest) -> impl Future<Output = Result<(), String>> + Send;

    /// The port of this member's keeper.
    ///
    /// # Errors
    /// A message for the joiner's operator, if no keeper is available.
    fn keeper(&self) -> Result<KeeperPort, String>;

    /// Commits `Command::AddNode` and issues a certificate for the new node ID.
    ///
    /// # Errors
    /// A message for the joiner's operator (the text of `Rejected`).
    fn admit(&self, token_digest: String, ask: JoinRequest) -> impl Future<Output = Result<Welcome, String>> + Send;
}

/// Joiner to member.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ToMember {
    /// The first message.
    Ask(JoinRequest),
    /// The keeper's reply to the signed ping, if one arrived.
    Seen {
        /// The unmodified datagram.
        pong: Option<Vec<u8>>,
    },
}

/// Member to joiner.
#[derive(Debug, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ToJoiner {
    /// The port probes have started. The joiner must send `ping` to `keeper` from its own UDP port, and return the
    /// reply.
    Probe {
        keeper: SocketAddr,
        /// A signed datagram.
        ping: Vec<u8>,
    },
    Refused {
        /// A message for the operator.
        why: String,
    },
    /// Too many joins are in progress. The request was not examined.
    Busy {},
    /// The node has joined.
    Welcome(Welcome),
}

/// Why a join or introduction exchange was interrupted.
#[derive(Debug, thiserror::Error)]
pub enum TalkError {
    /// The stream failed or a frame was not acceptable.
    #[error(transparent)]
    Frame(#[from] FrameError),
    #[error("cannot decode a join protocol message: {0}")]
    Form(#[from] codec::DecodeError),
    #[error("unexpected join protocol message")]
    OutOfTurn,
    #[error("no message received within {within:?}")]
    Silent { within: Duration },
}

pub(in crate::net) async fn send_message<T: Serialize>(
    stream: &mut (impl tokio::io::AsyncWrite + Unpin),
    message: &T,
) -> Result<(), TalkError> {
    Ok(frame::write(stream, 0, &codec::encode(message)).await?)
}

pub(in crate::net) async fn receive_message<T: DeserializeOwned>(
    stream: &mut (impl tokio::io::AsyncRead + Unpin),
    limit: usize,
    within: Duration,
) -> Result<T, TalkError> {
    let read = tokio::time::timeout(within, frame::read(stream, limit)).await;
    let (_, body) = read.map_err(|_| TalkError::Silent { within })??;
    Ok(codec::decode(&body)?)
}

/// The first bytes of a port probe and of its reply.
const PROBE_MAGIC: [u8; 4] = *b"PKGJ";
/// Probe and reply have the same length, which prevents traffic amplification.
const PROBE_BYTES: usize = 20;

/// A probe: magic, nonce, padding.
fn probe(nonce: Nonce) -> [u8; PROBE_BYTES] {
    let mut out = [0; PROBE_BYTES];
    out[..4].copy_from_slice(&PROBE_MAGIC);
    out[4..12].copy_from_slice(&nonce.0.to_be_bytes());
    out
}

/// Whether `bytes` starts like a port probe.
pub(crate) fn is_probe(bytes: &[u8]) -> bool {
    bytes.starts_with(&PROBE_MAGIC)
}

/// The reply to a probe: the magic bytes and a MAC of the probe, keyed with `proof`. `None` if it is not a valid probe.
pub fn answer_to(probe: &[u8], proof: Nonce) -> Option<[u8; PROBE_BYTES]> {
    if probe.len() != PROBE_BYTES || !is_probe(probe) {
        return None;
    }
    let key = hmac::Key::new(hmac::HMAC_SHA256, &proof.0.to_be_bytes());
    let mut out = [0; PROBE_BYTES];
    out[..4].copy_from_slice(&PROBE_MAGIC);
    out[4..].copy_from_slice(&hmac::sign(&key, probe).as_ref()[..PROBE_BYTES - 4]);
    Some(out)
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn arbitrary_messages_are_refused_without_panic(bytes in prop::collection::vec(any::<u8>(), 0..400)) {
            prop_assert!(codec::decode::<ToMember>(&bytes).is_err());
            prop_assert!(codec::decode::<ToJoiner>(&bytes).is_err());
        }

        #[test]
        fn only_a_probe_is_answered(bytes in prop::collection::vec(any::<u8>(), 0..40), ours in any::<bool>()) {
            let mut bytes = bytes;
            if ours && bytes.len() >= 4 {
                bytes[..4].copy_from_slice(&PROBE_MAGIC);
            }
            let is_probe = bytes.len() == PROBE_BYTES && bytes.starts_with(&PROBE_MAGIC);
            prop_assert_eq!(answer_to(&bytes, Nonce(1)).is_some(), is_probe);
        }
    }

    #[test]
    fn an_answer_proves_the_joiner_and_the_probe() {
        let answer = answer_to(&probe(Nonce(1)), Nonce(2)).unwrap();
        assert_ne!(answer_to(&probe(Nonce(1)), Nonce(3)).unwrap(), answer);
        assert_ne!(answer_to(&probe(Nonce(2)), Nonce(2)).unwrap(), answer);
    }

    #[test]
    fn a_request_does_not_show_its_secret() {
        let ask = JoinRequest {
            version: VERSION,
            secret: "c0ffee".into(),
            name: NodeName::new("n2").unwrap(),
            address: "10.0.0.2:7447".parse().unwrap(),
            links: vec![],
            csr: String::new(),
            request: Nonce(1),
            proof: Nonce(2),
            level: Level::PROGRAM,
            witness: false,
        };
        assert!(!format!("{ask:?}").contains("c0ffee"));
    }
}
