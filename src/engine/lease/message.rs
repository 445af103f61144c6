//! Messages between keepers, one per datagram. `net::datagram` authenticates and frames them.

use serde::{Deserialize, Serialize};

use crate::engine::{Incarnation, NodeId, Nonce, SessionId, SetId};
use crate::package::Millis;

/// A datagram's content. The sender's node id and the cluster are in the authenticated header.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Message {
    /// Holder to voter: requests that the voter extend its promise (rule 6).
    Renew {
        /// The holder's session.
        session: SessionId,
        /// Identifies the send, and so the t0 that all its copies share (rule 3).
        seq: u64,
        /// The requested lease duration, which never exceeds the registered one (rule 4a).
        ttl: Millis,
        /// The nonce of the addressed keeper process (rule 6a).
        life: Nonce,
    },
    /// Holder to voter: tests connectivity without extending the promise (rule 8a).
    Query {
        /// The holder's session.
        session: SessionId,
        /// As in `Renew`.
        seq: u64,
        /// As in `Renew`.
        life: Nonce,
    },
    /// Voter to holder: accepts a `Renew` or `Query` (rule 6).
    Ack {
        session: SessionId,
        /// Copied from the request.
        seq: u64,
        /// True when this answers a `Renew` and a promise was made.
        promised: bool,
        /// The newest lease set that the voter knows.
        set: SetId,
        /// The set's members.
        members: Vec<NodeId>,
    },
    /// Voter to holder: rejects a `Renew` or `Query`.
    Refuse {
        session: SessionId,
        /// Copied from the request.
        seq: u64,
        why: Refusal,
    },
    /// Collector to voter: requests agreement to expire a session. It waits while the voter's promise is valid (rule
    /// 10).
    Ask {
        session: SessionId,
        /// The session's lease duration. Voters ignore this field and use their own record.
        ttl: Millis,
    },
    /// Voter to collector: agrees to the expiry. The voter refuses the session for the rest of this incarnation (rule
    /// 10).
    Agreed {
        session: SessionId,
        /// The voter's incarnation.
        incarnation: Incarnation,
    },
    /// Leader to keeper: requests the newest lease set that the keeper knows (rules 16 and 17).
    AskSet {
        /// Matches the reply to the request.
        nonce: Nonce,
    },
    /// Keeper to leader: the reply to `AskSet`.
    KnowsSet {
        /// Copied from the request.
        nonce: Nonce,
        /// Newest lease set known by the keeper.
        set: Option<SetId>,
    },
    /// Tests connectivity in both directions before a lease set or a join relies on it.
    Ping {
        /// Matches the reply to the request.
        nonce: Nonce,
    },
    /// The reply to `Ping`.
    Pong {
        /// Copied from the request.
        nonce: Nonce,
        /// Whether the keeper is ready to ack renewals and agree to expiries (rule 9).
        ready: bool,
    },
}

/// Why a voter did not ack.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Refusal {
    /// The session has ended in the log. The holder abandons it immediately (rule 6).
    Expired,
    /// The voter has agreed to the session's expiry in this incarnation (rule 10).
    Fenced,
    /// The voter has not applied its own `VoterUp` (rule 9), knows no lease set, or cannot track another session.
    NotReady,
    /// The request was addressed to a different keeper process (rule 6a).
    OtherLife {
        /// The nonce of the current process.
        life: Nonce,
    },
}
