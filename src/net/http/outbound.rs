//! The HTTP client for servers outside the cluster: health checks and webhooks.

use std::error::Error;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::sync::Arc;

use reqwest::dns::{Addrs, Name, Resolve, Resolving};
use reqwest::{Client, ClientBuilder, redirect};
use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::{WebPkiServerVerifier, verify_server_name};
use rustls::pki_types::pem::PemObject;
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{AlertDescription, CertificateError, ClientConfig, DigitallySignedStruct, RootCertStore, SignatureScheme};
use tokio::net::TcpStream;
use tokio_rustls::TlsConnector;

use crate::blocking;
use crate::net::tls;

/// The server certificates that a client accepts.
pub(in crate::net) enum Roots<'a> {
    /// No certificate, for plain HTTP.
    None,
    /// Those issued by the system's CAs.
    System,
    /// Those issued by, or contained in, this PEM text.
    Pem(&'a str),
    /// Every certificate.
    Any,
}

/// A client that follows no redirects and keeps no connections.
pub(in crate::net) async fn client(roots: Roots<'_>) -> Result<ClientBuilder, String> {
    let config = tls_config(roots).await?;
    Ok(Client::builder()
        .tls_backend_preconfigured(config)
        .dns_resolver(Resolver)
        .redirect(redirect::Policy::none())
        .pool_max_idle_per_host(0)
        .user_agent("pkgctl"))
}

/// When the server's certificate expires, in seconds since 1970. Only a handshake is made, and nothing is verified.
pub(in crate::net) async fn certificate_expiry(address: SocketAddr, server_name: Option<&str>) -> Option<u64> {
    let name = match server_name {
        Some(name) => ServerName::try_from(name.to_owned()).ok()?,
        None => ServerName::from(address.ip()),
    };
    let connector = TlsConnector::from(Arc::new(tls_config(Roots::Any).await.ok()?));
    let stream = connector.connect(name, TcpStream::connect(address).await.ok()?).await.ok()?;
    let encoded = stream.get_ref().1.peer_certificates()?.first()?;
    let (_, certificate) = x509_parser::parse_x509_certificate(encoded).ok()?;
    u64::try_from(certificate.validity().not_after.timestamp()).ok()
}

async fn tls_config(roots: Roots<'_>) -> Result<ClientConfig, String> {
    let builder = ClientConfig::builder_with_provider(tls::provider().into());
    let builder = builder.with_safe_default_protocol_versions().map_err(|e| e.to_string())?;
    let custom = |verifier: Verifier| builder.clone().dangerous().with_custom_certificate_verifier(Arc::new(verifier));
    let config = match roots {
        Roots::None => builder.clone().with_root_certificates(RootCertStore::empty()),
        Roots::System => {
            let loaded = blocking::run("CA certificates", rustls_native_certs::load_native_certs).await;
            let verifier = Verifier::trusting(loaded.map_err(|e| e.to_string())?.certs);
            custom(verifier.ok_or("this machine has no CA certificates: install ca-certificates")?)
        }
        Roots::Pem(text) => {
            let verifier = Verifier::trusting(CertificateDer::pem_slice_iter(text.as_bytes()).flatten().collect());
            custom(verifier.ok_or("ca_file contains no valid PEM certificate")?)
        }
        Roots::Any => custom(Verifier::Any),
    };
    Ok(config.with_no_client_auth())
}

/// The innermost cause of an error. The outer message contains the URL, which may be a secret.
pub(in crate::net) fn cause(error: reqwest::Error) -> String {
    let error = error.without_url();
    let chain = std::iter::successors(Some(&error as &(dyn Error + 'static)), |error| (*error).source());
    let innermost = chain.last().unwrap_or(&error);
    if is_tls_mismatch(innermost) {
        format!(
            "{innermost}; the server must offer TLS 1.3, or TLS 1.2 with ECDHE and an AES-GCM or ChaCha20 cipher, use an \
         RSA, P-256, P-384 or Ed25519 key (not P-521), and require no client certificate"
        )
    } else {
        innermost.to_string()
    }
}

/// Whether client and server have no TLS parameters in common. The alert does not say which ones.
fn is_tls_mismatch(error: &(dyn Error + 'static)) -> bool {
    use AlertDescription::{CertificateRequired, HandshakeFailure, InsufficientSecurity, ProtocolVersion};
    // `source` skips the error that an `io::Error` wraps.
    if let Some(wrapped) = error.downcast_ref::<io::Error>().and_then(io::Error::get_ref) {
        return is_tls_mismatch(wrapped);
    }
    matches!(
        error.downcast_ref::<rustls::Error>(),
        Some(
            rustls::Error::PeerIncompatible(_)
                | rustls::Error::AlertReceived(
                    HandshakeFailure | InsufficientSecurity | ProtocolVersion | CertificateRequired
                )
        )
    )
}

/// Keeps lookups that hang out of the runtime's blocking pool.
struct Resolver;

impl Resolve for Resolver {
    fn resolve(&self, name: Name) -> Resolving {
        let host = name.as_str().to_owned();
        Box::pin(async move {
            let addresses = blocking::run(format!("host {host}"), move || (host, 0).to_socket_addrs()).await??;
            Ok(Box::new(addresses) as Addrs)
        })
    }
}

#[derive(Debug)]
enum Verifier {
    Any,
    Trusting { chains: Arc<WebPkiServerVerifier>, certificates: Vec<CertificateDer<'static>> },
}

impl Verifier {
    fn trusting(certificates: Vec<CertificateDer<'static>>) -> Option<Self> {
        let mut roots = RootCertStore::empty();
        roots.add_parsable_certificates(certificates.iter().cloned());
        let chains = WebPkiServerVerifier::builder_with_provider(roots.into(), tls::provider().into()).build().ok()?;
        Some(Self::Trusting { chains, certificates })
    }
}

impl ServerCertVerifier for Verifier {
    fn verify_server_cert(
        &self,
        certificate: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        name: &ServerName<'_>,
        ocsp: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, rustls::Error> {
        let Self::Trusting { chains, certificates } = self else { return Ok(ServerCertVerified::assertion()) };
        match chains.verify_server_cert(certificate, intermediates, name, ocsp, now) {
            // `openssl req -x509` marks a self-signed certificate as a CA. webpki refuses that in a server's certificate,
            // after it has checked the validity period.
            Err(rustls::Error::InvalidCertificate(CertificateError::Other(_)))
                if certificates.iter().any(|trusted| trusted == certificate) =>
            {
                verify_server_name(&ParsedCertificate::try_from(certificate)?, name)?;
                Ok(ServerCertVerified::assertion())
            }
            verdict => verdict,
        }
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self {
            Self::Any => Ok(HandshakeSignatureValid::assertion()),
            Self::Trusting { chains, .. } => chains.verify_tls12_signature(message, certificate, signature),
        }
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signature: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, rustls::Error> {
        match self {
            Self::Any => Ok(HandshakeSignatureValid::assertion()),
            Self::Trusting { chains, .. } => chains.verify_tls13_signature(message, certificate, signature),
        }
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        tls::provider().signature_verification_algorithms.supported_schemes()
    }
}
