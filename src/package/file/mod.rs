//! Reads TOML files with source positions, and collects all of their errors.
//!
//! Package files and the agent's configuration are read through it. A reader goes through the whole file and reports
//! into [`Diagnostics`]; it never stops at the first problem.
//!
//! - `sheet`: the text and its lines, and the tables that can be parsed despite syntax errors.
//! - `fault`: rewords the parser's errors for operators.
//! - `repair`: closes or blanks a broken line, so that the following lines can be parsed.
//! - `report`: collects problems.
//! - `keys`: typed access to one table's keys.
//! - `suggest`: "did you mean" suggestions.
//! - `command_line`: the list to suggest for a shell command line.

pub(super) mod command_line;
pub mod fault;
pub mod keys;
pub mod repair;
pub mod report;
pub(crate) mod sheet;
pub(crate) mod suggest;

pub use keys::{At, Keys};
pub use report::Diagnostics;
pub use sheet::Sheet;
