//! Failures of nodes, daemons, disks and networks, and the leases and fencing that prevent a split-brain.

pub mod basics;
mod blocking;
mod fencing;
mod interrupted_leaves;
mod keep_running;
pub mod many_packages;
mod owed_stops;
mod replays;
mod shutdowns;
pub mod tuning;
mod unresponsive_owners;
mod watchdog;
