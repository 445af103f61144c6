//! The outcome of a drain for its node, and of the end of a drain or of maintenance.

use itertools::Itertools;

use super::switchover::failure_on;
use super::{Outcome, is_owned_since, owner_name};
use crate::engine::LogIndex;
use crate::engine::reporting::event::Event;
use crate::engine::reporting::view::PackageView;
use crate::engine::scheduling::maintenance::Scope;
use crate::package::{NodeName, PackageName};

/// Why a package is on a node that was drained after the entry `since`. `refusal` is why it cannot be moved now.
pub(crate) fn why_left(view: &PackageView, events: &[Event], since: LogIndex, refusal: Option<String>) -> String {
    let name = &view.name;
    if !is_owned_since(view, since) {
        return refusal.unwrap_or_else(|| format!("package '{name}' has not moved; see `pkgctl why {name}`"));
    }
    let cause = view.nodes.iter().find_map(|node| failure_on(view, events, &node.name, since));
    let cause = cause.map_or_default(|cause| format!(" ({cause})"));
    format!("package '{name}' was restarted on {}{cause}; `pkgctl history {name}` shows why", owner_name(view))
}

/// The failure of a drain. `left` has the packages that are still on the node, each with the reason.
pub(crate) fn not_empty(node: &NodeName, left: &[(PackageName, String)]) -> String {
    format!(
        "cannot move {}: still running on {node}\n  {}\nCorrect the cause and repeat the command. Unless a package is in \
         maintenance, `pkgctl halt` or --force can also stop it",
        left.iter().map(|(name, _)| name).join(", "),
        left.iter().map(|(_, why)| why).join("\n  ")
    )
}

pub(crate) fn undrained(node: &NodeName, is_shutting_down: bool) -> Outcome {
    if is_shutting_down {
        return Outcome::Failed(format!("{node} is shutting down and accepts no packages until it has restarted"));
    }
    Outcome::Succeeded(format!("{node} accepts packages again; only packages with `failback` move back"))
}

pub(crate) fn maintenance_ended(scope: &Scope) -> String {
    match scope {
        // Maintenance of single nodes and packages continues.
        Scope::Everything => "cluster-wide maintenance has ended".to_owned(),
        Scope::Node(_) | Scope::Package(_) => format!("maintenance has ended for {scope}"),
    }
}

/// The warning for a package that is still in maintenance after its own has ended.
pub(crate) fn still_covered(package: &PackageName) -> String {
    format!("node or cluster maintenance still covers '{package}'; `pkgctl maintenance` lists it")
}
