//! TLS 1.3 on the cluster port: peer authentication and service selection.
//!
//! The client's ALPN offer selects the service, which determines whether a client certificate is required. Sessions are
//! never resumed, so every connection proves its certificate and is authorised against the replicated state.
//!
//! - `hello`: selects the cluster on a shared port. `verifier`: verifies servers.

use std::io;
use std::sync::Arc;

use rustls::client::Resumption;
use rustls::crypto::CryptoProvider;
use rustls::pki_types::{CertificateDer, PrivatePkcs8KeyDer, ServerName, UnixTime};
use rustls::server::{Acceptor, WebPkiClientVerifier};
use rustls::version::TLS13;
use rustls::{AlertDescription, CertificateError, ClientConfig, ServerConfig};
use tokio::net::TcpStream;
use tokio_rustls::{LazyConfigAcceptor, TlsConnector};

use super::identity::credentials::fingerprint;
use super::identity::{Bearer, Credentials, IdentityError, Subject};
use crate::config::PORT_DEFAULT;

mod hello;
mod verifier;

pub(crate) use hello::short_name;
pub use hello::{Hello, cluster_name};
pub use verifier::Expect;

/// A TLS stream that a client opened.
pub type ClientStream = tokio_rustls::client::TlsStream<TcpStream>;
/// A TLS stream that a server accepted.
pub type ServerStream = tokio_rustls::server::TlsStream<TcpStream>;

/// What is served behind TLS.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Service {
    /// RPC between members. Requires a member's certificate.
    Peer,
    /// The API. Requires a member's or operator's certificate.
    Http,
    /// Joining, authenticated by a join token.
    Join,
    /// Introduction, authenticated by the shared secret.
    Introduction,
}

impl Service {
    /// Its ALPN name.
    pub fn alpn(self) -> &'static [u8] {
        match self {
            Service::Peer => b"pkgctl-peer/1",
            Service::Http => b"http/1.1",
            Service::Join => b"pkgctl-join/1",
            Service::Introduction => b"pkgctl-introduction/1",
        }
    }

    fn of(alpn: &[u8]) -> Option<Self> {
        [Service::Peer, Service::Http, Service::Join, Service::Introduction].into_iter().find(|s| s.alpn() == alpn)
    }
}

/// Why a TLS connection failed.
#[derive(Debug, thiserror::Error)]
pub enum TlsError {
    /// The handshake failed. Common causes are reworded for operators.
    #[error("{0}")]
    Handshake(String),
    /// The certificates are not usable for TLS.
    #[error("TLS cannot be set up: {0}")]
    Setup(String),
    /// The peer's certificate has no valid pkgctl identity.
    #[error(transparent)]
    Unproved(#[from] IdentityError),
    /// The client's certificate does not permit this service.
    #[error("{who} of cluster {} may not use this service", .who.cluster)]
    NotForYou { who: Bearer },
    /// The other side speaks TLS but not our protocol.
    #[error("the server does not support the protocol {}: is it a pkgctl agent of this version?", String::from_utf8_lossy(.wanted.alpn()))]
    NotSpoken { wanted: Service },
}

impl std::fmt::Display for Bearer {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.subject.fmt(f)
    }
}

/// The ring provider. It is always passed explicitly, and never installed as the process default.
#[allow(deprecated, reason = "ring has no post-quantum key exchange, but aws-lc-rs is a much larger build")]
pub(in crate::net) fn provider() -> CryptoProvider {
    rustls::crypto::ring::default_provider()
}

/// The first moment at which a certificate is valid.
pub(super) fn valid_from(certificate: &CertificateDer<'_>) -> Result<UnixTime, String> {
    let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|e| e.to_string())?;
    let seconds = u64::try_from(parsed.validity().not_before.timestamp()).unwrap_or(0);
    Ok(UnixTime::since_unix_epoch(std::time::Duration::from_secs(seconds)))
}

/// The server's side: one configuration per service.
#[derive(Clone, Debug)]
pub struct ServerTls {
    me: Bearer,
    peer: Arc<ServerConfig>,
    http: Arc<ServerConfig>,
    join: Arc<ServerConfig>,
    introduction: Arc<ServerConfig>,
}

/// A connection whose handshake is done.
#[derive(Debug)]
pub struct Accepted {
    pub service: Service,
    /// The authenticated client. `None` only for [`Service::Join`] and [`Service::Introduction`].
    pub bearer: Option<Bearer>,
    pub stream: ServerStream,
}

