//! The joiner's side of a join.

use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use rustls::ClientConfig;
use tokio::time::{interval, sleep, timeout};

use super::ports::{REPEAT_EVERY, answer_tcp, answer_udp};
use super::{
    ADMIT_TIME_MAX, ANSWER_MAX_BYTES, BUSY_ATTEMPTS_MAX, BUSY_RETRY_DELAY, JoinRequest, PROOF_TIME_MAX, TalkError,
    ToJoiner, ToMember, Welcome, receive_message, send_message,
};
use crate::engine::{Level, Nonce};
use crate::net::identity::Subject;
use crate::net::identity::credentials::fingerprint_pem;
use crate::net::port::{self, Connections, Datagrams, Shared};
use crate::net::tls::{self, ClientStream, Service, TlsError};
use crate::net::token::JoinToken;
use crate::net::{random, sockets};
use crate::package::NodeName;

/// The timeout for all attempts at a TCP connection and TLS handshake.
const CONNECT_TIME_MAX: Duration = Duration::from_secs(10);
/// How often the exchange is repeated after a lost connection.
const INTERRUPTIONS_MAX: usize = 2;
/// How long the member may take for its first answer.
const FIRST_ANSWER_TIME_MAX: Duration = Duration::from_secs(10);

/// The listen backlog for the member's probes.
const BACKLOG: u32 = 8;

/// Why a join failed. Nothing was changed unless the message says so.
#[derive(Debug, thiserror::Error)]
pub enum JoinError {
    /// This node's own port is not free.
    #[error("cannot listen on {protocol} {address}: {source}. Choose an address of this node and a free port")]
    Port {
        /// `tcp` or `udp`.
        protocol: &'static str,
        address: SocketAddr,
        source: io::Error,
    },
    /// The member is unreachable or failed authentication.
    #[error(
        "cannot contact the member at {address}: {why}. Check that pkgctl-agent is running there and that tcp {} is \
         open between the two nodes",
        .address.port()
    )]
    Member { address: SocketAddr, why: String },
    /// The member stopped responding or sent an invalid message.
    #[error(
        "the exchange with the member at {address} was interrupted: {why}. Join again with the same token: if this \
         node was already added, it gets the same id"
    )]
    BrokeOff { address: SocketAddr, why: TalkError },
    /// The member had no free join slot on any attempt.
    #[error("the member at {address} is busy with other joining nodes: join again with the same token")]
    Busy { address: SocketAddr },
    /// The member's reason for refusing.
    #[error("{0}")]
    Refused(String),
    /// The response does not match the token.
    #[error("the member's response is invalid: {0}. Create a new token with `pkgctl cluster token` and join again")]
    Answer(String),
}

/// Why the member did not accept the request.
enum Refusal {
    Busy,
    Reason(String),
}

/// The parameters of a join.
#[derive(Debug)]
pub struct Joiner {
    /// The operator's token.
    pub token: JoinToken,
    /// This node's name.
    pub name: NodeName,
    /// The address that this node's agent and keeper will use. Its TCP and UDP ports must be free.
    pub address: SocketAddr,
    /// Further datagram addresses.
    pub links: Vec<SocketAddr>,
    /// Whether to join as a witness.
    pub witness: bool,
    /// Certificate request, PEM.
    pub csr: String,
    /// Identifies this attempt. Store it with the key, and reuse it until the join succeeds.
    pub request: Nonce,
    /// Set if another process holds the port and forwards its traffic.
    pub shared: Option<Shared>,
}

impl Joiner {
    /// Requests to join, and answers the member's probes meanwhile. Both ports are free again when it returns.
    pub async fn join(self) -> Result<Welcome, JoinError> {
        let mut interruptions = Vec::new();
        for _ in 0..BUSY_ATTEMPTS_MAX {
            match self.join_once().await {
                Err(JoinError::Busy { .. }) => {}
                // The request's nonce makes a repetition safe.
                Err(error @ JoinError::BrokeOff { why: TalkError::Frame(_), .. })
                    if interruptions.len() < INTERRUPTIONS_MAX =>
                {
                    interruptions.push(error);
                }
                // Only the earlier error says that the node may have been added.
                Err(error @ JoinError::Member { .. }) => return Err(interruptions.pop().unwrap_or(error)),
                outcome => return outcome,
            }
            sleep(BUSY_RETRY_DELAY).await;
        }
        Err(JoinError::Busy { address: self.token.address })
    }

    async fn join_once(&self) -> Result<Welcome, JoinError> {
        let member = self.token.address;
        let taken = |protocol| move |source| JoinError::Port { protocol, address: self.address, source };
        let (listener, socket) = match &self.shared {
            Some(shared) => (Connections::Shared(shared.clone()), Datagrams::Shared(shared.clone())),
            None => {
                let both = port::both(self.address, BACKLOG);
                let (tcp, udp) = both.map_err(|(protocol, source)| taken(protocol)(source))?;
                (Connections::Own(tcp), Datagrams::Own(udp))
            }
        };
        let tls = tls::join_client(self.token.authority);
        let tls = tls.map_err(|e| JoinError::Member { address: member, why: e.to_string() })?;
        let mut stream = self.connect(&tls).await.map_err(|why| JoinError::Member { address: member, why })?;
        let proof = random::nonce();
        let welcome = tokio::select! {
            outcome = self.exchange(&mut stream, &socket, proof) => {
                outcome.map_err(|why| JoinError::BrokeOff { address: member, why })?
            }
            source = answer_tcp(&listener, proof) => return Err(taken("tcp")(source)),
        };
        let welcome = welcome.map_err(|refusal| match refusal {
            Refusal::Busy => JoinError::Busy { address: member },
            Refusal::Reason(why) => JoinError::Refused(why),
        })?;
        self.check(&welcome, &stream).map_err(JoinError::Answer)?;
        Ok(welcome)
    }

