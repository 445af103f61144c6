//! Introduction: delivers a join token between two nodes that have only a secret in common
//! (docs/reference/security.md).
//!
//! Either a new node requests a token from a member, or a member invites the node and sends one. A normal join
//! (`net::join`) follows. The exchange uses TLS with a certificate that is not yet trusted:
//!
//! 1. The caller sends its purpose and a nonce, and the listener replies with a nonce.
//! 2. The caller proves the secret. If that fails, it receives only a refusal.
//! 3. The listener proves the secret. The connection is now as trusted as one between members.
//! 4. The member sends the token. An invited node then reports the result of its join.
//!
//! - `secret`: the secret file. `proof`: computes and verifies proofs. `refusal`: the reasons that a caller acts on.
//! - `caller`, `listener`: the two sides. `waiting`: the port of a node that may be invited.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use self::proof::BYTES;
use super::join::TalkError;
use crate::engine::{ClusterId, NodeId};
use crate::package::NodeName;

pub mod proof;
pub mod secret;

mod caller;
mod listener;
mod refusal;
mod waiting;

pub(crate) use caller::invite;
pub use caller::{IntroductionError, Knock, ask_for_token};
pub(crate) use listener::put_off;
pub use listener::{Invited, Tokens, serve_asker, serve_inviter};
pub use proof::{Purpose, Side, Transcript};
pub use refusal::IN_NO_CLUSTER;
pub use secret::{SecretError, SharedSecret};
pub use waiting::{Invitee, Waiting};

/// Version of this protocol.
pub const VERSION: u32 = 1;
/// The TLS exporter label.
pub(crate) const EXPORTER: &[u8] = b"EXPORTER-pkgctl-introduction-1";
/// The minimum time for which an introduction occupies its slot.
pub(crate) const TIME_MIN: Duration = super::listener::JOIN_TIME_MIN;
/// The message size limit. The largest message has a token and a name.
const MESSAGE_MAX_BYTES: usize = 4 << 10;
/// How long either side waits for the next message.
const MESSAGE_TIME_MAX: Duration = Duration::from_secs(5);
/// How long a member may take to put a token into the log.
const TOKEN_TIME_MAX: Duration = Duration::from_secs(20);
/// How long an invited node may take to join.
const JOIN_TIME_MAX: Duration = Duration::from_secs(60);

/// Caller to listener.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ToListener {
    /// The first message.
    Hello {
        /// Version of the protocol.
        version: u32,
        purpose: Purpose,
        nonce: [u8; BYTES],
    },
    /// Proves that the caller has the secret.
    Proof { mac: [u8; BYTES] },
    /// Join with this token.
    Invitation(Invitation),
}

/// Listener to caller.
#[derive(Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ToCaller {
    /// The listener's nonce, which the proofs must cover.
    Challenge { nonce: [u8; BYTES] },
    /// Proves that the listener has the secret.
    Proof { mac: [u8; BYTES] },
    /// The requested join token.
    Token { token: String },
    /// Too many introductions are in progress. The request was not examined.
    Busy {},
    /// The invited node has joined.
    Joined(Newcomer),
    Refused {
        /// A message for the operator.
        why: String,
    },
}

#[derive(Clone, PartialEq, Eq, Serialize, Deserialize)]
pub struct Invitation {
    /// The invited node. Any other node refuses the invitation.
    pub name: NodeName,
    /// A join token.
    pub token: String,
}

impl std::fmt::Debug for Invitation {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Invitation").field("name", &self.name).finish_non_exhaustive()
    }
}

/// A node that has joined by invitation.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Newcomer {
    pub cluster: ClusterId,
    pub node: NodeId,
}

/// The only response to a caller with a different secret.
const OTHER_SECRET: &str = "the two nodes do not have the same secret: compare the output of `pkgctl cluster secret` on both, and copy the \
     file from one to the other";

/// Exports the keying material that binds proofs to this TLS connection. Both ends get the same value.
///
/// # Errors
/// The handshake is not complete.
pub fn channel<D>(connection: &rustls::ConnectionCommon<D>) -> Result<[u8; BYTES], rustls::Error> {
    connection.export_keying_material([0; BYTES], EXPORTER, None)
}

/// The error for an unexpected message.
fn out_of_turn<T>() -> Result<T, TalkError> {
    Err(TalkError::OutOfTurn)
}

#[cfg(test)]
mod tests;
