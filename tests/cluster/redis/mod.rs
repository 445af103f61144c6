//! `kind = "redis"` with Debian's Redis and conda-forge's Valkey. An outside client writes throughout, and records which writes were
//! acknowledged.

mod adoption;
mod client;
mod configuration;
mod failover;
mod fixture;
mod handover;
mod health;
mod persistence;
mod reachability;
mod soak;
