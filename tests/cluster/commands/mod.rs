//! The command line: definitions, validation, repeated and mistaken commands, and the commands of other Raft stores.

mod automation;
mod client;
mod completion;
mod definitions;
mod logs;
mod mistakes;
mod operations;
mod raft_store_rows;
mod raft_stores;
mod reruns;
mod revisions;
mod roll;
mod several_packages;
mod sync;
mod validation;
