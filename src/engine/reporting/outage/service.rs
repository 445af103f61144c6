//! Finds the packages that do not serve clients although their owner's last report says that they run.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::engine::model::state::Ownership;
use crate::engine::reporting::event::{EventKind, StepEnd};
use crate::engine::reporting::recent::RecentEvents;
use crate::engine::{LogIndex, SessionId, State};
use crate::package::{NodeName, PackageName};

/// An owner is unresponsive if it has been silent for this much longer than its lease, which would normally have expired.
const EXPIRES_WITHIN: Duration = Duration::from_secs(5);
/// This many failures without a stable period between them are flapping.
const FLAPS_MIN: usize = 5;
/// Failures that follow each other more closely count once.
const FLAP_GAP: Duration = Duration::from_secs(2);
const STABLE_AFTER: Duration = Duration::from_secs(60);

/// The leader's findings. They are replicated, so that every node shows the same status.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[non_exhaustive]
pub struct ServiceProblems {
    unresponsive: BTreeSet<SessionId>,
    flapping: BTreeSet<PackageName>,
}

impl ServiceProblems {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }

    pub(crate) fn is_unresponsive(&self, session: SessionId) -> bool {
        self.unresponsive.contains(&session)
    }

    /// The reason to show, if the package is flapping.
    pub(crate) fn flapping(&self, package: &PackageName) -> Option<&'static str> {
        self.flapping.contains(package).then_some("the service is flapping: it keeps failing soon after it has started")
    }
}

/// Runs on every node, so that a new leader knows the recent failures.
#[derive(Default)]
pub(crate) struct ServiceDetector {
    now: Duration,
    /// The last entry whose events were counted.
    counted: Option<LogIndex>,
    unresponsive_since: BTreeMap<SessionId, Duration>,
    failures: BTreeMap<PackageName, Failures>,
    /// The owners as of `counted`.
    owners: BTreeMap<PackageName, NodeName>,
}

#[derive(Default)]
struct Failures {
    count: usize,
    last: Duration,
    nodes: BTreeSet<NodeName>,
}

impl ServiceDetector {
    pub(crate) fn advance(
        &mut self,
        state: &State,
        recent: &RecentEvents,
        silent: &BTreeSet<SessionId>,
        elapsed: Duration,
    ) -> ServiceProblems {
        self.now += elapsed;
        let now = self.now;
        self.count_failures(state, recent);
        self.failures.retain(|_, failures| now < failures.last + STABLE_AFTER);
        // A move to a node on which the package has not failed may have cured it.
        let is_flapping = |(package, failures): &(&PackageName, &Failures)| {
            failures.count >= FLAPS_MIN && self.owners.get(*package).is_none_or(|owner| failures.nodes.contains(owner))
        };
        let flapping = self.failures.iter().filter(is_flapping).map(|(package, _)| package.clone());
        let mut problems = ServiceProblems { flapping: flapping.collect(), unresponsive: BTreeSet::new() };
        self.unresponsive_since.retain(|id, _| silent.contains(id));
        for (id, session) in state.sessions.iter().filter(|(id, _)| silent.contains(id)) {
            let since = *self.unresponsive_since.entry(*id).or_insert(now);
            let is_overdue = since + session.ttl.duration() + EXPIRES_WITHIN <= now;
            if (is_overdue || state.service_problems.is_unresponsive(*id)) && state.owns_packages(*id) {
                problems.unresponsive.insert(*id);
            }
        }
        problems
    }

    fn count_failures(&mut self, state: &State, recent: &RecentEvents) {
        let counted = self.counted.replace(state.applied);
        let new: Vec<_> = recent.after(counted.unwrap_or(state.applied)).collect();
        for event in &new {
            let Some(package) = &event.package else { continue };
            let has_failed = event.steps.iter().any(|step| step.end == StepEnd::Failed);
            if matches!(
                event.stored_kind(),
                EventKind::Defined | EventKind::Run | EventKind::Stopped | EventKind::Deleted
            ) {
                self.failures.remove(package);
            } else if has_failed && event.node.as_ref() == self.owners.get(package) {
                let failures = self.failures.entry(package.clone()).or_default();
                failures.nodes.extend(event.node.clone());
                if failures.last + FLAP_GAP <= self.now {
                    failures.count += 1;
                    failures.last = self.now;
                }
            }
        }
        if counted.is_none() || !new.is_empty() {
            let name = |owner: &Ownership| Some(state.nodes.get(&owner.node)?.name.clone());
            // A package that fails to start is down, and not flapping.
            let started = state.packages.iter().filter(|(_, entry)| entry.failing_since.is_none());
            self.owners =
                started.filter_map(|(package, it)| Some((package.clone(), name(it.owner.as_ref()?)?))).collect();
        }
    }
}
