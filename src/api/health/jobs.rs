//! Findings about scheduled jobs whose latest run has failed, was interrupted or was missed.

use super::abridge::abridge;
use crate::api::types::health::{Finding, FindingKind};
use crate::engine::State;
use crate::engine::model::state::Desired;

pub(super) fn findings(state: &State) -> Vec<Finding> {
    let mut all = Vec::new();
    let entries = state.jobs.keys().filter_map(|name| state.packages.get(name));
    // No run could end the warning of a halted package.
    for entry in entries.filter(|entry| entry.desired == Desired::Running) {
        let name = entry.name();
        for problem in state.job_views(entry).into_iter().filter_map(|job| job.problem) {
            let remedy = format!("see `pkgctl logs {name}`; to run the job now, start its service on the owner");
            all.push(Finding::new(FindingKind::Job, format!("'{name}': {problem}")).hint(remedy).packages([name]));
        }
    }
    abridge(all, "a scheduled job that has not succeeded")
}
