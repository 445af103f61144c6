//! The agent's HTTP API and the web UI. The clients are in `cli` and `net`.
//!
//! - [`backend`]: the interface through which routes call the agent.
//! - [`local`]: node status that is not part of the replicated state.
//! - [`figures`]: measurements exported as metrics.
//! - `misspelt`: suggestions for misspelt names.
//! - `route`: the table of routes, with their methods, paths and roles.
//! - [`routes`], [`types`], [`failure`]: handlers, request and response bodies, and errors.
//!
//! `openapi.json` is maintained manually. Tests compare it with the table and with a live node.

pub mod backend;
pub mod failure;
pub mod figures;
mod health;
pub mod local;
pub(crate) mod misspelt;
pub(crate) mod route;
pub mod routes;
pub mod types;
