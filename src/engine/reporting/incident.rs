//! Groups events into incidents, such as a failover or restart, each with a breakdown of its duration.
//!
//! - `record`: the types of the result. `order`: returns them in order.
//! - `expiry` and `quorum`: when the outages of a lost node, and those without quorum, began.

mod expiry;
mod order;
mod quorum;
mod record;

use std::collections::{BTreeMap, BTreeSet};

use self::expiry::Expiries;
use self::quorum::{OwnerLoss, QuorumLosses};
pub(crate) use self::record::IncidentRecord;
pub use self::record::{Incident, IncidentKind, IncidentOutcome, IncidentPhase, PhaseKind};
use self::record::{REQUESTED, UPDATE};
use crate::engine::WallMillis;
use crate::engine::event::{Detail, Event, EventKind, ResourceStep, StepEnd, TEXT_MAX_BYTES, Timeline, Writes};
use crate::engine::reason::Reason;
use crate::package::{Millis, NodeName, PackageName, ResourceName};

/// An update or restart that has not touched the owner's resources for this long is complete.
const PLANNED_WITHIN_MS: u64 = 60 * 60 * 1000;
/// Once there is quorum, the session of a keeper that has restarted ends within this time.
const SESSION_ENDS_WITHIN_MS: u64 = 60_000;

/// Builds incidents from events, which must be read in log order.
#[derive(Clone, Debug, Default)]
pub struct Incidents {
    packages: BTreeMap<PackageName, PackageTracker>,
    expiries: Expiries,
    quorum: QuorumLosses,
    over: Vec<IncidentRecord>,
}

/// The state that is tracked for one package.
#[derive(Clone, Debug, Default)]
struct PackageTracker {
    owner: Option<NodeName>,
    owned_since: Option<WallMillis>,
    open: Option<Incident>,
    /// An update or restart that has not touched the owner's resources. It counts as complete unless it does.
    planned: Option<Incident>,
    /// When the current downtime began.
    down_since: Option<WallMillis>,
    /// The current downtime may have begun before `down_since`.
    is_start_unknown: bool,
    /// The first end of an owner's session in the current downtime.
    owner_loss: Option<OwnerLoss>,
    /// The worst promotion of the open incident.
    writes: Option<Writes>,
    /// When the last of its resources came up.
    up_at: Option<WallMillis>,
    /// The resources that have failed and not yet restarted.
    down: BTreeSet<ResourceName>,
    /// The nodes whose every-node resources are not healthy.
    unhealthy: BTreeSet<NodeName>,
    /// Whether all resources are up on the owner.
    is_up: bool,
    is_halted: bool,
    origin: Origin,
}

/// How a package's latest incident began.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum Origin {
    /// With an event of the package, such as a failure or a move.
    #[default]
    Direct,
    /// With an update or a requested restart.
    Planned,
    /// With [`PackageTracker::begin_indirect`].
    Indirect,
}

impl Incidents {
    /// Processes the next event.
    pub fn read(&mut self, event: &Event) {
        let Some(package) = &event.package else { return self.read_cluster(event) };
        let first = || PackageTracker { owner: previous_owner(event).cloned(), ..PackageTracker::default() };
        let tracker = self.packages.entry(package.clone()).or_insert_with(first);
        self.over.extend(tracker.take_stale_planned(event.wall).map(IncidentRecord::from));
        if matches!(event.stored_kind(), EventKind::TakenOver | EventKind::Unowned) {
            tracker.lose_owner(event, self.expiries.is_timed(event));
        }
        self.over.extend(tracker.read_planned(package, event).map(IncidentRecord::from));
        let over = tracker.read(package, event, self.expiries.timeline(event));
        self.over.extend(over.map(|incident| tracker.record(incident)));
        if tracker.open.is_some() {
            self.over.extend(tracker.take_planned().map(IncidentRecord::from));
        }
        if tracker.down_since.is_none() {
            tracker.is_start_unknown = false;
            tracker.owner_loss = None;
        }
        if event.stored_kind() == EventKind::Deleted {
            self.packages.remove(package);
        }
    }

    fn read_cluster(&mut self, event: &Event) {
        self.expiries.read(event);
        self.quorum.read(event);
        if event.stored_kind() != EventKind::HistoryGap {
            return;
        }
        // How the open incidents ended is unknown, and so are the present owners.
        for mut tracker in std::mem::take(&mut self.packages).into_values() {
            let interrupted =
                |open: Incident| Incident { until: Some(open.since), outcome: IncidentOutcome::Interrupted, ..open };
            let open = tracker.open.take().map(interrupted);
            self.over.extend(open.or_else(|| tracker.take_planned()).map(IncidentRecord::from));
        }
    }

