//! Follows the events of one package, and opens and ends its incidents.

use std::collections::BTreeMap;

use super::SESSION_ENDS_WITHIN_MS;
use super::downtime::Downtime;
use super::expiry::Expiries;
use super::input::{Input, OwnerReport, previous_owner};
use super::quorum::OwnerLoss;
use super::record::{Incident, IncidentKind, IncidentOutcome, IncidentPhase, PhaseKind, REQUESTED, UPDATE};
use crate::engine::lifecycle::everywhere::LocalHealth;
use crate::engine::lifecycle::supervisor::STABLE_UPTIME;
use crate::engine::reporting::event::{Event, EventKind, ResourceStep, StepEnd, TEXT_MAX_BYTES, Timeline, Writes};
use crate::engine::{LogIndex, WallMillis};
use crate::package::{Millis, NodeName, PackageName};

/// An update or restart that has not touched the owner's resources for this long is complete.
const PLANNED_WITHIN_MS: u64 = 60 * 60 * 1000;

#[derive(Clone, Debug)]
pub(super) struct PackageTracker {
    package: PackageName,
    stage: Stage,
    /// An update or restart that has not touched the owner's resources. It counts as complete unless it does.
    planned: Option<Incident>,
    downtime: Downtime,
    /// The worst promotion of the open incident.
    writes: Option<Writes>,
    owner: Option<NodeName>,
    owned_since: Option<WallMillis>,
    /// The nodes whose every-node resources are not healthy.
    unhealthy: BTreeMap<NodeName, LocalHealth>,
    /// Whether all resources are up on the owner.
    is_up: bool,
    is_halted: bool,
}

/// Whether an incident is in progress, and how it began.
#[derive(Clone, Debug, Default)]
enum Stage {
    #[default]
    Steady,
    /// An event of the package has announced it, such as a failure or a move.
    Announced(Incident),
    /// An update or a requested restart has reached the owner.
    Updating(Incident),
    /// The package stops with a dependency, is preempted, or has no other node during a shutdown. That is a restart, unless it
    /// starts on another node.
    Displaced(Incident),
}

impl Stage {
    fn incident(&self) -> Option<&Incident> {
        match self {
            Self::Steady => None,
            Self::Announced(open) | Self::Updating(open) | Self::Displaced(open) => Some(open),
        }
    }

    fn incident_mut(&mut self) -> Option<&mut Incident> {
        match self {
            Self::Steady => None,
            Self::Announced(open) | Self::Updating(open) | Self::Displaced(open) => Some(open),
        }
    }

    /// Returns to [`Self::Steady`].
    fn take(&mut self) -> Option<Incident> {
        match std::mem::take(self) {
            Self::Steady => None,
            Self::Announced(open) | Self::Updating(open) | Self::Displaced(open) => Some(open),
        }
    }

    fn kind(&self) -> Option<IncidentKind> {
        self.incident().map(|open| open.kind)
    }

    fn is_steady(&self) -> bool {
        matches!(self, Self::Steady)
    }
}

impl PackageTracker {
    /// A tracker for a package whose first known event is `first`.
    pub(super) fn new(package: PackageName, first: &Event) -> Self {
        Self {
            package,
            stage: Stage::Steady,
            planned: None,
            downtime: Downtime::default(),
            writes: None,
            owner: previous_owner(first).cloned(),
            owned_since: None,
            unhealthy: BTreeMap::new(),
            is_up: false,
            is_halted: false,
        }
    }

    /// Processes an event, and adds the incidents that it ends to `over`.
    pub(super) fn read(&mut self, event: &Event, expiries: &Expiries, over: &mut Vec<Incident>) {
        over.extend(self.take_stale_planned(event.wall));
        let input = Input::of(event, self.owner.as_ref());
        if matches!(input, Some(Input::TakenOver | Input::Unowned)) {
            self.lose_owner(event, expiries.is_timed(event));
        }
        over.extend(self.read_planned(event));
        if let Some(input) = input
            && let Some(ended) = self.advance(input, event, expiries.timeline(event))
        {
            over.push(self.complete(ended));
        }
        if !self.stage.is_steady() {
            over.extend(self.take_planned());
        }
        self.downtime.clear_if_ended();
    }

