//! Decides where each package runs, and when it moves. It reads the state of any subject and proposes commands. Only `apply` changes
//! the state, and [`forecast`] calls it on a copy.
//!
//! - [`planner`]: the leader's next actions. [`forecast`]: a preview of them.
//! - [`placement`]: node selection, also for an operator's move.
//! - [`occupancy`]: used capacity. [`dependencies`]: dependencies between packages.
//! - [`preflight`]: the check before a voluntary stop. `switchover`: readiness reports, rollback and backoff.
//! - [`retry`]: backoff after failures. [`maintenance`]: maintenance mode.

pub mod dependencies;
#[cfg(test)]
pub(super) mod fixtures;
pub mod forecast;
pub mod maintenance;
pub(crate) mod occupancy;
pub mod placement;
pub mod planner;
pub mod preflight;
pub mod retry;
pub(crate) mod switchover;
