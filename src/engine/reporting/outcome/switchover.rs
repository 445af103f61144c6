//! The outcome of a move or a drain for each package that it affects.

use super::start::running;
use super::{Outcome, is_owned_since, owner_name};
use crate::engine::LogIndex;
use crate::engine::reporting::event::{Event, EventKind};
use crate::engine::reporting::view::{PackageView, StateWord};
use crate::package::NodeName;

/// Consecutive failures on one node after which a package is no longer waited for.
const FAILURES_MAX: u32 = 3;

/// The package that the entry `index` moves.
pub(crate) fn moved(view: &PackageView, from: &NodeName, to: &NodeName, index: LogIndex) -> Outcome {
    let name = &view.name;
    let reason = &view.reason;
    match view.state {
        StateWord::Running if !is_owned_since(view, index) => {
            Outcome::Failed(format!("package '{name}' stays on {from}: the move was cancelled by a later change"))
        }
        StateWord::Running if view.owner.as_ref() == Some(to) && view.cannot_serve => running(view),
        StateWord::Running if view.owner.as_ref() == Some(to) => {
            Outcome::Succeeded(format!("package '{name}' moved from {from} to {to}"))
        }
        StateWord::Running => {
            let owner = owner_name(view);
            let text =
                format!("package '{name}' did not start on {to} or has since left it; it runs on {owner} ({reason})");
            if view.owner.as_ref() == Some(from) { Outcome::RolledBack(text) } else { Outcome::Failed(text) }
        }
        StateWord::Halted | StateWord::Held | StateWord::Awaiting => {
            Outcome::Failed(format!("package '{name}' is {}", view.headline()))
        }
        StateWord::FailingOver if view.failed_everywhere() => {
            Outcome::Failed(format!("package '{name}' is {}", view.headline()))
        }
        StateWord::Starting | StateWord::Stopping | StateWord::Moving | StateWord::FailingOver => Outcome::InProgress,
    }
}

/// Why the package has failed on `node` after the entry `since`. `events` are the package's.
pub(crate) fn failure_on(view: &PackageView, events: &[Event], node: &NodeName, since: LogIndex) -> Option<String> {
    let is_failure = |event: &&Event| {
        event.index > since && event.stored_kind() == EventKind::Failed && event.node.as_ref() == Some(node)
    };
    if let Some(event) = events.iter().find(is_failure) {
        return Some(event.why.to_string());
    }
    // The state has the cause until the node's retry delay ends.
    let failed = view.nodes.iter().find(|one| one.name == *node && !one.permitted && one.failures > 0)?;
    Some(format!("{node} {}", failed.why))
}

/// A package that stops and is expected to start again. `since` precedes its stop.
pub(crate) fn restarted(view: &PackageView, since: LogIndex) -> Outcome {
    let headline = format!("package '{}' is {}", view.name, view.headline());
    match view.state {
        StateWord::Running if is_owned_since(view, since) && view.cannot_serve => running(view),
        StateWord::Running if is_owned_since(view, since) => {
            Outcome::Succeeded(format!("package '{}' runs on {}", view.name, owner_name(view)))
        }
        StateWord::Halted => Outcome::Succeeded(headline),
        StateWord::Held | StateWord::Awaiting => Outcome::Failed(headline),
        StateWord::FailingOver if keeps_failing(view) => Outcome::Failed(headline),
        StateWord::Running | StateWord::Starting | StateWord::Stopping | StateWord::Moving | StateWord::FailingOver => {
            Outcome::InProgress
        }
    }
}

fn keeps_failing(view: &PackageView) -> bool {
    let has_failed = view.nodes.iter().any(|node| !node.permitted && node.failures >= FAILURES_MAX);
    has_failed && !view.nodes.iter().any(|node| node.eligible && node.failures == 0)
}

/// A package that a forced move has displaced. A fault or maintenance during the move may have left it no target.
pub(crate) fn displaced(view: &PackageView, since: LogIndex, has_target: bool) -> Outcome {
    if view.state == StateWord::FailingOver && !has_target {
        return Outcome::Failed(format!("the displaced package '{}' is {}", view.name, view.headline()));
    }
    restarted(view, since)
}

/// A package of the node that the other node of a pair has replaced at the entry `since`.
pub(crate) fn taken_over(view: &PackageView, since: LogIndex, is_in_maintenance: bool) -> Outcome {
    let is_blocked = is_in_maintenance || view.nodes.iter().all(|node| !node.eligible);
    if view.state == StateWord::FailingOver && is_blocked {
        return Outcome::Unserved(format!("package '{}' is {}", view.name, view.headline()));
    }
    restarted(view, since)
}

/// A package that stops and is not expected to start again.
pub(crate) fn stopped(view: &PackageView, since: LogIndex) -> Outcome {
    match view.state {
        StateWord::Held => Outcome::Failed(format!("package '{}' is {}", view.name, view.headline())),
        _ if view.owner.is_none() || is_owned_since(view, since) => {
            Outcome::Succeeded(format!("package '{}' has stopped, and starts again when a node can run it", view.name))
        }
        _ => Outcome::InProgress,
    }
}

/// A package of a node that is shutting down.
pub(crate) fn evacuated(view: &PackageView, from: &NodeName) -> Outcome {
    match view.state {
        StateWord::Halted => Outcome::Succeeded(format!("package '{}' is {}", view.name, view.headline())),
        StateWord::Held | StateWord::Awaiting => {
            Outcome::Failed(format!("package '{}' is {}", view.name, view.headline()))
        }
        StateWord::Running if view.owner.as_ref() != Some(from) => {
            let owner = view.owner.as_ref().map_or_default(ToString::to_string);
            Outcome::Succeeded(format!("package '{}' runs on {owner}", view.name))
        }
        // No other node can take the package: they are shutting down too, or it has failed there.
        StateWord::FailingOver if view.nodes.iter().all(|node| !node.eligible) => {
            Outcome::Succeeded(format!("package '{}' is not running on any node: {}", view.name, view.headline()))
        }
        StateWord::Running | StateWord::Starting | StateWord::Stopping | StateWord::Moving | StateWord::FailingOver => {
            Outcome::InProgress
        }
    }
}
