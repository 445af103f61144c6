//! The identities of nodes and operators, as certified by the cluster's CA.
//!
//! A certificate has exactly one DNS subject alternative name: `n7.<cluster>.pkgctl` for node 7, or
//! `client-alice.<cluster>.pkgctl` for an operator. Only this name is used for authentication. The common name is
//! informational.
//!
//! - `authority`: creates the CA and signs requests.
//! - `credentials`: a validated key, certificate and CA certificate.
//! - `files`: their storage and permissions on a node.

use std::fmt;
use std::io;
use std::path::PathBuf;

use rustls::pki_types::CertificateDer;
use x509_parser::extensions::GeneralName;

pub use crate::engine::access::operator::ClientName;
use crate::engine::{ClusterId, NodeId};

pub mod authority;
pub mod credentials;
pub mod files;

pub use authority::Authority;
pub use credentials::{Credentials, PrivateKey};
pub use files::IdentityDir;
pub(crate) use files::PEM_LIMIT;

const SUFFIX: &str = "pkgctl";
const CLIENT: &str = "client-";

/// What can be wrong with keys, certificates and the files that hold them.
#[derive(Debug, thiserror::Error)]
pub enum IdentityError {
    /// A file could not be read or written.
    #[error("cannot {what} {path}: {source}")]
    Io {
        /// The operation that failed.
        what: &'static str,
        path: PathBuf,
        source: io::Error,
    },
    /// Other users can access a private file or directory.
    #[error(
        "{path} has mode {mode:04o}, which lets other users access the node's private key; nothing was started. Run \
         `chmod {wanted:04o} {path}`; if the key may have been read, remove this node from the cluster and join it \
         again"
    )]
    Exposed {
        path: PathBuf,
        mode: u32,
        /// The required mode.
        wanted: u32,
    },
    /// Another user owns the file or directory.
    #[error(
        "{path} belongs to user {owner}, but pkgctl is running as user {me}; nothing was started. Run `chown {me} \
         {path}`"
    )]
    Owner {
        path: PathBuf,
        owner: u32,
        /// The effective user.
        me: u32,
    },
    /// Only some of the identity files exist.
    #[error(
        "{missing} is missing although {present} exists; restore the missing file. Otherwise move the state directory \
         away, run `pkgctl cluster remove` for this node on another member, and join this node again"
    )]
    Incomplete { present: PathBuf, missing: PathBuf },
    /// A certificate is malformed or does not match the key or CA.
    #[error("the {which} is not usable: {why}")]
    Certificate { which: &'static str, why: String },
    /// A private key is malformed.
    #[error("the private key is not usable: {why}")]
    Key {
        /// Never contains the key.
        why: String,
    },
    /// A certificate request is not acceptable.
    #[error("the certificate request is not usable: {why}")]
    Request { why: String },
}

/// The node or operator that a certificate identifies.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Subject {
    /// A member.
    Node(NodeId),
    /// An operator.
    Client(ClientName),
}

impl fmt::Display for Subject {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Subject::Node(id) => write!(f, "node {id}"),
            Subject::Client(name) => write!(f, "operator {name}"),
        }
    }
}

/// The identity in a certificate: a subject and its cluster.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Bearer {
    pub cluster: ClusterId,
    pub subject: Subject,
}

impl Bearer {
    /// The name in the certificate.
    pub fn dns_name(&self) -> String {
        match &self.subject {
            Subject::Node(id) => format!("n{id}.{}.{SUFFIX}", self.cluster),
            Subject::Client(name) => format!("{CLIENT}{name}.{}.{SUFFIX}", self.cluster),
        }
    }

    /// Parses a name, accepting only the exact form that [`Self::dns_name`] produces.
    fn parse(name: &str) -> Option<Self> {
        let mut labels = name.split('.');
        let label = labels.next()?;
        let cluster = labels.next()?;
        let suffix = labels.next()?;
        let cluster = ClusterId(u64::from_str_radix(cluster, 16).ok()?);
        let subject = match label.strip_prefix(CLIENT) {
            Some(client) => Subject::Client(ClientName::new(client).ok()?),
            None => Subject::Node(NodeId(label.strip_prefix('n')?.parse().ok()?)),
        };
        let bearer = Self { cluster, subject };
        (suffix == SUFFIX && labels.next().is_none() && bearer.dns_name() == name).then_some(bearer)
    }

    /// Reads the identity from a certificate, without verifying its signature. TLS does that.
    ///
    /// # Errors
    /// [`IdentityError::Certificate`] unless the certificate has exactly one name, in pkgctl's format.
    pub fn of(certificate: &CertificateDer<'_>) -> Result<Self, IdentityError> {
        let bad = |why: String| IdentityError::Certificate { which: "certificate", why };
        let (_, parsed) = x509_parser::parse_x509_certificate(certificate).map_err(|e| bad(e.to_string()))?;
        let names = parsed.subject_alternative_name().map_err(|e| bad(e.to_string()))?;
        let names = names.map_or_default(|n| n.value.general_names.as_slice());
        let [GeneralName::DNSName(name)] = names else {
            return Err(bad(format!("it contains {} names; expected exactly one pkgctl DNS name", names.len())));
        };
        Self::parse(name).ok_or_else(|| bad(format!("'{name}' is not a pkgctl certificate name")))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::test_runner::RngSeed;

    use super::*;

    proptest! {
        #![proptest_config(ProptestConfig { rng_seed: RngSeed::Fixed(1), ..ProptestConfig::default() })]

        #[test]
        fn names_round_trip(id in any::<u64>(), cluster in any::<u64>(), client in "[a-z0-9]([a-z0-9-]{0,40}[a-z0-9])?") {
            for subject in [Subject::Node(NodeId(id)), Subject::Client(ClientName::new(client.clone()).unwrap())] {
                let bearer = Bearer { cluster: ClusterId(cluster), subject };
                prop_assert_eq!(Bearer::parse(&bearer.dns_name()), Some(bearer));
            }
        }

        #[test]
        fn arbitrary_certificates_are_refused_without_panic(der in prop::collection::vec(any::<u8>(), 0..400)) {
            prop_assert!(Bearer::of(&CertificateDer::from(der)).is_err());
        }
    }

    #[test]
    fn non_canonical_names_are_rejected() {
        for name in [
            "n07.000000000000abcd.pkgctl",
            "n7.abcd.pkgctl",
            "n7.000000000000ABCD.pkgctl",
            "n7.000000000000abcd.pkgctl.",
            "n7.000000000000abcd.pkgctl.org",
            "n7.000000000000abcd",
            "n+7.000000000000abcd.pkgctl",
            "client-.000000000000abcd.pkgctl",
            "client-A.000000000000abcd.pkgctl",
            "",
        ] {
            assert_eq!(Bearer::parse(name), None, "{name}");
        }
    }

    #[test]
    fn an_operator_cannot_be_named_like_a_node() {
        let operator = ClientName::new("n7").unwrap();
        let bearer = Bearer { cluster: ClusterId(1), subject: Subject::Client(operator) };
        assert_eq!(bearer.dns_name(), "client-n7.0000000000000001.pkgctl");
    }
}
