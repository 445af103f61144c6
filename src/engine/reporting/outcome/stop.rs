//! The outcome of `stop` and `halt`. It always states whether a standby took over or the package is down.

use super::start::running;
use super::{Outcome, is_owned_since, owner_name};
use crate::engine::LogIndex;
use crate::engine::model::command::StopScope;
use crate::engine::model::state::Desired;
use crate::engine::reporting::view::{NodeView, PackageView, StateWord};
use crate::package::NodeName;

/// `node`: the node that the entry `index` has disabled. `stays_down`: the planner has predicted that no node takes over.
pub(crate) fn stopped(
    view: &PackageView,
    scope: &StopScope,
    node: Option<&NodeName>,
    index: LogIndex,
    stays_down: bool,
) -> Outcome {
    let name = &view.name;
    let again = format!("`pkgctl run {name}` starts it again");
    // A standby that is only down may return in time.
    let may_take_over = |node: &NodeView| node.eligible || (node.permitted && node.since.is_some());
    let has_no_node = stays_down && view.owner.is_none() && !view.nodes.iter().any(may_take_over);
    let is_replicated = view.resources.iter().any(|one| one.resource.is_replicated());
    match (scope, node, view.state) {
        (_, _, StateWord::Held) => Outcome::Failed(format!("package '{name}' is {}", view.headline())),
        // A node withdraws its report once its every-node resources have stopped.
        (StopScope::Everywhere, _, StateWord::Halted) if view.nodes.iter().any(|node| !node.resources.is_empty()) => {
            Outcome::InProgress
        }
        (StopScope::Everywhere, _, StateWord::Halted) => {
            Outcome::Succeeded(format!("package '{name}' is stopped in the whole cluster; {again}"))
        }
        (StopScope::Everywhere, ..) if view.desired == Desired::Running => {
            Outcome::Failed(format!("package '{name}' was started again by a later request; it is {}", view.headline()))
        }
        (_, _, StateWord::Awaiting) if view.owner.is_some() => running(view),
        // A replica can turn out to lack writes only during the handover.
        (StopScope::Owner | StopScope::Node(_), _, StateWord::Awaiting) if !stays_down && is_replicated => {
            Outcome::Failed(format!("package '{name}' is stopped and no node can take over: {}; {again}", view.reason))
        }
        // Nothing was meant to take over.
        (StopScope::Owner | StopScope::Node(_), _, StateWord::Halted) if view.desired == Desired::Halted => {
            Outcome::Succeeded(format!(
                "package '{name}' is stopped and no node has taken over: {}; {again}",
                view.reason
            ))
        }
        (StopScope::Owner | StopScope::Node(_), _, StateWord::Halted | StateWord::Awaiting) => Outcome::NoTakeover(
            format!("package '{name}' is stopped and no node has taken over: {}; {again}", view.reason),
        ),
        (StopScope::Owner | StopScope::Node(_), ..) if view.failed_everywhere() || has_no_node => {
            Outcome::NoTakeover(format!("package '{name}' is stopped and no node has taken over: {}", view.reason))
        }
        (StopScope::Owner | StopScope::Node(_), Some(node), StateWord::Running) => elsewhere(view, node, index),
        (StopScope::Everywhere | StopScope::Owner | StopScope::Node(_), ..) => Outcome::InProgress,
    }
}

/// The result for a package that is running: success on another node, and failure on the node where it was stopped.
fn elsewhere(view: &PackageView, node: &NodeName, stopped: LogIndex) -> Outcome {
    let name = &view.name;
    let owner = owner_name(view);
    let stays_out = format!("{node} is disabled for this package until `pkgctl run {name}`");
    match view.owner.as_ref() == Some(node) {
        true => Outcome::Failed(format!("package '{name}' runs on {node}: it was started again by a later request")),
        false if is_owned_since(view, stopped) && view.cannot_serve => running(view),
        false if is_owned_since(view, stopped) => {
            Outcome::Succeeded(format!("package '{name}' stopped on {node} and respawned on {owner}; {stays_out}"))
        }
        false => Outcome::Succeeded(format!("package '{name}' runs on {owner}; {stays_out}")),
    }
}
