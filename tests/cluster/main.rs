//! Whole clusters of real processes in network namespaces, with real faults and an outside observer.
//!
//! Most assert ordering and the absence of split-brain, restarts and failed requests, and allow 120 s for recovery.
//! If namespaces are unavailable, each test reports a skip and passes. `cargo test` runs those marked `#[lab(basic)]`,
//! and `cargo extended` all. A test that failed while the machine itself stalled is retried; see `support::machine`.
//!
//! Each folder is a topic. Helpers that several topics use are in `support`.
//!
//! On an optimized build, `.cargo/runner` runs four threads more than there are cores, unless `RUST_TEST_THREADS` is
//! set. The reported time of an exclusive test includes waiting for the others.

#[macro_use]
extern crate lab_test;

mod access;
mod api;
mod commands;
mod failover;
mod harness;
mod lab_exclusive;
mod lifecycle;
mod mariadb;
mod membership;
#[path = "../support/namespaces.rs"]
mod namespaces;
mod network;
mod pair;
mod postgresql;
mod redis;
mod reporting;
mod resources;
mod scheduling;
mod support;
mod upgrades;
