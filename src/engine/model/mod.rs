//! The replicated state and the commands that change it. It holds the stored types of every subject, but no rule: those are in
//! `apply`.
//!
//! - [`state`], [`command`] and [`rejected`]: the state, the log entries, and the reasons for refusing one.
//! - [`level`]: the features that all members support.
//! - `changed`: the packages that an entry affects.
//! - [`references`]: the reverse indexes of dependencies and `apart_from`.

pub(crate) mod changed;
pub mod command;
pub mod level;
pub mod references;
pub(crate) mod rejected;
pub mod state;