impl ServerTls {
    /// Builds the server configurations from a node's credentials.
    ///
    /// # Errors
    /// [`TlsError::Setup`].
    pub fn new(credentials: &Credentials) -> Result<Self, TlsError> {
        let roots = verifier::store(credentials.authorities()).map_err(setup)?;
        let verifier = WebPkiClientVerifier::builder_with_provider(roots.into(), provider().into());
        let verifier = verifier.build().map_err(setup)?;
        let config = |service: Service| -> Result<Arc<ServerConfig>, TlsError> {
            let builder = ServerConfig::builder_with_provider(provider().into());
            let builder = builder.with_protocol_versions(&[&TLS13]).map_err(setup)?;
            let builder = match service {
                Service::Peer | Service::Http => builder.with_client_cert_verifier(verifier.clone()),
                Service::Join | Service::Introduction => builder.with_no_client_auth(),
            };
            let config = builder.with_single_cert(credentials.chain(), credentials.key()).map_err(setup)?;
            Ok(served(config, service))
        };
        let me = credentials.bearer().clone();
        let peer = config(Service::Peer)?;
        let http = config(Service::Http)?;
        let join = config(Service::Join)?;
        Ok(Self { me, peer, http, join, introduction: config(Service::Introduction)? })
    }

    /// Performs the server's handshake. The caller must apply a timeout.
    ///
    /// A client without ALPN is treated as an HTTP client, and still needs a certificate.
    ///
    /// # Errors
    /// Why the client was rejected. It has received a TLS alert where possible.
    pub async fn accept(&self, stream: TcpStream) -> Result<Accepted, TlsError> {
        let start = LazyConfigAcceptor::new(Acceptor::default(), stream).await.map_err(handshake)?;
        let wanted = match start.client_hello().alpn() {
            Some(mut offers) => offers.find_map(Service::of),
            None => Some(Service::Http),
        };
        // If no offered protocol is known, any configuration makes rustls send the appropriate alert.
        let service = wanted.unwrap_or(Service::Peer);
        let config = match service {
            Service::Peer => &self.peer,
            Service::Http => &self.http,
            Service::Join => &self.join,
            Service::Introduction => &self.introduction,
        };
        let stream = start.into_stream(config.clone()).await.map_err(handshake)?;
        let bearer = match (service, stream.get_ref().1.peer_certificates().and_then(<[_]>::first)) {
            (Service::Join | Service::Introduction, _) => None,
            (Service::Peer | Service::Http, Some(certificate)) => Some(Bearer::of(certificate)?),
            (Service::Peer | Service::Http, None) => {
                return Err(TlsError::Handshake("no certificate was presented".into()));
            }
        };
        match bearer {
            Some(who) if !self.permits(service, &who) => Err(TlsError::NotForYou { who }),
            bearer => Ok(Accepted { service, bearer, stream }),
        }
    }

    fn permits(&self, service: Service, who: &Bearer) -> bool {
        let subject = match (&who.subject, service) {
            (Subject::Node(_), _) => true,
            (Subject::Client(_), service) => service == Service::Http,
        };
        subject && who.cluster == self.me.cluster
    }
}

fn served(mut config: ServerConfig, service: Service) -> Arc<ServerConfig> {
    config.alpn_protocols = vec![service.alpn().to_vec()];
    config.send_tls13_tickets = 0;
    config.into()
}

/// The [`Service::Introduction`] server of a node that is not in a cluster. Its self-signed certificate proves nothing.
///
/// # Errors
/// [`TlsError::Setup`].
pub(crate) fn introduction_server() -> Result<Arc<ServerConfig>, TlsError> {
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ECDSA_P256_SHA256).map_err(setup)?;
    let certificate = rcgen::CertificateParams::default().self_signed(&key).map_err(setup)?;
    let builder = ServerConfig::builder_with_provider(provider().into());
    let builder = builder.with_protocol_versions(&[&TLS13]).map_err(setup)?.with_no_client_auth();
    let key = PrivatePkcs8KeyDer::from(key.serialize_der()).into();
    let config = builder.with_single_cert(vec![certificate.der().clone()], key).map_err(setup)?;
    Ok(served(config, Service::Introduction))
}

/// The [`Service::Introduction`] client. It accepts any server, which must then prove the shared secret.
///
/// # Errors
/// [`TlsError::Setup`].
pub fn introduction_client() -> Result<Arc<ClientConfig>, TlsError> {
    anonymous_client(verifier::MemberVerifier::any_server(), Service::Introduction, None)
}

