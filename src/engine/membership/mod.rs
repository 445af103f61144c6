//! The nodes as a group: quorum, fencing, and operation with few nodes. It may use `model` and `lease`, and reads placement,
//! replication and interfaces to decide which node of a pair survives.
//!
//! - `tolerance`: how many node failures the quorums tolerate. [`peer_report`]: each node's view of the others.
//! - [`two_node`]: a pair without a witness. [`standalone`]: forcing a node without quorum to run alone.
//! - [`fence`]: external fencing. [`tuning`]: profile recommendations.

pub mod fence;
pub(crate) mod peer_report;
pub mod roll;
pub mod standalone;
pub(crate) mod tolerance;
pub mod tuning;
pub mod two_node;
