//! Package definitions: the data model, the TOML parser, validation and diagnostics.
//!
//! A package is an ordered list of resources that one node owns at a time. This module does no I/O and reads no clock.

pub mod check;
pub(crate) mod conflict;
pub mod constraints;
pub mod definition;
pub(crate) mod examination;
pub mod file;
mod foreign;
pub(crate) mod json_schema;
pub mod kind;
pub mod name;
pub mod parse;
pub(crate) mod pasted;
mod ping;
pub(crate) mod probe;
pub mod problem;
mod requirement;
pub mod secret;
pub mod storage;
pub mod text;
pub mod units;
pub(crate) mod unknown_keys;
pub(crate) mod uuid;

pub use check::{Check, CheckMethod, Page};
pub(crate) use conflict::conflicts;
pub use conflict::{Claim, Conflict, addresses};
pub use constraints::{Constraints, Failback, Preference};
pub use definition::{On, Package, Resource};
pub use examination::{Advice, Examination, NodeProblem};
pub(crate) use kind::filesystem::is_systems_own;
pub(crate) use kind::volume_group::group_of;
pub use kind::{
    FilesystemResource, IpResource, Kind, LunResource, OcfResource, ProgramResource, ScriptResource, SystemdResource,
    VolumeGroupResource,
};
pub use name::{BadName, ClusterName, NodeName, PackageName, ResourceName};
pub use parse::parse;
pub(crate) use problem::shell_quoted;
pub use problem::{Problem, Problems};
pub(crate) use requirement::{Cost, Test};
pub use requirement::{Occasion, Outcome, Prerequisite, Requirement, needs};
pub use text::{check, to_toml};
pub(crate) use text::{diff, restart_needed};
pub use units::Millis;