    /// Removes and returns the incidents that have finished since the last call.
    pub fn take_over(&mut self) -> Vec<Incident> {
        self.over.drain(..).map(|record| record.incident).collect()
    }

    /// Returns all incidents in order of their start, including those in progress.
    pub fn finish(self) -> Vec<Incident> {
        self.into_records().into_iter().map(|record| record.incident).collect()
    }
}

/// The owner before an event, if the event names it. The events of its assignment may be older than those that are read.
fn previous_owner(event: &Event) -> Option<&NodeName> {
    match (event.stored_kind(), &event.why) {
        (EventKind::Unowned, _) => event.node.as_ref(),
        (
            EventKind::TakenOver | EventKind::Moving,
            Reason::Silent { owner, .. }
            | Reason::Unheard { owner, .. }
            | Reason::Leaves { owner, .. }
            | Reason::Unreached { owner, .. }
            | Reason::Home { owner, .. }
            | Reason::Asked { from: owner, .. },
        ) => Some(owner),
        _ => None,
    }
}

impl PackageTracker {
    /// Called when the owner's session has ended. `is_timed` says whether its last heartbeat is known.
    fn lose_owner(&mut self, event: &Event, is_timed: bool) {
        let Some(owner) = self.owner.clone() else { return };
        // An owner that has rebooted can report its every-node resources before its old session ends. That is no restart.
        if self.is_start_unknown {
            self.open.take_if(|open| {
                let is_recent = event.wall.0 < open.since.0.saturating_add(SESSION_ENDS_WITHIN_MS);
                open.kind == IncidentKind::Restart && open.phases.is_empty() && is_recent
            });
        }
        // If the package was already down, its downtime has a known start.
        self.is_start_unknown |= self.down_since.is_none() && !is_timed;
        let owned_since = self.owned_since;
        self.owner_loss.get_or_insert(OwnerLoss { index: event.index, at: event.wall, owner, owned_since });
    }

    /// Adds what the tracker knows to an incident that was open until now.
    fn record(&mut self, incident: Incident) -> IncidentRecord {
        // A switchover hands over all writes, unless it is known not to.
        let writes =
            self.writes.take().filter(|writes| incident.kind == IncidentKind::Failover || *writes == Writes::Lost);
        let away_is_lower_bound = self.is_start_unknown && incident.away.is_some();
        let owner_loss = self.owner_loss.clone().filter(|lost| lost.index <= incident.id);
        IncidentRecord { incident, away_is_lower_bound, writes, owner_loss }
    }

    /// Follows updates and requested restarts. Returns the previous one if the event supersedes it.
    fn read_planned(&mut self, package: &PackageName, event: &Event) -> Option<Incident> {
        let kind = event.stored_kind();
        if let Some(open) = &mut self.open {
            if kind == EventKind::UpdateFailed && open.why.len() < TEXT_MAX_BYTES {
                open.why = format!("{}; the update failed: {}", open.why, event.why);
            }
            return None;
        }
        match kind {
            // A rollback stores the previous definition in the entry that reports the failure.
            EventKind::Defined if self.planned.as_ref().is_some_and(|planned| planned.id == event.index) => None,
            EventKind::Defined | EventKind::Restart | EventKind::UpdateFailed => {
                let previous = self.take_planned();
                self.begin(package, event, IncidentKind::Restart, None);
                let mut planned = self.open.take()?;
                planned.reason = String::from(if kind == EventKind::Restart { REQUESTED } else { UPDATE });
                if kind == EventKind::UpdateFailed {
                    planned.why.insert_str(0, "the update failed: ");
                }
                self.planned = Some(planned);
                previous
            }
            EventKind::Starting | EventKind::Report if event.steps.iter().all(|step| step.end != StepEnd::Failed) => {
                if kind == EventKind::Report && event.steps.is_empty() {
                    return None;
                }
                let planned = self.planned.take()?;
                self.origin = Origin::Planned;
                self.is_up = kind == EventKind::Report;
                self.open = Some(Incident { from: event.node.clone(), ..planned });
                None
            }
            // The restart has reached the owner's every-node resources. The package leaves first if it can.
            EventKind::EveryNodeUnhealthy | EventKind::Moving
                if event.is_planned_restart() && (kind == EventKind::Moving || event.node == self.owner) =>
            {
                match self.planned.take() {
                    Some(planned) => self.open = Some(Incident { from: self.owner.clone(), ..planned }),
                    None => drop(self.begin(package, event, IncidentKind::Restart, None)),
                }
                self.origin = Origin::Planned;
                None
            }
            _ => None,
        }
    }

