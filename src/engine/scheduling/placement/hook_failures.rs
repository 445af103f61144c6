//! The hooks that have failed on each node, from level 5 on.

use serde::{Deserialize, Serialize};

use crate::engine::model::state::PackageEntry;
use crate::engine::reporting::marker::Marker;
use crate::engine::{NodeId, State};
use crate::package::kind::NodeRole;
use crate::package::{PackageName, Resource, ResourceName};

/// The result of the hooks that one resource has run for a node's new role.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct HookResult {
    pub(crate) node: NodeId,
    pub(crate) resource: ResourceName,
    pub(crate) role: NodeRole,
    /// The role has no hooks on this node.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) is_empty: bool,
    /// The first hook that has failed or is overdue, and how.
    pub(crate) failure: Option<String>,
}

/// A stored failure.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct HookFailure {
    pub result: HookResult,
    /// False for an owner's hook once the node has another role. It still casts doubt on the next takeover.
    pub is_current: bool,
}

impl HookFailure {
    pub fn describe(&self) -> String {
        let why = self.result.failure.as_deref().unwrap_or_default();
        format!("{}{why} (role {})", Marker::HookFailed, self.result.role.word())
    }
}

/// The failures that remain after a new result.
pub(crate) fn updated(known: &[HookFailure], result: &HookResult) -> Vec<HookFailure> {
    let mut failures = Vec::new();
    for failure in known {
        if failure.result.node != result.node || failure.result.resource != result.resource {
            failures.push(failure.clone());
        } else if failure.result.role == NodeRole::Owner && result.role != NodeRole::Owner {
            failures.push(HookFailure { is_current: false, ..failure.clone() });
        } else if result.is_empty && result.role != NodeRole::Owner {
            // Nothing has completed the failed demotion.
            failures.push(failure.clone());
        }
    }
    failures.extend(result.failure.is_some().then(|| HookFailure { result: result.clone(), is_current: true }));
    failures.sort_by_key(|failure| (failure.result.node, failure.result.resource.clone()));
    failures
}

impl State {
    pub(crate) fn stored_hook_failures(&self, package: &PackageName) -> &[HookFailure] {
        self.evidence.get(package).map_or(&[], |evidence| &evidence.hook_failures)
    }

    /// The failures of hooks that the package still has, each with its resource.
    pub(crate) fn hook_failures<'s>(
        &'s self,
        entry: &'s PackageEntry,
    ) -> impl Iterator<Item = (&'s HookFailure, &'s Resource)> {
        self.stored_hook_failures(entry.name()).iter().filter_map(|failure| {
            let mut with_hooks = entry.definition.resources.iter().filter(|resource| resource.hooks().is_some());
            Some((failure, with_hooks.find(|resource| resource.name == failure.result.resource)?))
        })
    }

    /// Why a node may not be in its role. Harmless hooks do not decide that.
    pub(crate) fn failed_role(&self, entry: &PackageEntry, node: NodeId) -> Option<String> {
        let mut failures = self.hook_failures(entry).filter(|(_, resource)| !resource.is_harmless());
        let (failure, _) = failures.find(|(failure, _)| failure.is_current && failure.result.node == node)?;
        Some(failure.describe())
    }
}

/// Below level 5, only a failure of the owner's hooks is recorded, in the owner's report.
pub(crate) fn reported_by_owner(entry: &PackageEntry) -> Option<&str> {
    let resources = entry.owner.as_ref().and(entry.report.as_ref()).into_iter().flat_map(|report| &report.resources);
    resources.map(|resource| resource.detail.as_str()).find(|detail| Marker::HookFailed.marks(detail))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_failure_is_remembered_until_a_hook_makes_up_for_it() {
        let result = |role, has_failed: bool| HookResult {
            node: NodeId(1),
            resource: "hooks".parse().unwrap(),
            role,
            is_empty: role == NodeRole::Stopped,
            failure: has_failed.then(|| "exit code 1".to_owned()),
        };
        let mut failures = Vec::new();
        for (role, has_failed, current) in [
            (NodeRole::Owner, true, &[true][..]),
            (NodeRole::Standby, true, &[false, true]),
            (NodeRole::Stopped, false, &[false, true]),
            (NodeRole::Standby, false, &[false]),
            (NodeRole::Owner, false, &[]),
        ] {
            failures = updated(&failures, &result(role, has_failed));
            assert_eq!(failures.iter().map(|failure| failure.is_current).collect::<Vec<_>>(), current, "{role:?}");
        }
    }
}
