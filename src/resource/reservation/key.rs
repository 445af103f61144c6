//! Reservation keys, which encode in 64 bits the cluster and ownership that acquired a LUN.
//!
//! ```text
//!  63       56 55       48 47       40  39  38                               0
//! ┌───────────┬───────────┬───────────┬────┬──────────────────────────────────┐
//! │ tag 0xB7  │ cluster   │ node      │ h  │ fencing token                    │
//! └───────────┴───────────┴───────────┴────┴──────────────────────────────────┘
//! ```
//!
//! The `h` (heir) bit means that the LUN had other registrations when it was acquired. An older owner never released
//! it, and may be frozen with it still mounted. An heir therefore stays registered and reserved when it releases the
//! LUN, which makes the next owner an heir too. Without a reservation, the older owner could write when it resumes.
//!
//! The tag distinguishes pkgctl's keys from those of other programs, and ensures that no key is zero, which means "no
//! key". The cluster and node IDs are reduced to eight bits each. The tag and cluster bits give a foreign key a chance
//! of one in 65,536 of matching, and the node bits are informational. Precedence depends only on the token, which is
//! the index of the log entry that assigned the ownership. Within a cluster, the larger token is the newer ownership,
//! even across packages.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::engine::{ClusterId, NodeId, Token};

/// The most significant byte of every pkgctl key.
pub(crate) const TAG: u8 = 0xB7;
/// The largest token that fits into a key. Reaching it takes 20 months at 10,000 log entries per second, or 17 years at
/// 1,000.
pub(crate) const TOKEN_MAX: Token = Token((1 << TOKEN_BITS) - 1);

const TOKEN_BITS: u32 = 39;
const HEIR: u64 = 1 << TOKEN_BITS;
const NODE_SHIFT: u32 = TOKEN_BITS + 1;
const CLUSTER_SHIFT: u32 = 48;
const TAG_SHIFT: u32 = 56;

/// Any program's reservation key, displayed as by sg_persist. Numeric order does not imply precedence; compare the
/// tokens from [`ReservationKey::sibling`] instead.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(transparent)]
pub struct ReservationKey(pub u64);

/// The decoded fields of a pkgctl key.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Meaning {
    /// The cluster ID, folded to eight bits.
    pub cluster: u8,
    /// The lowest eight bits of the node's id.
    pub node: u8,
    /// The fencing token.
    pub token: Token,
}

/// The token does not fit into a key.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error(
    "fencing token {token} does not fit into a reservation key (at most {TOKEN_MAX}), so no LUN can be reserved; \
     create a new cluster and move the packages to it"
)]
pub struct TokenTooLarge {
    pub token: Token,
}

impl ReservationKey {
    /// The key of an ownership.
    ///
    /// # Errors
    /// [`TokenTooLarge`].
    pub fn of(cluster: ClusterId, node: NodeId, token: Token) -> Result<Self, TokenTooLarge> {
        if token > TOKEN_MAX {
            return Err(TokenTooLarge { token });
        }
        let folded = u64::from(cluster.folded());
        let node = node.0 & 0xFF;
        Ok(Self(u64::from(TAG) << TAG_SHIFT | folded << CLUSTER_SHIFT | node << NODE_SHIFT | token.0))
    }

    /// This key with the heir bit set, for a LUN that had other registrations when it was acquired.
    #[must_use]
    pub fn heir(self) -> Self {
        Self(self.0 | HEIR)
    }

    /// Whether this is a pkgctl key with the heir bit set.
    pub(crate) fn is_heir(self) -> bool {
        self.meaning().is_some() && self.0 & HEIR != 0
    }

    /// Whether both keys belong to the same ownership, ignoring the heir bit.
    pub(crate) fn is_of(self, other: ReservationKey) -> bool {
        self == other || (self.meaning().is_some() && self.heir() == other.heir())
    }

    /// Decodes the key, if it belongs to any pkgctl cluster.
    pub fn meaning(self) -> Option<Meaning> {
        let [tag, cluster, node, ..] = self.0.to_be_bytes();
        (tag == TAG).then_some(Meaning { cluster, node, token: Token(self.0 & TOKEN_MAX.0) })
    }

    /// The token of `other`, if both keys belong to the same cluster.
    pub(crate) fn sibling(self, other: ReservationKey) -> Option<Token> {
        let own = self.meaning()?;
        let other = other.meaning()?;
        (own.cluster == other.cluster).then_some(other.token)
    }
}

impl fmt::Display for ReservationKey {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:#018x}", self.0)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CLUSTER: ClusterId = ClusterId(0x0102_0304_0506_0708);

    #[test]
    fn a_key_carries_tag_cluster_node_and_token_in_its_documented_places() {
        let key = ReservationKey::of(CLUSTER, NodeId(3), Token(0x12_3456_789A)).unwrap();
        assert_eq!(key.to_string(), "0xb70803123456789a");
        assert_eq!(key.meaning(), Some(Meaning { cluster: 8, node: 3, token: Token(0x12_3456_789A) }));
        let far = ReservationKey::of(CLUSTER, NodeId(0x1203), Token(1)).unwrap();
        assert_eq!(far.meaning().map(|m| m.node), Some(3), "the lowest eight bits");
    }

    #[test]
    fn keys_are_nonzero_and_tokens_round_trip() {
        for token in [0, 1, TOKEN_MAX.0 - 1, TOKEN_MAX.0] {
            let key = ReservationKey::of(ClusterId(0), NodeId(0), Token(token)).unwrap();
            assert_ne!(key.0, 0);
            assert_eq!(key.meaning().map(|m| m.token), Some(Token(token)));
        }
        let why = ReservationKey::of(CLUSTER, NodeId(1), Token(TOKEN_MAX.0 + 1)).unwrap_err().to_string();
        assert!(why.contains("549755813888") && why.contains("no LUN can be reserved"), "{why}");
    }

    #[test]
    fn heir_bit_keeps_the_ownership_and_does_not_apply_to_foreign_keys() {
        let key = ReservationKey::of(CLUSTER, NodeId(3), Token(7)).unwrap();
        assert!(key.heir().is_heir() && !key.is_heir() && key.heir().is_of(key) && key.is_of(key.heir()));
        assert_eq!(key.heir().meaning(), key.meaning());
        assert!(!key.is_of(ReservationKey::of(CLUSTER, NodeId(3), Token(8)).unwrap().heir()));
        assert!(!ReservationKey(1).is_of(ReservationKey(1 | HEIR)) && !ReservationKey(HEIR).is_heir());
    }

    #[test]
    fn keys_of_other_programs_and_clusters_are_foreign() {
        let own = ReservationKey::of(CLUSTER, NodeId(1), Token(9)).unwrap();
        assert_eq!(own.sibling(ReservationKey::of(CLUSTER, NodeId(2), Token(7)).unwrap()), Some(Token(7)));
        assert_eq!(own.sibling(ReservationKey::of(ClusterId(9), NodeId(2), Token(7)).unwrap()), None);
        for stranger in [0, 1, 0x1234, 0xDEAD_BEEF_0000_0001, u64::MAX] {
            assert_eq!(own.sibling(ReservationKey(stranger)), None, "{stranger:#x}");
        }
    }
}
