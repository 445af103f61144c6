//! Cryptographically secure random numbers from the kernel, through `ring`.

use ring::rand::{SecureRandom, SystemRandom};

use crate::engine::model::state::DatagramKey;
use crate::engine::{ClusterId, Nonce};

/// `N` random bytes.
///
/// # Panics
/// If neither getrandom nor /dev/urandom is available. There is no safe fallback.
pub fn bytes<const N: usize>() -> [u8; N] {
    let mut out = [0; N];
    SystemRandom::new().fill(&mut out).expect("the kernel gives random numbers");
    out
}

/// A nonce for a keeper's incarnation or a request.
pub fn nonce() -> Nonce {
    Nonce(u64::from_be_bytes(bytes()))
}

/// The identity of a new cluster.
pub fn cluster_id() -> ClusterId {
    ClusterId(u64::from_be_bytes(bytes()))
}

/// A fresh key for the datagrams' MAC.
pub fn datagram_key() -> DatagramKey {
    DatagramKey(bytes())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn two_draws_differ() {
        assert_ne!(bytes::<32>(), bytes::<32>());
        assert_ne!(nonce(), nonce());
    }
}
