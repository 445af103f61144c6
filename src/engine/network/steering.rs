//! The rules for directing clients to the owner across routers: route metrics, and when to call a provider's API.

use std::time::Duration;

use crate::engine::base::backoff::Backoff;
use crate::engine::model::state::PackageEntry;
use crate::engine::reporting::marker::Marker;
use crate::engine::{Feature, SessionId, State, VoterTime};
use crate::package::{NodeProblem, Package, PackageName};

/// Some routers compare MEDs as signed numbers.
const METRIC_MAX: u32 = i32::MAX.unsigned_abs();
/// A late call from the previous owner is most likely soon after a takeover, and providers limit the requests per hour.
const POLL_FIRST: Duration = Duration::from_secs(2);
const POLL_MAX: Duration = Duration::from_secs(60);
const BACKOFF: Backoff = Backoff { first: Duration::from_millis(500), max: Duration::from_secs(30) };

/// Counts a new owner. Tokens cannot serve as the count, because they outgrow the 32 bits of a metric.
pub(in crate::engine) fn count_ownership(state: &mut State, package: &PackageName) {
    let mut resources = state.packages.get(package).into_iter().flat_map(|entry| &entry.definition.resources);
    if resources.any(|resource| resource.announces_route()) {
        *state.ownerships.entry(package.clone()).or_default() += 1;
    }
}

/// The route metric. It decreases with every ownership, so routers prefer the new owner to one that is cut off and
/// cannot withdraw its route.
pub(crate) fn route_metric(state: &State, package: &PackageName) -> u32 {
    METRIC_MAX.saturating_sub(state.ownerships.get(package).copied().unwrap_or_default())
}

/// Routes that cover a member. The guard drops their traffic when the lease expires, so the node could never get another.
///
/// A default route is harmless: with its high metric, it displaces none of the routes over which the members communicate.
pub(crate) fn routes_to_members(state: &State, package: &Package) -> Vec<NodeProblem> {
    let mut findings = Vec::new();
    for resource in &package.resources {
        let routes = resource.options.ip.routes.iter();
        for route in routes.filter(|route| route.to.prefix_len() > 0 || !state.supports(Feature::DefaultRoutes)) {
            let covered = state.nodes.values().find(|node| {
                std::iter::once(&node.address).chain(&node.links).any(|address| route.to.contains(&address.ip()))
            });
            findings.extend(covered.map(|node| NodeProblem {
                resource: resource.name.clone(),
                key: "routes".to_owned(),
                what: format!("the route to {} covers node {}, so it could block cluster traffic", route.to, node.name),
                remedy: "list only networks that contain no cluster member".to_owned(),
                wrong: true,
                prevents_start: true,
            }));
        }
    }
    findings
}

/// Why clients may not reach the owner through a provider's network, according to the owner's report.
pub(in crate::engine) fn unconfirmed(entry: &PackageEntry) -> Option<&str> {
    let resources = entry.report.iter().flat_map(|report| &report.resources);
    resources.map(|resource| resource.detail.as_str()).find(|detail| Marker::ProviderUnconfirmed.marks(detail))
}

/// Where a provider sends the traffic.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Destination {
    Here,
    Elsewhere,
    /// A call failed or timed out.
    Unknown(String),
}

/// When to call the provider for one resource, and what the answers have shown.
#[derive(Clone, Debug, Default)]
pub(crate) struct Schedule {
    due: Option<VoterTime>,
    interval: Duration,
    failures: u32,
    /// False at first, because a read may be stale.
    is_taken: bool,
    is_confirmed: bool,
    newest_session: Option<SessionId>,
    problem: Option<(Marker, String)>,
}

impl Schedule {
    /// Whether to call now. A new session restarts the schedule, because a returning node may deliver a buffered request.
    pub(crate) fn is_due(&mut self, newest_session: Option<SessionId>, now: VoterTime) -> bool {
        if self.newest_session < newest_session {
            (self.newest_session, self.due, self.interval) = (newest_session, None, Duration::ZERO);
        }
        self.due.is_none_or(|due| due <= now)
    }

