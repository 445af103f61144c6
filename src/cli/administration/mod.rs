//! Cluster administration: `cluster`, `node`, `replica`, `fence`, `raft` and `kv`.

pub(super) mod cluster;
pub(super) mod fence;
pub mod introduction;
pub mod kv;
pub(super) mod leave;
pub(super) mod members;
pub(super) mod node;
pub(super) mod operators;
pub(super) mod raft;
pub mod replica;
pub(super) mod standalone;
pub(crate) mod two_node;
mod unit_jobs;
