//! The reasons for which a node is ruled out, and their wording.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::engine::apply::clip;
use crate::package::PackageName;

/// Why a node cannot receive a package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Obstacle {
    /// `run` has not been issued for the node.
    NotRun,
    /// An operator stopped the package on the node.
    Stopped { by: String },
    /// The package failed on the node.
    Failed { reason: String },
    /// The package does not list the node.
    NotListed,
    /// The node is not a member.
    NoMember,
    /// The node is a witness.
    Witness,
    /// The node is being removed.
    Leaving,
    /// The node is shutting down.
    Ending,
    /// The node's keeper is not up.
    NoSession,
    /// The node's renewals are not arriving.
    Silent,
    /// The session is too new for a failure to have been detected yet.
    Arriving,
    /// The node has no lease, so it cannot start resources.
    Unleased,
    /// An operator has drained the node.
    Drained { by: String },
    /// The node is in maintenance.
    Maintained { by: String },
    /// A `with` dependency is not on the node.
    Parted { from: PackageName },
    /// The node runs a package that must be apart from this one.
    Apart { other: PackageName },
    /// The node lacks capacity.
    Full { what: String },
    /// The package would fail to start on the node, or could not serve clients there.
    Unfit {
        /// A phrase that follows the node's name.
        why: String,
    },
}

impl Obstacle {
    /// A copy with its strings truncated for storage in the state.
    #[must_use]
    pub(crate) fn clipped(&self) -> Self {
        match self {
            Obstacle::Stopped { by } => Obstacle::Stopped { by: clip(by) },
            Obstacle::Failed { reason } => Obstacle::Failed { reason: clip(reason) },
            Obstacle::Unfit { why } => Obstacle::Unfit { why: clip(why) },
            Obstacle::Drained { by } => Obstacle::Drained { by: clip(by) },
            Obstacle::Maintained { by } => Obstacle::Maintained { by: clip(by) },
            Obstacle::NotRun
            | Obstacle::NotListed
            | Obstacle::NoMember
            | Obstacle::Witness
            | Obstacle::Leaving
            | Obstacle::Ending
            | Obstacle::NoSession
            | Obstacle::Silent
            | Obstacle::Arriving
            | Obstacle::Unleased
            | Obstacle::Parted { .. }
            | Obstacle::Apart { .. }
            | Obstacle::Full { .. } => self.clone(),
        }
    }
}

impl fmt::Display for Obstacle {
    /// Writes a phrase that follows the node's name.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Obstacle::NotRun => f.write_str("has not been enabled with `pkgctl run`"),
            Obstacle::Stopped { by } => write!(f, "was disabled by {by}"),
            Obstacle::Failed { reason } => write!(f, "failed ({reason})"),
            Obstacle::NotListed => f.write_str("is not in the package's node list"),
            Obstacle::NoMember => f.write_str("is not a member of the cluster"),
            Obstacle::Witness => f.write_str("is a witness, which only votes"),
            Obstacle::Leaving => f.write_str("is being removed"),
            Obstacle::Ending => f.write_str("is shutting down"),
            Obstacle::NoSession => f.write_str("is down or unreachable"),
            Obstacle::Silent => f.write_str("is unresponsive"),
            Obstacle::Arriving => f.write_str("has only just come up"),
            Obstacle::Unleased => f.write_str("has no lease yet"),
            Obstacle::Unfit { why } => f.write_str(why),
            Obstacle::Drained { by } => write!(f, "was drained by {by}"),
            Obstacle::Maintained { by } => write!(f, "was put in maintenance by {by}"),
            Obstacle::Parted { from } => write!(f, "does not run '{from}', which must be on the same node"),
            Obstacle::Apart { other } => write!(f, "runs '{other}', which must be on a different node"),
            Obstacle::Full { what } => write!(f, "lacks capacity: {what}"),
        }
    }
}
