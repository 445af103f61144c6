//! Every decision of the cluster, pure: facts and time come in as arguments, values go out.
//!
//! No clock, no I/O, no task, no chance, no hash map order; `tests/repo/tidy` and clippy hold that line.
//!
//! - [`command`] and [`state`]: the replicated state and the only ways to change it; `apply` is deterministic and total.
//! - [`check`]: the invariants, apart from the code that keeps them.
//! - [`view`]: a package as an operator sees it.
//! - [`lease`]: the three machines of a lease (holder, promiser, collector) and their messages.
//! - [`fence`]: nodes that are switched off from outside, and who waits for it.
//! - [`standalone`]: a node of a minority that goes on alone.
//! - [`kv`]: the key/value tree beside the packages.
//! - [`lane`]: a bounded number of starts at a time.
//! - [`operator`]: who uses the API from elsewhere.
//! - [`level`]: what every member of the cluster can read. [`interfaces`]: those of a node that carry nothing.
//! - [`everywhere`]: what runs on every node of a package's list. [`retry`]: when a node that failed a package is tried again.
//! - [`dependencies`]: packages that need others to run. [`maintenance`]: what pkgctl keeps its hands off.
//! - [`incident`]: failovers, moves and restarts, put together from events.
//! - [`tuning`]: which profile the machines bear.
//! - [`forecast`]: what would happen. [`notice`]: what people are told of without asking.
//! - `containment`: inspection reports, and the guarantee that follows from them.
//! - [`event`]: what happened, as data; [`reason`]: why; [`ledger`]: the newest events.
//! - [`codec`]: how values become bytes on disk and wire, [`message_pack`]: how they are read; [`frame`]: values on a byte stream.

pub mod apply;
pub mod check;
pub mod codec;
pub mod command;
pub(crate) mod containment;
pub mod dependencies;
pub mod event;
pub mod everywhere;
pub mod fence;
pub mod forecast;
pub mod frame;
pub mod ids;
pub mod incident;
pub mod interfaces;
pub mod keys;
pub mod kv;
pub mod lane;
pub mod lease;
pub mod ledger;
pub mod level;
pub mod maintenance;
pub mod message_pack;
pub mod notice;
pub mod occupancy;
pub mod operator;
pub mod output;
pub mod placement;
pub mod planner;
pub mod profile;
pub mod reason;
pub mod rejected;
pub mod retry;
pub mod standalone;
pub mod state;
pub mod supervisor;
pub mod time;
pub mod tuning;
pub mod view;

pub use apply::{Applied, apply, apply_blank, apply_membership};
pub use command::{Command, Reply};
pub use ids::{ClusterId, FOUNDER, Incarnation, LogIndex, NodeId, Nonce, SessionId, SetId, Token};
pub use level::Level;
pub use profile::Profile;
pub use rejected::Rejected;
pub use state::State;
pub use time::{BootTime, HolderTime, VoterTime, WallMillis};
