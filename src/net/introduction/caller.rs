//! The connecting side of an introduction: a node that requests a join token, or a command on a member that invites a
//! node.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::time::Duration;

use tokio::io::{AsyncRead, AsyncWrite};
use tokio::time::{sleep, timeout};

use super::proof::{BYTES, Purpose, Side, Transcript};
use super::refusal::Refusal;
use super::{
    IN_NO_CLUSTER, Invitation, JOIN_TIME_MAX, MESSAGE_MAX_BYTES, MESSAGE_TIME_MAX, Newcomer, SharedSecret,
    TOKEN_TIME_MAX, ToCaller, ToListener, VERSION, out_of_turn,
};
use crate::net::join::{BUSY_ATTEMPTS_MAX, BUSY_RETRY_DELAY, TalkError, receive_message, send_message};
use crate::net::tls::{self, ClientStream, Service, TlsError};
use crate::net::token::{BadToken, JoinToken};
use crate::net::{random, sockets};

/// The timeout for the TCP connection, and again for the TLS handshake.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(5);

/// Why an introduction failed. Nothing was changed unless the message says so.
#[derive(Debug, thiserror::Error)]
pub enum IntroductionError {
    /// The connection failed, so the peer's state is unknown.
    #[error("cannot reach {address}: {why}")]
    Unreachable { address: SocketAddr, why: String },
    /// The connection was refused.
    #[error("nothing is listening on {address}")]
    NobodyListens { address: SocketAddr },
    /// The TCP connection succeeded, but the handshake timed out. The peer may be frozen.
    #[error("{address} is unresponsive: no handshake within {CONNECT_TIME_MAX:?}")]
    Silent { address: SocketAddr },
    /// The peer is a node that is not in a cluster.
    #[error("{address} refused: {IN_NO_CLUSTER}")]
    InNoCluster { address: SocketAddr },
    /// Another service uses the port.
    #[error("{address} is not a pkgctl cluster port: {why}")]
    NotOurs { address: SocketAddr, why: String },
    /// The peer has a different secret, or the connection is being intercepted.
    #[error(
        "the peer at {address} did not prove that it has this node's secret, so neither the secret nor a join token was sent to it: compare \
         the output of `pkgctl cluster secret` on both nodes; if it matches, another host is impersonating the peer"
    )]
    Unproved { address: SocketAddr },
    /// The peer had no free slot on any attempt.
    #[error("{address} is busy with other joining nodes: try again in a moment")]
    Busy { address: SocketAddr },
    #[error("{address} refused: {why}")]
    Refused { address: SocketAddr, why: String },
    /// The peer stopped responding or sent an invalid message.
    #[error("the exchange with {address} was interrupted: {why}")]
    BrokeOff { address: SocketAddr, why: TalkError },
    #[error("{address} returned an invalid join token: {why}")]
    Token { address: SocketAddr, why: BadToken },
}

/// The destination of an introduction, and optionally its source address.
#[derive(Clone, Copy, Debug)]
pub struct Knock {
    /// The other node's cluster port.
    pub to: SocketAddr,
    /// An address of this node.
    pub from: Option<IpAddr>,
}

/// Requests a join token from a member, retrying while the member is busy.
///
/// # Errors
/// [`IntroductionError`].
pub async fn ask_for_token(knock: Knock, secret: &SharedSecret) -> Result<JoinToken, IntroductionError> {
    for _ in 0..BUSY_ATTEMPTS_MAX {
        match request_token_once(knock, secret).await {
            Err(IntroductionError::Busy { .. }) => sleep(BUSY_RETRY_DELAY).await,
            outcome => return outcome,
        }
    }
    Err(IntroductionError::Busy { address: knock.to })
}

async fn request_token_once(knock: Knock, secret: &SharedSecret) -> Result<JoinToken, IntroductionError> {
    let address = knock.to;
    let (mut stream, channel) = opened(knock).await?;
    let exchange = async {
        match prove(&mut stream, channel, Purpose::Join, secret).await? {
            Proved::Both => {}
            Proved::Not => return Ok(Err(IntroductionError::Unproved { address })),
            Proved::Refused(why) => return Ok(Err(refused(address, why))),
            Proved::Busy => return Ok(Err(IntroductionError::Busy { address })),
        }
        match receive_message(&mut stream, MESSAGE_MAX_BYTES, TOKEN_TIME_MAX + MESSAGE_TIME_MAX).await? {
            ToCaller::Token { token } => Ok(token.parse().map_err(|why| IntroductionError::Token { address, why })),
            ToCaller::Refused { why } => Ok(Err(refused(address, why))),
            ToCaller::Challenge { .. } | ToCaller::Proof { .. } | ToCaller::Busy {} | ToCaller::Joined(_) => {
                out_of_turn()
            }
        }
    };
    exchange.await.unwrap_or_else(|why| Err(IntroductionError::BrokeOff { address, why }))
}

