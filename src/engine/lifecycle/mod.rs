//! Starts, monitors, updates and stops a package's resources on the nodes that `scheduling` has chosen. It may use `model`, the
//! dependencies and placement of `scheduling`, and the events and reasons of `reporting`.
//!
//! - [`supervisor`]: the state machine for one package on one node.
//! - `rollout`: updates and restarts of running packages. [`revisions`]: earlier package definitions.
//! - [`everywhere`]: resources that run on every listed node.
//! - `containment`: inspection reports, and the guarantee that follows from them.

pub(crate) mod containment;
pub mod everywhere;
pub mod jobs;
pub mod revisions;
pub(crate) mod rollout;
pub mod supervisor;
