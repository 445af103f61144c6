//! The cluster's decision logic, as pure functions and state machines. Observations and time are passed in as arguments.
//!
//! It uses no clock, I/O, tasks, randomness or hash map order; `tests/repo/tidy` and clippy enforce this.
//!
//! The modules are grouped by subject, and each folder's `mod.rs` lists its own. Most folders are private, and their modules are
//! re-exported here, so that a module's path does not depend on its folder.
//!
//! - `base`: identifiers, time and encoding. `model`: the replicated state and its commands. [`mod@apply`]: the effect of each command.
//! - `scheduling`: where packages run. `lifecycle`: how their resources start, update and stop.
//! - [`lease`]: the lease protocol. `membership`: quorum, fencing and two-node mode. [`replication`]: the in-sync set.
//! - `network`: interfaces, connections and routes. `access`: credentials and roles. [`kv`]: the key/value store.
//! - `reporting`: events, status and notifications. [`check`]: independent checks of the invariants.

mod access;
pub mod apply;
mod base;
pub mod check;
pub mod kv;
pub mod lease;
mod lifecycle;
mod membership;
mod model;
mod network;
pub mod replication;
mod reporting;
mod scheduling;

pub(crate) use self::access::redact;
pub use self::access::{credentials, keys, operator};
pub(crate) use self::apply::{backup, batch};
pub(crate) use self::base::backoff;
pub use self::base::{codec, frame, ids, lane, profile, time};
pub(crate) use self::lifecycle::{containment, rollout};
pub use self::lifecycle::{everywhere, revisions, supervisor};
pub(crate) use self::membership::tolerance;
pub use self::membership::{fence, peer_report, standalone, tuning, two_node};
pub(crate) use self::model::changed;
pub use self::model::{command, level, rejected, state};
pub(crate) use self::network::{connections, steering};
pub use self::network::{interfaces, links};
pub use self::reporting::{
    check_warning, event, incident, ledger, notice, outage, outcome, output, reason, recent, recovery, scan, view,
};
pub(crate) use self::reporting::{drift, log_times, marker, package_log, serving, standby};
pub(crate) use self::scheduling::switchover;
pub use self::scheduling::{dependencies, forecast, maintenance, occupancy, placement, planner, preflight, retry};

use apply::wording;
pub use apply::{Applied, apply, apply_blank, apply_membership};
pub use command::{Command, Reply};
pub use ids::{ClusterId, FOUNDER, Incarnation, LogIndex, NodeId, Nonce, SessionId, SetId, Token};
pub(crate) use level::Feature;
pub use level::Level;
pub use profile::Profile;
pub use rejected::Rejected;
pub use state::State;
pub use time::{BootTime, HolderTime, VoterTime, WallMillis};
