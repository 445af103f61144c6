//! pkgctl is a failover cluster manager for active/standby packages. ARCHITECTURE.md describes the modules and their layers.
//!
//! The modules are public only for the binary, the tests and the benchmarks, and can change in any release. Other programs
//! should use the command line with `--json`, or the HTTP API.

// Proving that a task is `Send` descends through all of its futures, down into zbus. An incremental build exceeds the default.
#![recursion_limit = "256"]

pub mod agent;
pub mod api;
mod atomic_file;
mod blocking;
mod bounded;
mod cli;
pub mod config;
mod daemon;
mod display_control;
pub mod engine;
mod entry;
pub mod host;
pub mod import;
pub mod keeper;
pub mod keeper_protocol;
pub mod lab;
pub mod net;
pub mod package;
pub mod raft;
mod replica;
pub mod resource;
mod service;
mod table;

pub use daemon::EXIT_DISK_FAILED;
pub use entry::main;
pub use table::print_table;
