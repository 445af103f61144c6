//! Mutual proof of the shared secret, over TLS 1.3 with a server certificate that is not yet trusted.
//!
//! 1. The client sends `join` or `invite` and a 32-byte nonce. The server answers with its own.
//! 2. The client sends an HMAC-SHA-256, keyed with the secret, of a label, the TLS exporter (RFC 8446, 7.5), its nonce
//!    and the server's nonce.
//! 3. The server does the same with a different label. The join token follows only after both proofs.
//!
//! The exporter prevents relaying, separate labels for each purpose and side prevent reflection, and nonces prevent
//! replay. The client proves first, so a false client receives nothing that is derived from the secret. A false server
//! gets one proof, against 2^256 possible secrets. Only the named node accepts an invitation. Each step is limited to 5
//! s and 4 KiB.

use ring::hmac;
use serde::{Deserialize, Serialize};

use super::secret::SharedSecret;

/// The length of a nonce, a proof and the exported keying material.
pub const BYTES: usize = 32;

/// What an introduction is for.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Purpose {
    /// A node that is in no cluster asks a member for a join token.
    Join,
    /// A member invites a node that is not in a cluster, and sends it a join token.
    Invite,
}

/// Which end of the connection.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Side {
    /// The client, which proves first.
    Caller,
    Listener,
}

/// The values that a proof covers.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Transcript {
    pub purpose: Purpose,
    /// The keying material exported with the label [`super::EXPORTER`].
    pub channel: [u8; BYTES],
    /// The caller's nonce.
    pub caller: [u8; BYTES],
    /// The listener's nonce.
    pub listener: [u8; BYTES],
}

impl Transcript {
    /// One side's proof that it has the secret.
    pub fn prove(&self, secret: &SharedSecret, side: Side) -> [u8; BYTES] {
        let mut out = [0; BYTES];
        out.copy_from_slice(hmac::sign(&secret.key(), &self.message(side)).as_ref());
        out
    }

    /// Verifies one side's proof in constant time.
    pub fn proves(&self, secret: &SharedSecret, side: Side, proof: &[u8]) -> bool {
        hmac::verify(&secret.key(), &self.message(side), proof).is_ok()
    }

    /// The encoding is unambiguous: a label ends at its only newline, and the other parts have fixed lengths.
    fn message(&self, side: Side) -> Vec<u8> {
        let label: &[u8] = match (self.purpose, side) {
            (Purpose::Join, Side::Caller) => b"pkgctl introduction 1: who asks to join\n",
            (Purpose::Join, Side::Listener) => b"pkgctl introduction 1: who lets join\n",
            (Purpose::Invite, Side::Caller) => b"pkgctl introduction 1: who invites\n",
            (Purpose::Invite, Side::Listener) => b"pkgctl introduction 1: who is invited\n",
        };
        [label, &self.channel, &self.caller, &self.listener].concat()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const SIDES: [Side; 2] = [Side::Caller, Side::Listener];

    fn transcript() -> Transcript {
        Transcript { purpose: Purpose::Join, channel: [1; BYTES], caller: [2; BYTES], listener: [3; BYTES] }
    }

    fn secret(byte: u8) -> SharedSecret {
        SharedSecret::of([byte; BYTES])
    }

    #[test]
    fn a_proof_with_the_same_secret_verifies() {
        for side in SIDES {
            assert!(transcript().proves(&secret(9), side, &transcript().prove(&secret(9), side)));
        }
    }

    #[test]
    fn another_secret_proves_nothing() {
        for side in SIDES {
            assert!(!transcript().proves(&secret(9), side, &transcript().prove(&secret(8), side)));
        }
    }

    #[test]
    fn a_proof_is_valid_only_for_its_purpose_and_side() {
        let made = |purpose, side| Transcript { purpose, ..transcript() }.prove(&secret(9), side);
        let all = [Purpose::Join, Purpose::Invite].map(|purpose| SIDES.map(|side| (purpose, side))).concat();
        for (at, (purpose, side)) in all.iter().enumerate() {
            for (of, (other, other_side)) in all.iter().enumerate() {
                let asked = Transcript { purpose: *purpose, ..transcript() };
                assert_eq!(asked.proves(&secret(9), *side, &made(*other, *other_side)), at == of);
            }
        }
    }

    #[test]
    fn a_relayed_or_replayed_proof_is_rejected() {
        // A different certificate changes the handshake, and so the exported keying material.
        let others = [
            Transcript { channel: [7; BYTES], ..transcript() },
            Transcript { caller: [7; BYTES], ..transcript() },
            Transcript { listener: [7; BYTES], ..transcript() },
            Transcript { caller: [3; BYTES], listener: [2; BYTES], ..transcript() },
        ];
        for side in SIDES {
            let proof = transcript().prove(&secret(9), side);
            assert!(others.iter().all(|other| !other.proves(&secret(9), side, &proof)));
        }
    }

    #[test]
    fn a_truncated_or_altered_proof_is_rejected() {
        let proof = transcript().prove(&secret(9), Side::Caller);
        for length in 0..BYTES {
            assert!(!transcript().proves(&secret(9), Side::Caller, &proof[..length]));
        }
        for bit in 0..BYTES * 8 {
            let mut other = proof;
            other[bit / 8] ^= 1 << (bit % 8);
            assert!(!transcript().proves(&secret(9), Side::Caller, &other));
        }
    }
}
