//! Installation and daemons: `completions`, and the arguments of the subcommands that `service` runs.

pub mod agent;
mod completion;
pub(crate) mod first_boot;
pub mod manual;
pub mod serve;
pub mod setup;
pub mod witness;