    /// The IDs of the incidents that later events can still change.
    pub(super) fn unfinished(&self) -> impl Iterator<Item = LogIndex> {
        let planned = self.planned.iter().filter(|planned| planned.from.is_some());
        planned.chain(self.stage.incident()).map(|open| open.id)
    }

    /// The incident that is in progress after the last event.
    pub(super) fn finish(mut self) -> Option<Incident> {
        let open = self.take_planned().or(self.stage.take())?;
        Some(self.complete(open))
    }

    /// The incident that was in progress when a gap in the history began.
    pub(super) fn interrupt(mut self) -> Option<Incident> {
        match self.stage.take() {
            Some(open) => Some(Incident { until: Some(open.since), outcome: IncidentOutcome::Interrupted, ..open }),
            None => self.take_planned(),
        }
    }

    /// The transitions. Returns the incident that the event ends, if any.
    fn advance(&mut self, input: Input, event: &Event, timeline: Option<Timeline>) -> Option<Incident> {
        match input {
            Input::Run => return self.run(event),
            Input::Halt => return self.halt(event),
            Input::OwnerDisabled | Input::Switchover => return self.begin(event, IncidentKind::Move, None),
            Input::LeavesUnreachableNode => return self.leave_unreachable_node(event),
            Input::TakenOver => {
                let over = self.begin(event, IncidentKind::Failover, timeline);
                self.set_owner(event);
                return over;
            }
            Input::Unowned => return self.become_unowned(event, timeline),
            Input::Assigned => self.assign(event),
            Input::Moved => self.set_owner(event),
            Input::Released => {
                self.begin_displacement(event);
                return self.release(event);
            }
            Input::Failed => {
                self.fail(event);
                return self.release(event);
            }
            Input::Held => {
                self.record_steps(event);
                if let Some(open) = self.stage.incident_mut() {
                    open.outcome = IncidentOutcome::Held;
                }
            }
            Input::Owner(report) => return self.read_owner(report, event),
            Input::EveryNodeStarting => self.unhealthy.extend(event.node.clone().zip(Some(LocalHealth::Starting))),
            Input::EveryNodeUnhealthy => self.fail_every_node(event),
            Input::EveryNodeHealthy => return self.recover_every_node(event),
            Input::Promoted(writes) if !self.stage.is_steady() => self.writes = self.writes.max(Some(writes)),
            // The new definition may have no every-node resources.
            Input::Defined => self.unhealthy.clear(),
            // The resource that failed may not exist in the restored definition.
            Input::Restored if self.is_up => return self.end(event, IncidentOutcome::Running),
            Input::Deleted => return self.end(event, IncidentOutcome::Stopped),
            Input::Promoted(_) | Input::Restored => {}
        }
        None
    }

    /// `run` does not split an ongoing outage, but a repeated start is a new incident.
    fn run(&mut self, event: &Event) -> Option<Incident> {
        self.is_halted = false;
        match self.stage.kind() {
            None | Some(IncidentKind::Start) if self.owner.is_none() => self.begin(event, IncidentKind::Start, None),
            None | Some(_) => None,
        }
    }

    /// A halt ends an outage, whose downtime is kept.
    fn halt(&mut self, event: &Event) -> Option<Incident> {
        self.is_halted = true;
        let is_outage = match &self.stage {
            Stage::Announced(open) | Stage::Updating(open) => {
                matches!(open.kind, IncidentKind::Failover | IncidentKind::Restart)
            }
            Stage::Steady | Stage::Displaced(_) => false,
        };
        let away = match self.downtime.since {
            Some(since) if is_outage && since < event.wall => Some(Millis(event.wall.0 - since.0)),
            Some(_) | None => None,
        };
        let over = match self.owner {
            Some(_) => self.begin(event, IncidentKind::Stop, None),
            None => self.end(event, IncidentOutcome::Stopped),
        };
        over.map(|incident| Incident { away, ..incident })
    }

    fn leave_unreachable_node(&mut self, event: &Event) -> Option<Incident> {
        let Some(open) = self.stage.incident_mut() else { return self.begin(event, IncidentKind::Move, None) };
        // The downtime began with the open incident.
        open.kind = IncidentKind::Failover;
        open.explained_by(event);
        None
    }

