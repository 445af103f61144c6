//! The processes of a replicated resource. docs/internals/replication.md describes how they work together.
//!
//! - `controller`: runs one copy, and moves it between the roles. `server`: its socket.
//! - `driver`: the operations that the controller needs from a service.
//! - `postgresql`, `mariadb`, `redis`, `drbd` and `commands`: the drivers. The last one runs scripts and OCF agents.
//! - `disk`, `opening`, `tool` and `user`: code that several drivers use.
//! - `inspector`: checks a node's installation for `pkgctl check`.
//! - `anchor`: the leased process on the owner.
//!
//! # Adding a driver
//!
//! 1. Add a resource kind, as `package::kind` describes, and a variant of `Replicated`.
//! 2. State its `Capabilities`, and answer each match that the compiler then names. These decide which copy is promoted and
//!    which may be overwritten, so check each against docs/internals/replication.md.
//! 3. Implement `driver::Driver` in a folder here.
//! 4. Put the rules that only this service needs into a folder of `engine::replication`. Other code asks for a capability, and
//!    never for the service.
//! 5. Model any new rule in `tests/lease_model/replication`, and test with the distribution's server.

mod anchor;
mod commands;
mod controller;
mod disk;
mod drbd;
mod driver;
mod inspector;
mod mariadb;
mod opening;
mod postgresql;
mod redis;
mod server;
mod tool;
mod user;

pub(crate) use self::{
    anchor::run as anchor_main, controller::run as controller_main, inspector::run as inspector_main,
    postgresql::adopter_main,
};
