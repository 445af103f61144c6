//! The outcome of `run`.

use super::Outcome;
use crate::engine::model::state::Desired;
use crate::engine::reporting::view::{PackageView, StateWord};

/// Like [`running`], but also fails once the package has failed on every node since `run`, even if a retry delay has
/// already ended.
pub(crate) fn started(view: &PackageView) -> Outcome {
    match running(view) {
        Outcome::InProgress if view.was_failed_by_all() => {
            // The first node's retry delay can end before the last node fails, and then replaces the package's reason.
            let failed = view.nodes.iter().filter(|node| !node.permitted && node.failures > 0);
            let causes: Vec<String> = failed.map(|node| format!("; {} {}", node.name, node.why)).collect();
            Outcome::Failed(format!(
                "cannot start package '{}': it has failed on every eligible node and will be retried{}. Run `pkgctl \
                 logs {}` on one of them to see why",
                view.name,
                causes.concat(),
                view.name
            ))
        }
        status => status,
    }
}

/// The goal that the package is running.
pub(crate) fn running(view: &PackageView) -> Outcome {
    let owner = view.owner.as_ref().map_or_default(ToString::to_string);
    let token = view.token.map_or_default(|t| t.to_string());
    match view.state {
        // An every-node resource can be unhealthy on all nodes.
        StateWord::Running if view.cannot_serve => Outcome::Unserved(format!(
            "package '{}' runs on {owner} (token {token}), but {}; see `pkgctl status {}`",
            view.name, view.reason, view.name
        )),
        StateWord::Running => Outcome::Succeeded(format!("package '{}' runs on {owner} (token {token})", view.name)),
        StateWord::Awaiting => Outcome::Failed(format!(
            "package '{}' is {}. Once that is resolved, it starts automatically",
            view.name,
            view.headline()
        )),
        StateWord::Halted if view.desired == Desired::Running && view.nodes.iter().any(|node| node.permitted) => {
            awaits_dependency(view)
        }
        StateWord::Halted | StateWord::Held => Outcome::Failed(format!(
            "package '{}' is {}; see `pkgctl status {}` and `pkgctl logs {} --node NODE` for the cause",
            view.name,
            view.headline(),
            view.name,
            view.name
        )),
        StateWord::FailingOver if view.failed_everywhere() => Outcome::Failed(format!(
            "cannot start package '{}': {}. Run `pkgctl logs {}` on a failed node to see why",
            view.name, view.reason, view.name
        )),
        StateWord::Starting | StateWord::Stopping | StateWord::Moving | StateWord::FailingOver => Outcome::InProgress,
    }
}

/// Like [`started`], if a dependency has failed to start, so that a wait for an owner would only time out.
pub(crate) fn started_without_dependency(view: &PackageView) -> Outcome {
    match started(view) {
        Outcome::InProgress if view.owner.is_none() => awaits_dependency(view),
        outcome => outcome,
    }
}

fn awaits_dependency(view: &PackageView) -> Outcome {
    Outcome::Failed(format!(
        "package '{}' is {}; it will start automatically once its dependency is running",
        view.name,
        view.headline()
    ))
}
