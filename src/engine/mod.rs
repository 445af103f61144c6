//! The cluster's decision logic, as pure functions and state machines. Observations and time are passed in as arguments.
//!
//! It uses no clock, I/O, tasks, randomness or hash map order; `tests/repo/tidy` and clippy enforce this.
//!
//! The modules are grouped by subject, and each folder's `mod.rs` lists its own. Only the most common types are re-exported
//! here, so that the path of a module names its file.
//!
//! - `base`: identifiers, time and encoding. `model`: the replicated state and its commands. [`mod@apply`]: the effect of each command.
//! - `scheduling`: where packages run. `lifecycle`: how their resources start, update and stop.
//! - [`lease`]: the lease protocol. `membership`: quorum, fencing and two-node mode. [`replication`]: the in-sync set.
//! - `network`: interfaces, connections and routes. `access`: credentials and roles. [`kv`]: the key/value store.
//! - `reporting`: events, status and notifications. [`check`]: independent checks of the invariants.

pub mod access;
pub mod apply;
pub mod base;
pub mod check;
pub mod kv;
pub mod lease;
pub mod lifecycle;
pub mod membership;
pub mod model;
pub mod network;
pub mod replication;
pub mod reporting;
pub mod scheduling;

pub(crate) use self::apply::apply_blank;
pub use self::apply::{Applied, apply, apply_membership};
pub use self::base::ids::{ClusterId, FOUNDER, Incarnation, LogIndex, NodeId, Nonce, SessionId, SetId, Token};
pub use self::base::profile::Profile;
pub use self::base::time::{BootTime, HolderTime, VoterTime, WallMillis};
pub use self::model::command::{Command, Reply};
pub(crate) use self::model::level::Feature;
pub use self::model::level::Level;
pub use self::model::rejected::Rejected;
pub use self::model::state::State;
