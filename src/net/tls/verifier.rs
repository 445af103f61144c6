//! Verifies that a server's certificate is signed by the cluster's CA and names the expected node. For an unknown
//! server, verifies only that it has the certificate's key.
//!
//! webpki checks chains and signatures. This module adds only the name check.

use std::sync::Arc;

use rustls::client::danger::{HandshakeSignatureValid, ServerCertVerified, ServerCertVerifier};
use rustls::client::verify_server_cert_signed_by_trust_anchor;
use rustls::crypto::{WebPkiSupportedAlgorithms, verify_tls12_signature, verify_tls13_signature};
use rustls::pki_types::{CertificateDer, ServerName, UnixTime};
use rustls::server::ParsedCertificate;
use rustls::{CertificateError, DigitallySignedStruct, Error, RootCertStore, SignatureScheme};

use crate::engine::{ClusterId, NodeId};
use crate::net::identity::credentials::fingerprint;
use crate::net::identity::{Bearer, Subject};

/// The identity that a client expects of the server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Expect {
    /// This node and no other.
    Node(ClusterId, NodeId),
    /// Any member of this cluster.
    Member(ClusterId),
}

#[derive(Debug)]
enum Trust {
    /// The CA is known, and the server must match the expected identity.
    Anchored(Arc<RootCertStore>, Expect),
    /// Only the CA's SHA-256 is known, and the server sends the CA in its chain. Any member is accepted.
    Fingerprint([u8; 32]),
    /// Any server that has its certificate's key. It must be authenticated by other means on the same connection.
    AnyServer,
}

#[derive(Debug)]
pub(super) struct MemberVerifier {
    trust: Trust,
    algorithms: WebPkiSupportedAlgorithms,
}

impl MemberVerifier {
    pub(super) fn anchored<'a>(
        authorities: impl Iterator<Item = &'a CertificateDer<'static>>,
        expect: Expect,
    ) -> Result<Self, Error> {
        let roots = store(authorities)?.into();
        Ok(Self { trust: Trust::Anchored(roots, expect), algorithms: algorithms() })
    }

    pub(super) fn fingerprinted(authority: [u8; 32]) -> Self {
        Self { trust: Trust::Fingerprint(authority), algorithms: algorithms() }
    }

    pub(super) fn any_server() -> Self {
        Self { trust: Trust::AnyServer, algorithms: algorithms() }
    }
}

fn algorithms() -> WebPkiSupportedAlgorithms {
    super::provider().signature_verification_algorithms
}

pub(super) fn store<'a, 'der: 'a>(
    authorities: impl IntoIterator<Item = &'a CertificateDer<'der>>,
) -> Result<RootCertStore, Error> {
    let mut roots = RootCertStore::empty();
    for authority in authorities {
        roots.add(authority.clone())?;
    }
    Ok(roots)
}

fn check_name(bearer: &Bearer, expect: Option<Expect>) -> Result<(), Error> {
    let Subject::Node(id) = bearer.subject else {
        return Err(Error::General(format!("the peer authenticated as {}, not a member", bearer.subject)));
    };
    let (cluster, node) = match expect {
        None => return Ok(()),
        Some(Expect::Member(cluster)) => (cluster, id),
        Some(Expect::Node(cluster, node)) => (cluster, node),
    };
    if bearer.cluster != cluster {
        return Err(Error::General(format!("the peer belongs to cluster {}, not {cluster}", bearer.cluster)));
    }
    if id != node {
        return Err(Error::General(format!(
            "the peer authenticated as node {id}, not node {node}: the address belongs to another node"
        )));
    }
    Ok(())
}

impl ServerCertVerifier for MemberVerifier {
    fn verify_server_cert(
        &self,
        end_entity: &CertificateDer<'_>,
        intermediates: &[CertificateDer<'_>],
        _server_name: &ServerName<'_>,
        _ocsp_response: &[u8],
        now: UnixTime,
    ) -> Result<ServerCertVerified, Error> {
        let certificate = ParsedCertificate::try_from(end_entity)?;
        let check = |roots: &RootCertStore| {
            verify_server_cert_signed_by_trust_anchor(&certificate, roots, &[], now, self.algorithms.all)
        };
        let expect = match &self.trust {
            Trust::Anchored(roots, expect) => {
                check(roots)?;
                Some(*expect)
            }
            Trust::Fingerprint(wanted) => {
                let shown = intermediates.iter().find(|c| fingerprint(c) == *wanted).ok_or_else(|| {
                    Error::General("the peer does not belong to the cluster that the join token is for".into())
                })?;
                check(&store([shown])?)?;
                None
            }
            Trust::AnyServer => return Ok(ServerCertVerified::assertion()),
        };
        let bearer =
            Bearer::of(end_entity).map_err(|_| Error::InvalidCertificate(CertificateError::NotValidForName))?;
        check_name(&bearer, expect)?;
        Ok(ServerCertVerified::assertion())
    }

    fn verify_tls12_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls12_signature(message, certificate, signed, &self.algorithms)
    }

    fn verify_tls13_signature(
        &self,
        message: &[u8],
        certificate: &CertificateDer<'_>,
        signed: &DigitallySignedStruct,
    ) -> Result<HandshakeSignatureValid, Error> {
        verify_tls13_signature(message, certificate, signed, &self.algorithms)
    }

    fn supported_verify_schemes(&self) -> Vec<SignatureScheme> {
        self.algorithms.supported_schemes()
    }
}