/// Invites a node that is not in a cluster, and returns its new identity. `invitation` is called only after the node
/// has proved the secret.
///
/// # Errors
/// [`IntroductionError`]. If the invitation was already sent, the node may have joined anyway.
pub(crate) async fn invite<E>(
    knock: Knock,
    secret: &SharedSecret,
    invitation: impl AsyncFnOnce() -> Result<Invitation, E>,
) -> Result<Result<Newcomer, IntroductionError>, E> {
    let address = knock.to;
    let (mut stream, channel) = match opened(knock).await {
        Ok(opened) => opened,
        Err(error) => return Ok(Err(error)),
    };
    let broke = |why| Ok(Err(IntroductionError::BrokeOff { address, why }));
    match prove(&mut stream, channel, Purpose::Invite, secret).await {
        Ok(Proved::Both) => {}
        Ok(Proved::Not) => return Ok(Err(IntroductionError::Unproved { address })),
        Ok(Proved::Refused(why)) => return Ok(Err(IntroductionError::Refused { address, why })),
        Ok(Proved::Busy) => return Ok(Err(IntroductionError::Busy { address })),
        Err(why) => return broke(why),
    }
    let message = ToListener::Invitation(invitation().await?);
    let talk = async {
        send_message(&mut stream, &message).await?;
        match receive_message(&mut stream, MESSAGE_MAX_BYTES, JOIN_TIME_MAX).await? {
            ToCaller::Joined(newcomer) => Ok(Ok(newcomer)),
            ToCaller::Refused { why } => Ok(Err(IntroductionError::Refused { address, why })),
            ToCaller::Challenge { .. } | ToCaller::Proof { .. } | ToCaller::Token { .. } | ToCaller::Busy {} => {
                out_of_turn()
            }
        }
    };
    match talk.await {
        Ok(outcome) => Ok(outcome),
        Err(why) => broke(why),
    }
}

fn refused(address: SocketAddr, why: String) -> IntroductionError {
    match Refusal::decode(why) {
        Refusal::InNoCluster => IntroductionError::InNoCluster { address },
        Refusal::Other(why) => IntroductionError::Refused { address, why },
    }
}

async fn opened(knock: Knock) -> Result<(ClientStream, [u8; BYTES]), IntroductionError> {
    let stream = connect(knock).await?;
    let channel = exported(&stream, knock.to)?;
    Ok((stream, channel))
}

async fn connect(knock: Knock) -> Result<ClientStream, IntroductionError> {
    let Knock { to: address, from } = knock;
    let unreachable = |why: String| IntroductionError::Unreachable { address, why };
    let connected = timeout(CONNECT_TIME_MAX, sockets::connect(from, address)).await;
    let connected = connected.map_err(|_| unreachable(format!("no connection within {CONNECT_TIME_MAX:?}")))?;
    let stream = connected.map_err(|e| match e.kind() {
        io::ErrorKind::ConnectionRefused => IntroductionError::NobodyListens { address },
        _ => unreachable(e.to_string()),
    })?;
    sockets::tune(&stream).map_err(|e| unreachable(e.to_string()))?;
    let config = tls::introduction_client().map_err(|e| unreachable(e.to_string()))?;
    let shaken = timeout(CONNECT_TIME_MAX, tls::connect(&config, Service::Introduction, stream)).await;
    shaken.map_err(|_| IntroductionError::Silent { address })?.map_err(|error| match error {
        TlsError::NotSpoken { .. } | TlsError::Handshake(_) => {
            IntroductionError::NotOurs { address, why: error.to_string() }
        }
        TlsError::Setup(_) | TlsError::Unproved(_) | TlsError::NotForYou { .. } => unreachable(error.to_string()),
    })
}

fn exported(stream: &ClientStream, address: SocketAddr) -> Result<[u8; BYTES], IntroductionError> {
    super::channel(stream.get_ref().1).map_err(|e| IntroductionError::NotOurs { address, why: e.to_string() })
}

pub(super) enum Proved {
    Both,
    Not,
    Refused(String),
    Busy,
}

/// Exchanges proofs. The caller sends its proof first.
pub(super) async fn prove(
    stream: &mut (impl AsyncRead + AsyncWrite + Unpin),
    channel: [u8; BYTES],
    purpose: Purpose,
    secret: &SharedSecret,
) -> Result<Proved, TalkError> {
    let caller = random::bytes();
    send_message(stream, &ToListener::Hello { version: VERSION, purpose, nonce: caller }).await?;
    let listener = match receive_message(stream, MESSAGE_MAX_BYTES, MESSAGE_TIME_MAX).await? {
        ToCaller::Challenge { nonce } => nonce,
        ToCaller::Refused { why } => return Ok(Proved::Refused(why)),
        ToCaller::Busy {} => return Ok(Proved::Busy),
        ToCaller::Proof { .. } | ToCaller::Token { .. } | ToCaller::Joined(_) => return out_of_turn(),
    };
    let transcript = Transcript { purpose, channel, caller, listener };
    send_message(stream, &ToListener::Proof { mac: transcript.prove(secret, Side::Caller) }).await?;
    match receive_message(stream, MESSAGE_MAX_BYTES, MESSAGE_TIME_MAX).await? {
        ToCaller::Proof { mac } if transcript.proves(secret, Side::Listener, &mac) => Ok(Proved::Both),
        ToCaller::Proof { .. } => Ok(Proved::Not),
        ToCaller::Refused { why } => Ok(Proved::Refused(why)),
        ToCaller::Challenge { .. } | ToCaller::Token { .. } | ToCaller::Busy {} | ToCaller::Joined(_) => out_of_turn(),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn the_released_refusal_of_a_node_without_a_cluster_is_recognized() {
        let error = refused(([127, 0, 0, 1], 1).into(), "that node is in no cluster itself".to_owned());
        assert_matches!(error, IntroductionError::InNoCluster { .. });
    }
}
