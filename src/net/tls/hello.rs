//! Reads the requested cluster from a TLS ClientHello, so that several clusters can share a port.

use rustls::server::Acceptor;

/// The prefix of the ALPN entry that names the cluster.
const CLUSTER: &str = "pkgctl-of/";

/// The ALPN entry for the cluster whose CA has this SHA-256.
pub fn cluster_name(authority: &[u8; 32]) -> String {
    format!("{CLUSTER}{}", hex::encode(&authority[..8]))
}

/// An abbreviation of the CA's fingerprint, for display.
pub(crate) fn short_name(authority: &[u8; 32]) -> String {
    cluster_name(authority)[CLUSTER.len()..][..8].to_owned()
}

/// What a client has sent so far.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Hello {
    /// The ClientHello is incomplete.
    Begun,
    /// A ClientHello, with the cluster that it names, if any.
    Wants(Option<String>),
    /// Not TLS.
    Other,
}

impl Hello {
    /// Parses the first bytes of a connection.
    pub fn read(bytes: &[u8]) -> Self {
        let mut acceptor = Acceptor::default();
        if acceptor.read_tls(&mut &*bytes).is_err() {
            return Hello::Other;
        }
        match acceptor.accept() {
            Ok(None) => Hello::Begun,
            Ok(Some(accepted)) => {
                let offers = accepted.client_hello().alpn().into_iter().flatten();
                let mut named = offers.filter_map(|offer| std::str::from_utf8(offer).ok());
                Hello::Wants(named.find(|offer| offer.starts_with(CLUSTER)).map(str::to_owned))
            }
            Err(_) => Hello::Other,
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::Ipv4Addr;
    use std::sync::Arc;

    use rustls::pki_types::ServerName;
    use rustls::{ClientConfig, ClientConnection};

    use super::super::{introduction_client, join_client};
    use super::*;

    fn hello_of(config: Arc<ClientConfig>) -> Vec<u8> {
        let name = ServerName::IpAddress(Ipv4Addr::LOCALHOST.into());
        let mut client = ClientConnection::new(config, name).unwrap();
        let mut bytes = Vec::new();
        client.write_tls(&mut bytes).unwrap();
        bytes
    }

    #[test]
    fn a_client_names_the_cluster_that_it_knows() {
        let bytes = hello_of(join_client([0xab; 32]).unwrap());
        assert_eq!(Hello::read(&bytes), Hello::Wants(Some("pkgctl-of/abababababababab".to_owned())));
        assert_eq!(cluster_name(&[0xab; 32]), "pkgctl-of/abababababababab");
        assert_eq!(short_name(&[0xab; 32]), "abababab");
        for part in [0, 1, 4, 5, 100, bytes.len() - 1] {
            assert_eq!(Hello::read(&bytes[..part]), Hello::Begun, "{part} bytes");
        }
        assert_eq!(Hello::read(&hello_of(introduction_client().unwrap())), Hello::Wants(None));
    }

    #[test]
    fn other_protocols_are_detected_immediately() {
        for bytes in [&b"GET / HTTP/1.1\r\n"[..], b"PKGJ0123456789012345", &[0; 64]] {
            assert_eq!(Hello::read(bytes), Hello::Other);
        }
    }
}
