//! The processes of a replicated resource. docs/internals/replication.md describes how they work together.
//!
//! - `controller`: runs one copy, and moves it between the roles. `server`: its socket.
//! - `driver`: the operations that the controller needs from a service.
//! - `postgresql`, `redis`, `drbd` and `commands`: the drivers. The last one runs scripts and OCF agents.
//! - `inspector`: checks a node's installation for `pkgctl check`.
//! - `anchor`: the leased process on the owner.

mod anchor;
mod commands;
mod controller;
mod drbd;
mod driver;
mod inspector;
mod postgresql;
mod redis;
mod server;
mod tool;

pub use self::{
    anchor::run as anchor_main, controller::run as controller_main, inspector::run as inspector_main,
    postgresql::adopter_main,
};
