//! Rotation of the datagram key. A rotation is three log entries: keepers first accept the new key, then sign with it,
//! and finally drop the old one.
//!
//! Steps two and three wait until the previous one is confirmed by the current process of every keeper with a live
//! session, and by a majority of every lease set. Keepers never revert to an earlier key, so rotation interrupts no
//! lease.
//!
//! - Keepers that rotation did not wait for learn the keys from the log before they vote again.
//! - A keeper whose agent is down cannot learn the key. Rotation waits until its session expires. From the second step
//!   on, that keeper does not count toward quorum until its agent returns.
//! - A keeper too old to be told which key to sign with blocks the rotation until it is restarted.
//! - A removal during a rotation triggers another rotation.
//! - Key ids only increase. If two leaders propose the same id, the first entry wins.

use std::collections::{BTreeMap, BTreeSet};

use serde::{Deserialize, Serialize};

use crate::engine::lease::majority;
use crate::engine::model::state::DatagramKey;
use crate::engine::{LogIndex, NodeId, Nonce, State};

/// The progress of a key rotation.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Rotation {
    /// The reason for a requested rotation that has not started yet.
    pub wanted: Option<String>,
    /// The key that keepers accept but do not yet sign with.
    pub coming: Option<u32>,
    /// The index at which the keys last changed.
    pub changed: LogIndex,
    /// The keepers that have confirmed the keys as of `changed`, each with the nonce of the process that did.
    pub confirmed: BTreeMap<NodeId, Nonce>,
}

/// The next step of a rotation.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum KeyStep {
    /// Generate a key for all keepers to accept.
    Add {
        id: u32,
        /// The reason for the rotation.
        why: String,
    },
    /// Start signing with the new key.
    Use { id: u32 },
    /// Stop accepting all other keys.
    Drop { keep: u32 },
}

impl State {
    /// The datagram keys; none without a cluster.
    pub fn datagram_keys(&self) -> Option<&BTreeMap<u32, DatagramKey>> {
        self.cluster.as_ref().map(|cluster| &cluster.datagram_keys)
    }

    /// The id of the key to sign with: the newest one that is not pending.
    pub fn sealing_key(&self) -> Option<u32> {
        self.datagram_keys()?.keys().rev().find(|id| Some(**id) != self.rotation.coming).copied()
    }

    /// The next step. [`State::keys_wait_for`] determines whether it may be taken yet.
    pub fn key_step(&self) -> Option<KeyStep> {
        let keys = self.datagram_keys()?;
        let newest = keys.last_key_value().map_or_default(|(id, _)| *id);
        match (self.rotation.coming, &self.rotation.wanted) {
            (Some(id), _) => Some(KeyStep::Use { id }),
            (None, _) if keys.len() > 1 => Some(KeyStep::Drop { keep: newest }),
            // Ids are never reused. In practice they cannot run out.
            (None, Some(why)) => newest.checked_add(1).map(|id| KeyStep::Add { id, why: why.clone() }),
            (None, None) => None,
        }
    }

    /// Whether the keeper process with nonce `life` has confirmed the current keys.
    pub(crate) fn has_keys(&self, node: NodeId, life: Nonce) -> bool {
        self.rotation.confirmed.get(&node) == Some(&life)
    }

    /// The nodes whose confirmation of the current keys is still awaited. The next step requires one from every node
    /// with a live session, and from a majority of each lease set.
    pub fn keys_wait_for(&self) -> BTreeSet<NodeId> {
        let hosts = self.sessions.values().filter(|session| !self.has_keys(session.node, session.nonce));
        let mut waited: BTreeSet<NodeId> = hosts.map(|session| session.node).collect();
        for set in self.lease_sets.values() {
            let without = |node: &&NodeId| {
                let life = self.voter_lives.get(node);
                life.is_none_or(|life| !self.has_keys(**node, life.nonce))
            };
            let missing: BTreeSet<NodeId> = set.iter().filter(without).copied().collect();
            if set.len() - missing.len() < majority(set.len()) {
                waited.extend(missing);
            }
        }
        waited
    }
}
