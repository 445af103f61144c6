//! A deterministic simulation of the lease protocol. It runs the production state machines, `apply` and planner with a
//! simulated network, clocks, keepers, agents and leader, all derived from one seed. An atomic log replaces Raft.
//!
//! - `world`: the event queue and the log.
//! - `node`, `turn`: a node's state and its event handling.
//! - `leader`: planning, collection of agreements, and proposals.
//! - `acting`: where the package is active, in true time.
//! - `plot`, `faults`: fault schedules and fault injection.
//! - `net`, `clock`, `trace`: the network, drifting clocks and the event trace.

pub mod acting;
pub mod clock;
pub mod faults;
pub mod leader;
pub mod net;
pub mod node;
pub mod plot;
pub mod setup;
pub mod trace;
pub mod turn;
pub mod world;

/// Nanoseconds in a microsecond and in a millisecond of true time.
pub const US: u64 = 1_000;
pub const MS: u64 = 1_000_000;

pub use plot::Plot;
pub use world::{Outcome, run};