    fn become_unowned(&mut self, event: &Event, timeline: Option<Timeline>) -> Option<Incident> {
        let over = if self.is_halted {
            // A halted package does not fail over.
            self.end(event, IncidentOutcome::Stopped)
        } else if self.owner.is_none() && !self.stage.is_steady() {
            // The previous owner is now known to be off. The wait belongs to the open incident.
            None
        } else {
            self.begin(event, IncidentKind::Failover, timeline)
        };
        self.owner = None;
        over
    }

    fn assign(&mut self, event: &Event) {
        match self.stage.incident_mut() {
            Some(open) => {
                if open.kind == IncidentKind::Start && open.to.is_none() {
                    open.why = event.why.to_string();
                    event.why.word().clone_into(&mut open.reason);
                }
                open.waited_for_an_owner(event.wall);
            }
            None => self.stage = Stage::Announced(self.open(event, IncidentKind::Start, None)),
        }
        self.set_owner(event);
    }

    fn fail(&mut self, event: &Event) {
        match self.stage.incident_mut() {
            // The restart in place has failed.
            Some(open) if open.kind == IncidentKind::Restart => {
                open.kind = IncidentKind::Failover;
                let first = std::mem::replace(&mut open.why, event.why.to_string());
                if !open.why.contains(&first) {
                    open.why = format!("{}; before that: {first}", open.why);
                }
            }
            Some(open) => open.add_cause(&event.why.to_string()),
            None => self.stage = Stage::Announced(self.open(event, IncidentKind::Failover, None)),
        }
    }

    /// The owner has stopped the package, which completes a halt.
    fn release(&mut self, event: &Event) -> Option<Incident> {
        self.record_steps(event);
        self.owner = None;
        if self.stage.kind() == Some(IncidentKind::Stop) { self.end(event, IncidentOutcome::Stopped) } else { None }
    }

    fn read_owner(&mut self, report: OwnerReport, event: &Event) -> Option<Incident> {
        if event.node.is_some() {
            self.owner.clone_from(&event.node);
        }
        if self.stage.is_steady() && has_failed_step(event) {
            self.stage = Stage::Announced(self.open(event, IncidentKind::Restart, None));
        } else if report == OwnerReport::Stopping {
            self.begin_displacement(event);
        }
        self.record_steps(event);
        match report {
            OwnerReport::Running => self.is_up = true,
            OwnerReport::Starting | OwnerReport::Stopping => self.is_up = false,
            OwnerReport::Steps => {}
        }
        let is_healthy = self.owner.as_ref().is_none_or(|owner| !self.unhealthy.contains_key(owner));
        let is_over = is_healthy && (report == OwnerReport::Running || self.has_restarted());
        if is_over { self.end(event, IncidentOutcome::Running) } else { None }
    }

    fn has_restarted(&self) -> bool {
        let is_back = |open: &Incident| open.kind == IncidentKind::Restart && self.downtime.failed.is_empty();
        match &self.stage {
            Stage::Steady => false,
            // Only a restart after a failure is over as soon as the failed resources are back.
            Stage::Announced(open) => is_back(open),
            Stage::Updating(open) | Stage::Displaced(open) => is_back(open) && self.is_up,
        }
    }

    /// Whether the event comes from an owner whose other resources are up.
    fn is_of_running_owner(&self, event: &Event) -> bool {
        self.owner.is_some() && event.node == self.owner && self.is_up
    }

    fn fail_every_node(&mut self, event: &Event) {
        self.unhealthy.extend(event.node.clone().zip(Some(LocalHealth::Unhealthy)));
        if !self.is_of_running_owner(event) {
            return;
        }
        if self.stage.is_steady() {
            self.stage = Stage::Announced(self.open(event, IncidentKind::Restart, None));
        }
        self.record_steps(event);
        // An agent that has restarted since the failure reports no steps, so the beginning is unknown.
        if self.downtime.since.is_none() && !event.is_planned_restart() {
            self.downtime.since = Some(event.wall);
            self.downtime.is_start_unknown = true;
        }
    }

