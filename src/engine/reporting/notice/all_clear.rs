//! Pairs each critical event, and some warnings, with the event that resolves it.

use std::collections::BTreeMap;

use super::Severity;
use crate::engine::reporting::event::{Event, EventKind};
use crate::engine::reporting::marker::Marker;
use crate::package::PackageName;

/// The problems that a target has received, and that are not resolved, by their package.
#[derive(Default)]
pub(super) struct OpenProblems(BTreeMap<Option<PackageName>, Vec<Event>>);

impl OpenProblems {
    /// Takes the next event, with its severity if the target receives it. Returns the problems that it resolves.
    pub(super) fn advance(&mut self, event: &Event, chosen: Option<Severity>) -> Vec<Event> {
        let mut resolved = Vec::new();
        let mut own = self.0.remove(&event.package).unwrap_or_default();
        // A package can be running and still serve no client.
        let is_unavailable = own.iter().any(|open| open.stored_kind() == EventKind::Unavailable);
        resolved.extend(own.extract_if(.., |problem| resolves(event, problem, is_unavailable)));
        // Only the removal of a node also ends problems of packages.
        if event.stored_kind() == EventKind::Removed {
            for problems in self.0.values_mut() {
                resolved.extend(problems.extract_if(.., |problem| resolves(event, problem, false)));
            }
        }
        // The ends of these have no kind of their own that a target could choose.
        let needs_all_clear =
            matches!(event.stored_kind(), EventKind::Watchdog | EventKind::Interfaces) || event.has(Marker::Overdue);
        let is_open = own.iter().any(|open| open.what == event.what && open.node == event.node);
        if !is_open && (chosen == Some(Severity::Critical) || (chosen == Some(Severity::Warning) && needs_all_clear)) {
            own.push(event.clone());
        }
        if !own.is_empty() {
            self.0.insert(event.package.clone(), own);
        }
        resolved
    }
}

fn resolves(event: &Event, problem: &Event, is_unavailable: bool) -> bool {
    let same_package = event.package == problem.package;
    let same_node = event.node == problem.node;
    match (problem.stored_kind(), event.stored_kind()) {
        (EventKind::Expired, EventKind::Session | EventKind::Removed) => same_node,
        (EventKind::Watchdog, EventKind::Watchdog) | (EventKind::Interfaces, EventKind::Interfaces) => {
            same_node && event.is_recovery()
        }
        (EventKind::FenceFailed, EventKind::Fenced | EventKind::FenceConfirmed | EventKind::Session) => same_node,
        (
            EventKind::FenceFailed
            | EventKind::Contested
            | EventKind::Duplicate
            | EventKind::StopOwed
            | EventKind::OutsideWrites
            | EventKind::HookFailed,
            EventKind::Removed,
        ) => same_node,
        (
            EventKind::Unowned | EventKind::FailedEverywhere | EventKind::Held,
            EventKind::Available | EventKind::Deleted,
        )
        | (EventKind::Duplicate | EventKind::OutsideWrites | EventKind::HookFailed, EventKind::Deleted) => same_package,
        (EventKind::Unowned | EventKind::FailedEverywhere | EventKind::Held, EventKind::Running)
        | (EventKind::Held, EventKind::Released) => same_package && !is_unavailable,
        (EventKind::Unowned | EventKind::FailedEverywhere, EventKind::Stopped) => {
            same_package && event.node.is_none() && !is_unavailable
        }
        (problem, end) => end.ends() == Some(problem) && same_package && same_node,
    }
}
