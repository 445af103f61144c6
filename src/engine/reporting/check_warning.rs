//! Warnings about the health checks of resources that still count as healthy, from level 8 on. They are no events, so they are
//! neither notified nor kept in the history, and they never stop or move a package.

use serde::{Deserialize, Serialize};

use crate::engine::apply::clip;
use crate::engine::model::command::RESOURCES_MAX;
use crate::engine::model::state::PackageEntry;
use crate::engine::{NodeId, State, Token};
use crate::package::{PackageName, ResourceName};

/// A node's warning about the check of one resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct CheckWarning {
    pub(crate) resource: ResourceName,
    /// The ownership, or [`Token::NONE`] for a resource that runs on every node.
    pub(crate) token: Token,
    pub(crate) problem: CheckProblem,
    /// The check's error, or why it has no result.
    pub(crate) why: String,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum CheckProblem {
    /// The latest `count` checks have failed. At `limit`, the resource is unhealthy.
    Failed { count: u32, limit: u32 },
    /// The check alternates between failing and passing. `count` is its longest run of failures.
    Intermittent { count: u32, limit: u32 },
    /// The check has had no result for three intervals.
    Overdue,
}

impl CheckWarning {
    /// The warnings as the state stores them.
    pub(crate) fn bounded(warnings: impl IntoIterator<Item = Self>) -> Vec<Self> {
        warnings.into_iter().take(RESOURCES_MAX).map(|warning| Self { why: clip(&warning.why), ..warning }).collect()
    }

    pub(crate) fn describe(&self, state: &State, entry: &PackageEntry, node: NodeId) -> String {
        let what = match self.problem {
            CheckProblem::Failed { count, limit } => format!("has failed {count} of {limit} times in a row"),
            CheckProblem::Intermittent { count, limit } => {
                format!("fails intermittently, up to {count} of {limit} times in a row")
            }
            CheckProblem::Overdue => "has had no result for three intervals".to_owned(),
        };
        let resource = self.resource.label_among(&entry.definition.resources);
        format!("the health check of {resource} on {} {what}: {}", state.name_of(node), self.why)
    }

    /// A node that has failed cannot withdraw its warnings, so they count only while their resources run there.
    fn is_current(&self, entry: &PackageEntry, node: NodeId) -> bool {
        if self.token == Token::NONE {
            return entry.every_node.contains_key(&node);
        }
        entry.owner.as_ref().is_some_and(|owner| owner.token == self.token)
    }
}

impl State {
    /// The node's latest report, which may be outdated.
    pub(crate) fn reported_check_warnings(&self, package: &PackageName, node: NodeId) -> &[CheckWarning] {
        self.check_warnings.get(package).and_then(|nodes| nodes.get(&node)).map_or(&[], Vec::as_slice)
    }

    /// The warnings about the package's running resources.
    pub(crate) fn current_check_warnings(&self, entry: &PackageEntry) -> Vec<(NodeId, &CheckWarning)> {
        let mut current = Vec::new();
        for (node, warnings) in self.check_warnings.get(entry.name()).into_iter().flatten() {
            current.extend(warnings.iter().filter(|it| it.is_current(entry, *node)).map(|warning| (*node, warning)));
        }
        current
    }
}