    fn recover_every_node(&mut self, event: &Event) -> Option<Incident> {
        let before = event.node.as_ref().and_then(|node| self.unhealthy.remove(node));
        if self.stage.is_steady() || !self.is_of_running_owner(event) {
            return None;
        }
        self.downtime.up_at = if before == Some(LocalHealth::Starting) && event.steps.is_empty() {
            // The start was reported earlier, and the resources have served clients while they had to stay up.
            self.downtime.up_at.max(Some(WallMillis(event.wall.0.saturating_sub(Millis::from(STABLE_UPTIME).0))))
        } else {
            // The other resources were up earlier. A resource that recovers without a restart reports no step.
            None
        };
        self.record_steps(event);
        self.end(event, IncidentOutcome::Running)
    }

    /// Called when the owner's session has ended. `is_timed` says whether its last heartbeat is known.
    fn lose_owner(&mut self, event: &Event, is_timed: bool) {
        let Some(owner) = self.owner.clone() else { return };
        // An owner that has rebooted can report its every-node resources before its old session ends. That is no restart.
        if self.downtime.is_start_unknown
            && let Some(open) = self.stage.incident()
            && open.kind == IncidentKind::Restart
            && open.phases.is_empty()
            && event.wall.0 < open.since.0.saturating_add(SESSION_ENDS_WITHIN_MS)
        {
            self.stage = Stage::Steady;
        }
        // If the package was already down, its downtime has a known start.
        self.downtime.is_start_unknown |= self.downtime.since.is_none() && !is_timed;
        let owned_since = self.owned_since;
        self.downtime.owner_loss.get_or_insert(OwnerLoss { index: event.index, at: event.wall, owner, owned_since });
    }

    /// Follows updates and requested restarts. Returns the previous one if the event supersedes it.
    fn read_planned(&mut self, event: &Event) -> Option<Incident> {
        let kind = event.stored_kind();
        if let Some(open) = self.stage.incident_mut() {
            if kind == EventKind::UpdateFailed && open.why.len() < TEXT_MAX_BYTES {
                let failure = format!("; the update failed: {}", event.why);
                open.why = format!("{}{failure}", open.why.trim_suffix(failure.as_str()));
            }
            return None;
        }
        match kind {
            // A rollback stores the previous definition in the entry that reports the failure.
            EventKind::Defined if self.planned.as_ref().is_some_and(|planned| planned.id == event.index) => {}
            EventKind::Defined | EventKind::Restart | EventKind::UpdateFailed => {
                let previous = self.take_planned();
                let mut planned = self.open(event, IncidentKind::Restart, None);
                planned.reason = String::from(if kind == EventKind::Restart { REQUESTED } else { UPDATE });
                if kind == EventKind::UpdateFailed {
                    planned.why.insert_str(0, "the update failed: ");
                }
                self.planned = Some(planned);
                return previous;
            }
            EventKind::Report if event.steps.is_empty() => {}
            EventKind::Starting | EventKind::Report if !has_failed_step(event) => {
                let planned = self.planned.take()?;
                self.is_up = kind == EventKind::Report;
                self.stage = Stage::Updating(Incident { from: event.node.clone(), ..planned });
            }
            // The restart has reached the owner's every-node resources. The package leaves first if it can.
            EventKind::EveryNodeUnhealthy | EventKind::Moving
                if event.is_planned_restart() && (kind == EventKind::Moving || event.node == self.owner) =>
            {
                self.stage = Stage::Updating(match self.planned.take() {
                    Some(planned) => Incident { from: self.owner.clone(), ..planned },
                    None => self.open(event, IncidentKind::Restart, None),
                });
            }
            _ => {}
        }
        None
    }

    pub(super) fn take_stale_planned(&mut self, now: WallMillis) -> Option<Incident> {
        self.planned.as_ref().filter(|planned| planned.since.0.saturating_add(PLANNED_WITHIN_MS) < now.0)?;
        self.take_planned()
    }

    /// Storing the definition of a package without an owner is no incident.
    fn take_planned(&mut self) -> Option<Incident> {
        let planned = self.planned.take().filter(|planned| planned.from.is_some())?;
        Some(Incident { until: Some(planned.since), outcome: IncidentOutcome::Running, ..planned })
    }