/// Whether a server is a node without a cluster. Unlike members, such a node does not offer [`Service::Join`].
pub(crate) async fn is_in_no_cluster(stream: TcpStream) -> bool {
    let Ok(config) = anonymous_client(verifier::MemberVerifier::any_server(), Service::Join, None) else {
        return false;
    };
    let Ok(address) = stream.peer_addr() else { return false };
    let name = ServerName::IpAddress(address.ip().into());
    let refused = TlsConnector::from(config).connect(name, stream).await.err();
    let why = refused.as_ref().and_then(|e| e.get_ref()?.downcast_ref::<rustls::Error>());
    matches!(why, Some(rustls::Error::AlertReceived(AlertDescription::NoApplicationProtocol)))
}

/// The identity in a server's certificate, without verifying its issuer.
pub(super) async fn claimed_identity(stream: TcpStream) -> Option<Bearer> {
    let config = anonymous_client(verifier::MemberVerifier::any_server(), Service::Join, None).ok()?;
    let stream = connect(&config, Service::Join, stream).await.ok()?;
    Bearer::of(stream.get_ref().1.peer_certificates()?.first()?).ok()
}

/// A client configuration without a client certificate.
fn anonymous_client(
    verifier: verifier::MemberVerifier,
    service: Service,
    authority: Option<&[u8; 32]>,
) -> Result<Arc<ClientConfig>, TlsError> {
    let builder = ClientConfig::builder_with_provider(provider().into());
    let builder = builder.with_protocol_versions(&[&TLS13]).map_err(setup)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    Ok(finish(builder.with_no_client_auth(), service, authority))
}

/// The client's side of [`Service::Peer`] or [`Service::Http`].
///
/// # Errors
/// [`TlsError::Setup`].
pub fn client(credentials: &Credentials, service: Service, expect: Expect) -> Result<Arc<ClientConfig>, TlsError> {
    let verifier = verifier::MemberVerifier::anchored(credentials.authorities(), expect).map_err(setup)?;
    let builder = ClientConfig::builder_with_provider(provider().into());
    let builder = builder.with_protocol_versions(&[&TLS13]).map_err(setup)?;
    let builder = builder.dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let config = builder.with_client_auth_cert(credentials.chain(), credentials.key()).map_err(setup)?;
    Ok(finish(config, service, Some(&fingerprint(credentials.authority()))))
}

/// The [`Service::Join`] client. It trusts any member of the cluster whose CA has this SHA-256.
///
/// # Errors
/// [`TlsError::Setup`].
pub(crate) fn join_client(authority_fingerprint: [u8; 32]) -> Result<Arc<ClientConfig>, TlsError> {
    let verifier = verifier::MemberVerifier::fingerprinted(authority_fingerprint);
    anonymous_client(verifier, Service::Join, Some(&authority_fingerprint))
}

/// Offers the service and then the cluster's name in ALPN. Servers never select the latter, which only routes
/// connections on a shared port.
fn finish(mut config: ClientConfig, service: Service, authority: Option<&[u8; 32]>) -> Arc<ClientConfig> {
    let cluster = authority.map(|authority| cluster_name(authority).into_bytes());
    config.alpn_protocols = [service.alpn().to_vec()].into_iter().chain(cluster).collect();
    config.resumption = Resumption::disabled();
    // The verifier already knows the expected name.
    config.enable_sni = false;
    config.into()
}

/// Performs the client's handshake. The caller must apply a timeout.
///
/// # Errors
/// The handshake failed, or [`TlsError::NotSpoken`] if the server is not an agent.
pub async fn connect(config: &Arc<ClientConfig>, wanted: Service, stream: TcpStream) -> Result<ClientStream, TlsError> {
    finish_connect(start(config, stream).await, wanted)
}

/// Like [`connect`]. The outer error is a lost connection, and the inner one a refusal by either side.
pub(in crate::net) async fn try_connect(
    config: &Arc<ClientConfig>,
    wanted: Service,
    stream: TcpStream,
) -> io::Result<Result<ClientStream, TlsError>> {
    check_protocol(start(config, stream).await, wanted)
}

/// The handshake alone, for a caller that examines the error before [`finish_connect`].
pub(in crate::net) async fn start(config: &Arc<ClientConfig>, stream: TcpStream) -> io::Result<ClientStream> {
    let name = ServerName::IpAddress(stream.peer_addr()?.ip().into());
    TlsConnector::from(config.clone()).connect(name, stream).await
}