    fn take_stale_planned(&mut self, now: WallMillis) -> Option<Incident> {
        self.planned.as_ref().filter(|planned| planned.since.0.saturating_add(PLANNED_WITHIN_MS) < now.0)?;
        self.take_planned()
    }

    /// Storing the definition of a package without an owner is no incident.
    fn take_planned(&mut self) -> Option<Incident> {
        let planned = self.planned.take().filter(|planned| planned.from.is_some())?;
        Some(Incident { until: Some(planned.since), outcome: IncidentOutcome::Running, ..planned })
    }

    /// Processes an event, and returns the incident that it ends, if any.
    fn read(&mut self, package: &PackageName, event: &Event, timeline: Option<Timeline>) -> Option<Incident> {
        let node = event.node.clone();
        self.is_halted &= event.stored_kind() != EventKind::Run;
        match event.stored_kind() {
            EventKind::TakenOver => {
                let over = self.begin(package, event, IncidentKind::Failover, timeline);
                self.set_owner(node, event.wall);
                return over;
            }
            // A halted package does not fail over.
            EventKind::Unowned if self.is_halted => {
                self.owner = None;
                return self.end(event, IncidentOutcome::Stopped);
            }
            // The previous owner is now known to be off. The wait belongs to the open incident.
            EventKind::Unowned if self.owner.is_none() && self.open.is_some() => {}
            EventKind::Unowned => {
                let over = self.begin(package, event, IncidentKind::Failover, timeline);
                self.owner = None;
                return over;
            }
            // It belongs to the open restart.
            EventKind::Moving if event.is_planned_restart() => {}
            // The package leaves a node where clients cannot reach it. The downtime began with the open incident.
            EventKind::Moving if matches!(event.why, Reason::Unreached { .. }) && self.open.is_some() => {
                if let Some(open) = &mut self.open {
                    open.kind = IncidentKind::Failover;
                    open.explained_by(event);
                }
            }
            EventKind::Moving => return self.begin(package, event, IncidentKind::Move, None),
            EventKind::Stopped if node.is_none() => return self.halt(package, event),
            // The owner was withdrawn, so another node takes over.
            EventKind::Stopped if self.owner.is_some() && node == self.owner => {
                return self.begin(package, event, IncidentKind::Move, None);
            }
            // `run` does not split an ongoing outage, but a repeated start is a new incident.
            EventKind::Run
                if self.owner.is_none() && self.open.as_ref().is_none_or(|open| open.kind == IncidentKind::Start) =>
            {
                return self.begin(package, event, IncidentKind::Start, None);
            }
            EventKind::EveryNodeUnhealthy | EventKind::EveryNodeStarting => {
                self.unhealthy.extend(node.clone());
                if event.stored_kind() == EventKind::EveryNodeUnhealthy
                    && self.owner.is_some()
                    && node == self.owner
                    && self.is_up
                {
                    let over = if self.open.is_none() {
                        self.begin(package, event, IncidentKind::Restart, None)
                    } else {
                        None
                    };
                    self.record_steps(event);
                    // An agent that has restarted since the failure reports no steps, so the beginning is unknown.
                    if self.down_since.is_none() && !event.is_planned_restart() {
                        self.down_since = Some(event.wall);
                        self.is_start_unknown = true;
                    }
                    return over;
                }
            }
            EventKind::EveryNodeHealthy => {
                self.unhealthy.retain(|unhealthy| Some(unhealthy) != node.as_ref());
                if self.owner.is_some() && node == self.owner && self.open.is_some() && self.is_up {
                    // The other resources were up earlier. A resource that recovers without a restart reports no step.
                    self.up_at = None;
                    self.record_steps(event);
                    return self.end(event, IncidentOutcome::Running);
                }
            }
            // The new definition may have no every-node resources.
            EventKind::Defined => self.unhealthy.clear(),
            EventKind::Assigned => {
                let over = match &mut self.open {
                    Some(open) => {
                        if open.kind == IncidentKind::Start && open.to.is_none() {
                            open.why = event.why.to_string();
                            event.why.word().clone_into(&mut open.reason);
                        }
                        open.waited_for_an_owner(event.wall);
                        None
                    }
                    None => self.begin(package, event, IncidentKind::Start, None),
                };
                self.set_owner(node, event.wall);
                return over;
            }
            EventKind::Moved => self.set_owner(node, event.wall),
            EventKind::Released | EventKind::Failed => {
                if event.stored_kind() == EventKind::Failed {
                    match &mut self.open {
                        // The restart in place has failed.
                        Some(open) if open.kind == IncidentKind::Restart => {
                            open.kind = IncidentKind::Failover;
                            let first = std::mem::replace(&mut open.why, event.why.to_string());
                            if !open.why.contains(&first) {
                                open.why = format!("{}; before that: {first}", open.why);
                            }
                        }
                        Some(open) => open.add_cause(&event.why.to_string()),
                        None => drop(self.begin(package, event, IncidentKind::Failover, None)),
                    }
                } else {
                    self.begin_indirect(package, event);
                }
                self.record_steps(event);
                self.owner = None;
                if self.open.as_ref().is_some_and(|open| open.kind == IncidentKind::Stop) {
                    return self.end(event, IncidentOutcome::Stopped);
                }
            }
            EventKind::Starting | EventKind::Stopping | EventKind::Report | EventKind::Running => {
                self.owner = node.or(self.owner.take());
                let failed = event.steps.iter().any(|step| step.end == StepEnd::Failed);
                if self.open.is_none() && failed {
                    self.begin(package, event, IncidentKind::Restart, None);
                } else if event.stored_kind() == EventKind::Stopping {
                    self.begin_indirect(package, event);
                }
                self.record_steps(event);
                self.is_up = event.stored_kind() == EventKind::Running
                    || (event.stored_kind() == EventKind::Report && self.is_up);
                let is_answered = self.owner.as_ref().is_none_or(|owner| !self.unhealthy.contains(owner));
                if is_answered && (event.stored_kind() == EventKind::Running || self.has_restarted()) {
                    return self.end(event, IncidentOutcome::Running);
                }
            }
            // The resource that failed may not exist in the restored definition.
            EventKind::Restored if self.is_up => {
                self.down.clear();
                return self.end(event, IncidentOutcome::Running);
            }
            EventKind::Held => {
                self.record_steps(event);
                if let Some(open) = &mut self.open {
                    open.outcome = IncidentOutcome::Held;
                }
            }
            EventKind::Deleted => {
                return self.end(event, IncidentOutcome::Stopped);
            }
            EventKind::Promoting
                if let Some(Detail::Writes(writes)) = event.detail
                    && self.open.is_some() =>
            {
                self.writes = self.writes.max(Some(writes));
            }
            _ => {}
        }
        None
    }