    /// Whether `take` must precede `where`.
    pub(crate) fn must_take(&self) -> bool {
        !self.is_taken
    }

    pub(crate) fn record_take(&mut self) {
        self.is_taken = true;
    }

    pub(crate) fn record(&mut self, destination: Destination, now: VoterTime) {
        let problem = match destination {
            Destination::Here => {
                self.interval = (self.interval * 5 / 4).clamp(POLL_FIRST, POLL_MAX);
                (self.due, self.failures) = (Some(now + self.interval), 0);
                (self.is_confirmed, self.problem) = (true, None);
                return;
            }
            Destination::Elsewhere => {
                (self.is_taken, self.is_confirmed, self.interval) = (false, false, Duration::ZERO);
                (Marker::ProviderUnconfirmed, "it reports another destination".to_owned())
            }
            // The first error is kept, because a request ID in each new one would add a log entry per call.
            Destination::Unknown(_)
                if let Some(known) = self.problem.take_if(|(kind, _)| *kind == Marker::ProviderUnanswered) =>
            {
                known
            }
            Destination::Unknown(why) => {
                (if self.is_confirmed { Marker::ProviderUnanswered } else { Marker::ProviderUnconfirmed }, why)
            }
        };
        self.due = Some(now + BACKOFF.nth(self.failures));
        (self.failures, self.problem) = (self.failures.saturating_add(1), Some(problem));
    }

    pub(crate) fn problem(&self) -> Option<String> {
        self.problem.as_ref().map(|(kind, why)| format!("{kind}: {why}"))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The number of calls in that many seconds from `start`, with the same answer to each.
    fn calls(schedule: &mut Schedule, session: u64, start: u64, seconds: u64, answer: &Destination) -> usize {
        let ticks =
            (start * 2..(start + seconds) * 2).map(|tick| VoterTime::default() + Duration::from_millis(tick * 500));
        let call = |now: &VoterTime| {
            let is_due = schedule.is_due(Some(SessionId(session)), *now);
            if is_due {
                schedule.record(answer.clone(), *now);
            }
            is_due
        };
        ticks.filter(call).count()
    }

    #[test]
    fn polling_slows_to_once_a_minute_and_restarts_when_a_node_returns() {
        let mut schedule = Schedule::default();
        assert_eq!(calls(&mut schedule, 1, 0, 10, &Destination::Here), 4);
        calls(&mut schedule, 1, 10, 590, &Destination::Here);
        assert_eq!(calls(&mut schedule, 1, 600, 3600, &Destination::Here), 60);
        assert_eq!(calls(&mut schedule, 2, 4200, 10, &Destination::Here), 4);
    }

    #[test]
    fn an_outage_backs_off_and_only_another_destination_repeats_the_takeover() {
        let mut schedule = Schedule::default();
        let throttled = Destination::Unknown("throttled".to_owned());
        calls(&mut schedule, 1, 0, 1, &throttled);
        assert!(schedule.must_take() && Marker::ProviderUnconfirmed.marks(&schedule.problem().unwrap()));
        schedule.record_take();
        calls(&mut schedule, 1, 1, 9, &Destination::Here);
        assert_eq!(schedule.problem(), None);
        calls(&mut schedule, 1, 10, 90, &throttled);
        assert_eq!(calls(&mut schedule, 1, 100, 3600, &throttled), 120);
        assert_eq!(
            (schedule.must_take(), schedule.problem().as_deref()),
            (false, Some("cannot query the provider: throttled"))
        );
        calls(&mut schedule, 1, 4000, 1, &Destination::Elsewhere);
        assert!(schedule.must_take() && Marker::ProviderUnconfirmed.marks(&schedule.problem().unwrap()));
    }
}