pub(in crate::net) fn finish_connect(
    started: io::Result<ClientStream>,
    wanted: Service,
) -> Result<ClientStream, TlsError> {
    check_protocol(started, wanted).map_err(handshake)?
}

fn check_protocol(started: io::Result<ClientStream>, wanted: Service) -> io::Result<Result<ClientStream, TlsError>> {
    match started {
        Ok(stream) if stream.get_ref().1.alpn_protocol() == Some(wanted.alpn()) => Ok(Ok(stream)),
        Ok(_) => Ok(Err(TlsError::NotSpoken { wanted })),
        Err(error) if error.kind() == io::ErrorKind::InvalidData => Ok(Err(client_handshake_error(&error))),
        Err(error) => Err(error),
    }
}

fn setup(e: impl std::fmt::Display) -> TlsError {
    TlsError::Setup(e.to_string())
}

fn handshake(e: io::Error) -> TlsError {
    TlsError::Handshake(explain(&e))
}

/// Explains a failed client handshake.
fn client_handshake_error(e: &io::Error) -> TlsError {
    let other = e
        .get_ref()
        .and_then(|e| e.downcast_ref::<rustls::Error>())
        .is_some_and(|tls| matches!(tls, rustls::Error::InvalidMessage(_)));
    let why = explain(e);
    TlsError::Handshake(if other {
        format!(
            "the server does not speak TLS ({why}). Is this the plain HTTP port (`http_listen` in agent.toml)? Use \
             the cluster port (`listen`, {PORT_DEFAULT} by default)"
        )
    } else {
        why
    })
}

/// The explanation, if either side has refused the other's certificate. In TLS 1.3, a client learns of the server's refusal only
/// when it reads.
pub(in crate::net) fn refused_certificate(error: &io::Error) -> Option<String> {
    use AlertDescription::{BadCertificate, CertificateExpired, CertificateRequired, DecryptError, UnknownCA};
    let is_refusal = matches!(
        error.get_ref()?.downcast_ref()?,
        rustls::Error::InvalidCertificate(_)
            | rustls::Error::AlertReceived(
                BadCertificate | CertificateExpired | CertificateRequired | DecryptError | UnknownCA
            )
    );
    is_refusal.then(|| explain(error))
}

/// Explains an error of a TLS stream to an operator.
pub(crate) fn explain(error: &io::Error) -> String {
    let Some(tls) = error.get_ref().and_then(|e| e.downcast_ref::<rustls::Error>()) else {
        return match error.kind() {
            io::ErrorKind::UnexpectedEof => "the other side closed the connection".into(),
            _ => error.to_string(),
        };
    };
    match tls {
        rustls::Error::InvalidCertificate(CertificateError::UnknownIssuer | CertificateError::BadSignature) => {
            "the peer's certificate is not signed by this cluster's CA: it belongs to another cluster, or the CA was replaced (`pkgctl cluster rotate-ca`)".into()
        }
        rustls::Error::InvalidCertificate(CertificateError::Expired | CertificateError::ExpiredContext { .. }) => {
            "the peer's certificate has expired, or this node's clock is wrong".into()
        }
        rustls::Error::AlertReceived(alert) => match alert {
            AlertDescription::CertificateRequired => "the peer requires a certificate issued by the cluster".into(),
            AlertDescription::UnknownCA | AlertDescription::DecryptError | AlertDescription::BadCertificate => {
                "the peer does not accept our certificate: the peer belongs to another cluster, or the CA was replaced (`pkgctl cluster rotate-ca`)".into()
            }
            AlertDescription::CertificateExpired => "our certificate has expired, or the peer's clock is wrong".into(),
            AlertDescription::NoApplicationProtocol => {
                "the peer does not offer this service: does it run an older pkgctl?".into()
            }
            other => format!("the peer refused the connection with TLS alert {other:?}"),
        },
        rustls::Error::NoCertificatesPresented => "no certificate was presented".into(),
        rustls::Error::General(why) => why.clone(),
        other => other.to_string(),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_non_tls_reply_suggests_the_plain_http_port() {
        let said =
            |e: rustls::Error| client_handshake_error(&io::Error::new(io::ErrorKind::InvalidData, e)).to_string();
        let plain = said(rustls::Error::InvalidMessage(rustls::InvalidMessage::InvalidContentType));
        assert!(plain.contains("plain HTTP port") && plain.contains("cluster port"), "{plain}");
        assert!(!said(rustls::Error::NoCertificatesPresented).contains("plain HTTP"));
    }
}