    /// Processes a halt. It ends an outage, whose downtime is kept.
    fn halt(&mut self, package: &PackageName, event: &Event) -> Option<Incident> {
        self.is_halted = true;
        let is_outage = |open: &Incident| matches!(open.kind, IncidentKind::Failover | IncidentKind::Restart);
        let away = match self.down_since {
            Some(since)
                if since < event.wall
                    && self.origin != Origin::Indirect
                    && self.open.as_ref().is_some_and(is_outage) =>
            {
                Some(Millis(event.wall.0 - since.0))
            }
            Some(_) | None => None,
        };
        let over = match self.owner {
            Some(_) => self.begin(package, event, IncidentKind::Stop, None),
            None => self.end(event, IncidentOutcome::Stopped),
        };
        over.map(|incident| Incident { away, ..incident })
    }

    /// Opens an incident for a stop that no event of this package has announced: it stops with a dependency, is preempted, or
    /// has no other node during a shutdown. That is a restart, unless the package starts on another node.
    fn begin_indirect(&mut self, package: &PackageName, event: &Event) {
        if self.open.is_some() || self.is_halted {
            return;
        }
        self.owner.clone_from(&event.node);
        self.begin(package, event, IncidentKind::Restart, None);
        self.origin = Origin::Indirect;
        self.is_up = false;
        let stops = event.steps.iter().filter(|step| step.end == StepEnd::Down);
        if let (Some(open), Some(before)) =
            (&mut self.open, stops.map(|step| step.ago.0.saturating_add(step.took.0)).max())
        {
            open.since = WallMillis(event.wall.0.saturating_sub(before));
        }
    }

