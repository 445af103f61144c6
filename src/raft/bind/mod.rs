//! Implementations of openraft's traits. No openraft type is visible outside `raft`.
//!
//! - `types`: the type configuration, and conversions to and from pkgctl's records.
//! - `log`: log storage. `machine`: the state machine, on top of `engine::apply`.
//! - `network`: outgoing RPC. `wire`: RPC messages.
//! - `disk_time`: execution of blocking disk I/O.
//! - `settings`: openraft's configuration for a profile.

pub mod disk_time;
pub mod log;
pub mod machine;
pub mod network;
pub mod settings;
pub mod types;
pub mod wire;

#[cfg(test)]
mod suite;
