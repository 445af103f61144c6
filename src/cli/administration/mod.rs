//! Cluster administration: `cluster`, `node`, `replica`, `fence`, `raft` and `kv`.

pub mod cluster;
pub(super) mod erase;
pub(super) mod fence;
pub mod introduction;
pub mod kv;
pub(super) mod leave;
pub(super) mod members;
pub mod node;
mod node_list;
pub(super) mod operators;
mod quorum;
pub(super) mod raft;
mod reboot;
pub mod replica;
pub(super) mod roll;
pub(super) mod rotate_ca;
pub(super) mod standalone;
pub(super) mod tokens;
pub(crate) mod two_node;
mod unit_jobs;
