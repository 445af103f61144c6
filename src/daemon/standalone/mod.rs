//! Forces a node standalone (docs/guides/standalone.md).
//!
//! - `exchange`: stages the new store and swaps it with the old one, safely across power failures.
//! - `local`: the API backend for local root.

mod exchange;
mod local;

pub(super) use exchange::NEW_DIR;
pub(super) use exchange::{discard, finish};
pub(super) use local::{Local, RestartReason};