    /// Opens an incident for a stop that no event of this package has announced.
    fn begin_displacement(&mut self, event: &Event) {
        if !self.stage.is_steady() || self.is_halted {
            return;
        }
        self.owner.clone_from(&event.node);
        self.is_up = false;
        let mut open = self.open(event, IncidentKind::Restart, None);
        let stops = event.steps.iter().filter(|step| step.end == StepEnd::Down);
        if let Some(before) = stops.map(|step| step.ago.0.saturating_add(step.took.0)).max() {
            open.since = WallMillis(event.wall.0.saturating_sub(before));
        }
        self.stage = Stage::Displaced(open);
    }

    /// Opens an incident. Returns the previously open one, marked as interrupted unless it already has an outcome.
    fn begin(&mut self, event: &Event, kind: IncidentKind, timeline: Option<Timeline>) -> Option<Incident> {
        let previous = self.stage.take();
        let next = self.open(event, kind, timeline);
        let since = next.since;
        self.stage = Stage::Announced(next);
        let mut previous = previous?;
        previous.until = Some(since.max(previous.since));
        if previous.outcome == IncidentOutcome::UnderWay {
            previous.outcome = IncidentOutcome::Interrupted;
        }
        Some(previous)
    }

    /// A new incident, dated to the first sign of it. A failover is downtime from then on.
    fn open(&mut self, event: &Event, kind: IncidentKind, timeline: Option<Timeline>) -> Incident {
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
            self.downtime.include(since);
        }
        Incident {
            id: event.index,
            package: self.package.clone(),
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
            away_is_lower_bound: false,
            writes: None,
            owner_loss: None,
        }
    }

    /// Records that the event's node has become the owner.
    fn set_owner(&mut self, event: &Event) {
        if let Stage::Displaced(open) = &mut self.stage
            && open.kind == IncidentKind::Restart
            && open.from != event.node
        {
            open.kind = IncidentKind::Move;
        }
        if let Some(open) = self.stage.incident_mut() {
            open.to.clone_from(&event.node);
        }
        self.owner.clone_from(&event.node);
        self.owned_since = Some(event.wall);
        self.is_up = false;
        self.downtime.failed.clear();
    }

    /// Adds the event's resource steps to the open incident and to the downtime.
    fn record_steps(&mut self, event: &Event) {
        if let Some(open) = self.stage.incident_mut()
            && event.kind() == EventKind::Forced
        {
            open.add_cause(&event.why.to_string());
        }
        for step in &event.steps {
            let began = self.downtime.read_step(step, event.wall);
            if let Some(open) = self.stage.incident_mut() {
                let why = (step.end == StepEnd::Failed).then(|| event.why.to_string());
                open.add(IncidentPhase { why, ..phase_of(step, event.node.clone(), open.since_until(began)) });
            }
        }
    }

    fn end(&mut self, event: &Event, outcome: IncidentOutcome) -> Option<Incident> {
        let (until, away) = self.downtime.end(event.wall);
        let over = self.stage.take()?;
        if outcome != IncidentOutcome::Running {
            return Some(Incident { until: Some(event.wall.max(over.since)), away: None, outcome, ..over });
        }
        let away = if over.kind == IncidentKind::Start { None } else { away };
        Some(Incident { until: Some(until.max(over.since)), away, outcome, ..over })
    }

    /// Adds what the tracker knows to an incident that was open until now.
    fn complete(&mut self, mut incident: Incident) -> Incident {
        // A switchover hands over all writes, unless it is known not to.
        incident.writes =
            self.writes.take().filter(|writes| incident.kind == IncidentKind::Failover || *writes == Writes::Lost);
        incident.away_is_lower_bound = self.downtime.is_start_unknown && incident.away.is_some();
        incident.owner_loss = self.downtime.owner_loss.clone().filter(|lost| lost.index <= incident.id);
        incident
    }
}

fn has_failed_step(event: &Event) -> bool {
    event.steps.iter().any(|step| step.end == StepEnd::Failed)
}

fn phase_of(step: &ResourceStep, node: Option<NodeName>, began: Millis) -> IncidentPhase {
    let what = match step.end {
        StepEnd::Up => PhaseKind::Start,
        StepEnd::Down => PhaseKind::Stop,
        StepEnd::Failed => PhaseKind::Failure,
    };
    IncidentPhase { what, resource: Some(step.name.clone()), node, began, took: step.took, why: None }
}
