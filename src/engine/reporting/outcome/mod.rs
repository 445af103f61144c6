//! Decides how an operation has ended. The CLI, `top` and the web UI all show this verdict.
//!
//! Each verdict is a function of what the routes for packages return. The CLI calls these functions itself, so it also works with an
//! agent of the previous release. The agent combines them in [`operation`] for `POST /v1/outcome`.
//!
//! A verdict follows from the state. Events only add details to it, because the ledger may have evicted them. The exception is a
//! hook that fails on a node other than the owner.
//!
//! - [`start`], [`stop`], [`switchover`] and [`rollout`]: the verdict on one package.
//! - [`node`]: drains and maintenance.
//! - [`side_effects`]: forced stops, lost writes and failed hooks.

pub(crate) mod node;
pub(crate) mod operation;
pub mod rollout;
pub(crate) mod side_effects;
pub(crate) mod start;
pub(crate) mod stop;
pub(crate) mod switchover;
#[cfg(test)]
mod tests;

use std::time::Duration;

use crate::engine::LogIndex;
use crate::engine::reporting::view::PackageView;

/// How long [`Outcome::Unserved`] may last, while a service settles or the leader finds a better node.
pub(crate) const UNSERVED_GRACE: Duration = Duration::from_secs(5);

/// How far an operation has come. Each string is the reason, as a sentence for the user.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Outcome {
    InProgress,
    /// The operation continues only when maintenance ends.
    Suspended(String),
    /// The package runs, but serves no clients. This is a failure only if it lasts for a few seconds.
    Unserved(String),
    Succeeded(String),
    /// The package has stopped on a node as requested, and is down because no standby has taken over. `pkgctl stop` exits with 0.
    NoTakeover(String),
    /// The operation has failed, and the package runs as it did before.
    RolledBack(String),
    Failed(String),
    /// The request was rejected, and nothing was changed.
    Refused(String),
}

impl Outcome {
    /// The word in the API.
    pub(crate) fn word(&self) -> &'static str {
        match self {
            Self::InProgress | Self::Suspended(_) | Self::Unserved(_) => "waiting",
            Self::Succeeded(_) => "succeeded",
            Self::RolledBack(_) => "rolled_back",
            Self::NoTakeover(_) | Self::Failed(_) => "failed",
            Self::Refused(_) => "refused",
        }
    }

    pub(crate) fn reason(&self) -> Option<&str> {
        match self {
            Self::InProgress => None,
            Self::Suspended(reason)
            | Self::Unserved(reason)
            | Self::Succeeded(reason)
            | Self::NoTakeover(reason)
            | Self::RolledBack(reason)
            | Self::Failed(reason)
            | Self::Refused(reason) => Some(reason),
        }
    }

    /// Whether there is nothing more to wait for.
    pub(crate) fn is_final(&self) -> bool {
        !matches!(self, Self::InProgress | Self::Unserved(_))
    }
}

/// Whether the current owner was assigned after the log entry `index`.
fn is_owned_since(view: &PackageView, index: LogIndex) -> bool {
    view.token.is_some_and(|token| token.is_issued_after(index))
}

/// The owner's name, or an empty string.
fn owner_name(view: &PackageView) -> String {
    view.owner.as_ref().map_or_default(ToString::to_string)
}

/// A package's state, owner and reason, as a step of an operation.
pub(crate) fn progress(view: &PackageView) -> String {
    let owner = view.owner.as_ref().map_or_default(|owner| format!(" on {owner}"));
    let reason = if view.reason.is_empty() { String::new() } else { format!(" ({})", view.reason) };
    format!("{}{owner}{reason}", view.state.word())
}