    /// Waits for a member whose agent is restarting, as it does when a witness joins or leaves, and in a CA rotation.
    async fn connect(&self, tls: &Arc<ClientConfig>) -> Result<ClientStream, String> {
        let mut why = format!("no connection within {CONNECT_TIME_MAX:?}");
        let attempts = async {
            loop {
                match self.connect_once(tls).await {
                    Ok(outcome) => return outcome.map_err(|error| error.to_string()),
                    Err(error) => why = tls::explain(&error),
                }
                sleep(BUSY_RETRY_DELAY).await;
            }
        };
        timeout(CONNECT_TIME_MAX, attempts).await.unwrap_or(Err(why))
    }

    /// Connects from the announced address, so that the member sees the one that it will probe.
    async fn connect_once(&self, tls: &Arc<ClientConfig>) -> io::Result<Result<ClientStream, TlsError>> {
        let stream = sockets::connect(Some(self.address.ip()), self.token.address).await?;
        sockets::tune(&stream)?;
        tls::try_connect(tls, Service::Join, stream).await
    }

    async fn exchange(
        &self,
        stream: &mut ClientStream,
        socket: &Datagrams,
        proof: Nonce,
    ) -> Result<Result<Welcome, Refusal>, TalkError> {
        send_message(stream, &ToMember::Ask(self.request(proof))).await?;
        let (keeper, ping) = match receive_message(stream, ANSWER_MAX_BYTES, FIRST_ANSWER_TIME_MAX).await? {
            ToJoiner::Probe { keeper, ping } => (keeper, ping),
            ToJoiner::Refused { why } => return Ok(Err(Refusal::Reason(why))),
            ToJoiner::Busy {} => return Ok(Err(Refusal::Busy)),
            ToJoiner::Welcome(_) => return Err(TalkError::OutOfTurn),
        };
        let pong = timeout(PROOF_TIME_MAX, ping_keeper(socket, keeper, &ping, proof)).await;
        let pong = pong.ok().and_then(Result::ok);
        send_message(stream, &ToMember::Seen { pong }).await?;
        // The member may still be probing the udp port.
        let within = PROOF_TIME_MAX + ADMIT_TIME_MAX;
        let answer = tokio::select! {
            answer = receive_message(stream, ANSWER_MAX_BYTES, within) => answer?,
            Err(e) = answer_udp(socket, proof, None) => return Err(TalkError::Frame(e.into())),
        };
        match answer {
            ToJoiner::Welcome(welcome) => Ok(Ok(welcome)),
            ToJoiner::Refused { why } => Ok(Err(Refusal::Reason(why))),
            ToJoiner::Probe { .. } | ToJoiner::Busy {} => Err(TalkError::OutOfTurn),
        }
    }

    fn request(&self, proof: Nonce) -> JoinRequest {
        JoinRequest {
            version: JoinRequest::version(self.witness),
            secret: self.token.secret.hex(),
            name: self.name.clone(),
            address: self.address,
            links: self.links.clone(),
            csr: self.csr.clone(),
            request: self.request,
            proof,
            level: Level::PROGRAM,
            witness: self.witness,
        }
    }

    /// Checks that the response has the token's CA and the cluster in the member's certificate.
    fn check(&self, welcome: &Welcome, stream: &ClientStream) -> Result<(), String> {
        if fingerprint_pem(&welcome.authority).map_err(|e| e.to_string())? != self.token.authority {
            return Err("its CA does not match the join token".into());
        }
        let certificate = stream.get_ref().1.peer_certificates().and_then(<[_]>::first);
        let certificate = certificate.ok_or("the member presented no certificate")?;
        let member = crate::net::identity::Bearer::of(certificate).map_err(|e| e.to_string())?;
        match member.subject {
            Subject::Node(_) if member.cluster == welcome.cluster => Ok(()),
            Subject::Node(_) | Subject::Client(_) => {
                Err("it names a different cluster than the member's certificate".into())
            }
        }
    }
}

/// Sends the signed ping until the keeper replies, and answers the member's probes meanwhile.
async fn ping_keeper(socket: &Datagrams, keeper: SocketAddr, ping: &[u8], proof: Nonce) -> io::Result<Vec<u8>> {
    let mut repeat = interval(REPEAT_EVERY);
    let sending = async {
        loop {
            repeat.tick().await;
            // Ignore send errors: the next datagram may get through.
            let _ = socket.send_to(ping, keeper).await;
        }
    };
    tokio::select! {
        pong = answer_udp(socket, proof, Some(keeper)) => pong,
        () = sending => unreachable!("the loop above has no end"),
    }
}