    /// Opens an incident. Returns the previously open one, marked as interrupted unless it already has an outcome.
    fn begin(
        &mut self,
        package: &PackageName,
        event: &Event,
        kind: IncidentKind,
        timeline: Option<Timeline>,
    ) -> Option<Incident> {
        self.origin = Origin::Direct;
        let Timeline { noticed, agreed } = timeline.unwrap_or_default();
        let first = event.steps.iter().filter(|step| step.end == StepEnd::Failed).map(|step| step.ago).max();
        let before = Millis(noticed.0 + agreed.0).max(first.unwrap_or_default());
        let since = WallMillis(event.wall.0.saturating_sub(before.0));
        let phase = |what, began, took| IncidentPhase {
            what,
            resource: None,
            node: self.owner.clone(),
            began,
            took,
            why: None,
        };
        let phases = match timeline {
            Some(_) => {
                vec![phase(PhaseKind::Silence, Millis(0), noticed), phase(PhaseKind::Agreement, noticed, agreed)]
            }
            None => Vec::new(),
        };
        if kind == IncidentKind::Failover {
            self.down_since = Some(self.down_since.map_or(since, |earlier| earlier.min(since)));
        }
        let next = Incident {
            id: event.index,
            package: package.clone(),
            kind,
            from: self.owner.clone(),
            to: None,
            since,
            until: None,
            away: None,
            outcome: IncidentOutcome::UnderWay,
            why: event.why.to_string(),
            reason: event.why.word().to_owned(),
            by: event.by.clone(),
            phases,
            left_out: 0,
        };
        let outcome = |before: &Incident| match before.outcome {
            IncidentOutcome::UnderWay => IncidentOutcome::Interrupted,
            other => other,
        };
        let before = self.open.replace(next)?;
        Some(Incident { until: Some(since.max(before.since)), outcome: outcome(&before), ..before })
    }

    fn has_restarted(&self) -> bool {
        let is_restart = self.open.as_ref().is_some_and(|open| open.kind == IncidentKind::Restart);
        // Only a restart after a failure is over as soon as the failed resources are back.
        is_restart && self.down.is_empty() && (self.is_up || self.origin == Origin::Direct)
    }

    /// Records a new owner.
    fn set_owner(&mut self, node: Option<NodeName>, since: WallMillis) {
        self.owned_since = Some(since);
        if let Some(open) = &mut self.open {
            open.to.clone_from(&node);
            if self.origin == Origin::Indirect && open.kind == IncidentKind::Restart && open.from != node {
                open.kind = IncidentKind::Move;
            }
        }
        self.owner = node;
        self.is_up = false;
        self.down.clear();
    }

    /// Adds the event's resource steps to the open incident, and tracks the downtime.
    fn record_steps(&mut self, event: &Event) {
        if let Some(open) = &mut self.open
            && event.kind() == EventKind::Forced
        {
            open.add_cause(&event.why.to_string());
        }
        for step in &event.steps {
            let ended = WallMillis(event.wall.0.saturating_sub(step.ago.0));
            let began = WallMillis(ended.0.saturating_sub(step.took.0));
            match step.end {
                StepEnd::Up => {
                    self.down.remove(&step.name);
                    self.up_at = self.up_at.max(Some(ended));
                }
                StepEnd::Failed => {
                    self.down.insert(step.name.clone());
                }
                StepEnd::Down => {}
            }
            if step.end != StepEnd::Up {
                self.down_since = self.down_since.or(Some(began));
            }
            if let Some(open) = &mut self.open {
                let why = (step.end == StepEnd::Failed).then(|| event.why.to_string());
                open.add(IncidentPhase { why, ..phase_of(step, event.node.clone(), open.since_until(began)) });
            }
        }
    }

    fn end(&mut self, event: &Event, outcome: IncidentOutcome) -> Option<Incident> {
        let up_at = self.up_at.take();
        let down_since = self.down_since.take();
        self.down.clear();
        let over = self.open.take()?;
        if outcome != IncidentOutcome::Running {
            return Some(Incident { until: Some(event.wall.max(over.since)), away: None, outcome, ..over });
        }
        let until = up_at.unwrap_or(event.wall);
        let away = match down_since {
            Some(since) if over.kind != IncidentKind::Start => Some(Millis(until.0.saturating_sub(since.0))),
            Some(_) | None => None,
        };
        Some(Incident { until: Some(until.max(over.since)), away, outcome, ..over })
    }
}

fn phase_of(step: &ResourceStep, node: Option<NodeName>, began: Millis) -> IncidentPhase {
    let what = match step.end {
        StepEnd::Up => PhaseKind::Start,
        StepEnd::Down => PhaseKind::Stop,
        StepEnd::Failed => PhaseKind::Failure,
    };
    IncidentPhase { what, resource: Some(step.name.clone()), node, began, took: step.took, why: None }
}

#[cfg(test)]
mod tests;
