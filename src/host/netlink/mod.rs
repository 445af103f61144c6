//! Synchronous netlink clients for links, addresses, nftables and socket diagnostics.
//!
//! The kernel processes a request during `send`, so the replies are already queued when it returns. Only subscriptions
//! wait, in the caller's `poll`.
//!
//! - [`socket`]: requests with an acknowledgement, dumps, subscriptions, batches. [`wire`]: their encoding.
//! - [`route`]: links and addresses. [`subnet`]: their subnet routes. `egress`: the interface towards an address.
//! - `address_cache`: the list of addresses, kept current by events.
//! - `source`: the routing table and rules that select a floating source address.
//! - [`secondaries`]: keeps secondary addresses when a primary is removed.
//! - [`watch`]: change notifications.
//! - [`nft`]: the rules and elements of the address guard.
//! - [`sock_diag`]: destroys the sockets of an address.

pub(crate) mod address_cache;
pub(crate) mod egress;
pub mod nft;
pub mod route;
pub(crate) mod secondaries;
pub(crate) mod sock_diag;
pub mod socket;
pub(crate) mod source;
pub mod subnet;
pub mod watch;
pub mod wire;

use nix::errno::Errno;

/// Why a netlink call failed.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum NetlinkError {
    /// The socket could not be created, bound or subscribed.
    #[error("cannot open a netlink socket for {what}: {errno}")]
    Open {
        /// The socket's purpose.
        what: &'static str,
        errno: Errno,
    },
    /// Sending the request or receiving the reply failed.
    #[error("netlink {what}: cannot {act}: {errno}")]
    Transport {
        /// The requested operation.
        what: String,
        /// `send` or `receive`.
        act: &'static str,
        errno: Errno,
    },
    /// The kernel refused the request; nothing changed.
    #[error("the kernel refused to {what}: {errno}")]
    Refused {
        /// The requested operation.
        what: String,
        errno: Errno,
    },
    /// The request cannot be encoded, or the reply is malformed or missing.
    #[error("netlink {what}: {why}")]
    Malformed {
        /// The requested operation.
        what: String,
        why: String,
    },
}

impl NetlinkError {
    /// The errno with which the kernel refused, if it did.
    pub fn refusal(&self) -> Option<Errno> {
        match self {
            NetlinkError::Refused { errno, .. } => Some(*errno),
            NetlinkError::Open { .. } | NetlinkError::Transport { .. } | NetlinkError::Malformed { .. } => None,
        }
    }
}
