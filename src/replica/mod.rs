//! The processes of a replicated resource. docs/internals/replication.md describes how they work together.
//!
//! - `controller`: runs one copy, and moves it between the roles. `server`: its socket.
//! - `postgresql` and `commands`: the drivers for a database, and for scripts and OCF agents.
//! - `anchor`: the leased process on the owner.

mod anchor;
mod commands;
mod controller;
mod postgresql;
mod server;
mod tool;

#[doc(hidden)]
pub use self::{anchor::run as anchor_main, controller::run as controller_main};
