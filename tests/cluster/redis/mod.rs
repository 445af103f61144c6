//! `kind = "redis"` with Debian's Redis and conda-forge's Valkey. An outside client writes throughout, and records which writes were
//! acknowledged.

mod adoption;
mod client;
mod completeness;
mod configuration;
mod failover;
pub mod fixture;
mod handover;
mod health;
mod judge;
mod persistence;
mod reachability;
mod seeds;
mod soak;
