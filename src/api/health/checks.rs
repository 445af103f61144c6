//! Findings about health checks that fail, or have no result, while their resource still counts as healthy.

use super::abridge::abridge;
use crate::api::types::health::{Finding, FindingKind};
use crate::engine::State;
use crate::engine::reporting::check_warning::CheckProblem;

pub(super) fn findings(state: &State) -> Vec<Finding> {
    let mut all = Vec::new();
    for (name, entry) in &state.packages {
        for (node, warning) in state.current_check_warnings(entry) {
            let kind = match warning.problem {
                CheckProblem::Failed { .. } | CheckProblem::Intermittent { .. } => FindingKind::CheckFailed,
                CheckProblem::Overdue => FindingKind::CheckOverdue,
            };
            let finding = Finding::new(kind, format!("'{name}': {}", warning.describe(state, entry, node)));
            let remedy = format!("see `pkgctl logs {name} --node {}`", state.name_of(node));
            all.push(finding.hint(remedy).packages([name]).members(state, [node]));
        }
    }
    abridge(all, "health checks that fail or have no result")
}
