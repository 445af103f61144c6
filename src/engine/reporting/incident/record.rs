//! An incident and its phases, as `pkgctl history` and the API show them.

use serde::{Deserialize, Serialize};

use super::quorum::OwnerLoss;
use crate::engine::reporting::event::{Event, TEXT_MAX_BYTES, Writes};
use crate::engine::{LogIndex, WallMillis};
use crate::package::{Millis, NodeName, PackageName, ResourceName};

/// One start, stop, move, failover or restart of a package.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Incident {
    /// The index of the first entry. Incidents of several packages share it if one entry caused them.
    pub id: LogIndex,
    pub package: PackageName,
    pub kind: IncidentKind,
    /// The previous owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub from: Option<NodeName>,
    /// The new owner.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub to: Option<NodeName>,
    /// The start, by the leader's wall clock. For a lost node, this is its last heartbeat.
    pub since: WallMillis,
    /// The end; `None` while in progress.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub until: Option<WallMillis>,
    /// The downtime; `None` while in progress, or if the package was not expected to run.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub away: Option<Millis>,
    pub outcome: IncidentOutcome,
    /// The cause, as text for the operator.
    pub why: String,
    /// The cause, as a machine-readable word.
    pub reason: String,
    /// The initiator: an operator, the leader's planner, or the owner.
    pub by: String,
    /// Ordered by start time.
    pub phases: Vec<IncidentPhase>,
    /// The number of phases dropped from the middle of the list, after many retries.
    #[serde(default, skip_serializing_if = "is_zero")]
    pub left_out: u32,
    /// The outage may have begun earlier. Nothing is recorded without quorum, and a restarted keeper has forgotten the heartbeats.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub away_is_lower_bound: bool,
    /// Whether a replicated resource has kept its acknowledged writes. Set for its failovers, and for any known loss.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub writes: Option<Writes>,
    /// Needed only until the incident is returned.
    #[serde(skip)]
    pub(super) owner_loss: Option<OwnerLoss>,
}

impl Incident {
    /// The words that precede the downtime.
    pub(crate) fn qualifier(&self) -> &'static str {
        if self.away_is_lower_bound { "at least " } else { "" }
    }
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde requires a reference")]
fn is_zero(count: &u32) -> bool {
    *count == 0
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum IncidentKind {
    /// The package was started after running nowhere.
    Start,
    /// The package was halted.
    Stop,
    /// The package moved gracefully to another node.
    Move,
    /// The owner was lost, or the package failed on it.
    Failover,
    /// A resource or the whole package was restarted in place, or the running package was updated; `reason` is then `update`.
    Restart,
}

impl IncidentKind {
    pub fn word(self) -> &'static str {
        self.into()
    }
}

/// The status or result of an incident.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum IncidentOutcome {
    /// In progress.
    UnderWay,
    /// The package runs.
    Running,
    /// The package stopped as intended.
    Stopped,
    /// The owner could not stop the package, and still holds it.
    Held,
    /// Another incident began before this one ended.
    Interrupted,
}

impl IncidentOutcome {
    pub fn word(self) -> &'static str {
        match self {
            IncidentOutcome::UnderWay => "under way",
            IncidentOutcome::Running => "running",
            IncidentOutcome::Stopped => "stopped",
            IncidentOutcome::Held => "held",
            IncidentOutcome::Interrupted => "interrupted",
        }
    }
}

/// A timed part of an incident.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct IncidentPhase {
    pub what: PhaseKind,
    /// The affected resource, if any.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub resource: Option<ResourceName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    /// The offset from the start of the incident.
    pub began: Millis,
    pub took: Millis,
    /// The error, for a failure.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub why: Option<String>,
}

/// The `reason` of an update and of `pkgctl restart`. Released clients could not decode a new [`IncidentKind`].
pub(super) const UPDATE: &str = "update";
pub(super) const REQUESTED: &str = "asked";

/// Maximum number of phases per incident. The first [`FIRST_PHASES`] and the most recent ones are kept.
const PHASES_MAX: usize = 60;
const FIRST_PHASES: usize = 20;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PhaseKind {
    /// From the owner's last renewal until the failure was detected.
    Silence,
    /// Until a majority agreed to expire the lease.
    Agreement,
    /// Until the package was assigned.
    Assignment,
    /// A resource went down.
    Stop,
    /// A resource came up.
    Start,
    /// A resource failed.
    Failure,
}

impl PhaseKind {
    pub fn word(self) -> &'static str {
        match self {
            PhaseKind::Silence => "failure detection",
            PhaseKind::Agreement => "waiting for lease expiry",
            PhaseKind::Assignment => "waiting for an owner",
            PhaseKind::Stop => "stopping",
            PhaseKind::Start => "starting",
            PhaseKind::Failure => "failed",
        }
    }
}

impl Incident {
    /// The kind, with updates distinguished from restarts.
    pub(crate) fn label(&self) -> &'static str {
        if self.kind == IncidentKind::Restart && self.reason == UPDATE { UPDATE } else { self.kind.word() }
    }

    pub(super) fn add(&mut self, phase: IncidentPhase) {
        self.phases.push(phase);
        if self.phases.len() > PHASES_MAX {
            self.phases.remove(FIRST_PHASES);
            self.left_out += 1;
        }
    }

    /// Appends a further problem to the cause, unless it is a repetition.
    pub(super) fn add_cause(&mut self, cause: &str) {
        if self.why.len() < TEXT_MAX_BYTES && !self.why.contains(cause) {
            self.why = format!("{}; {cause}", self.why);
        }
    }

    /// Replaces the cause with that of a later, more informative event.
    pub(super) fn explained_by(&mut self, event: &Event) {
        self.why = event.why.to_string();
        event.why.word().clone_into(&mut self.reason);
        self.by.clone_from(&event.by);
    }

    /// Adds an assignment phase from the end of the latest phase to `until`.
    pub(super) fn waited_for_an_owner(&mut self, until: WallMillis) {
        let began = self.phases.iter().map(|phase| Millis(phase.began.0 + phase.took.0)).max().unwrap_or_default();
        let took = Millis(self.since_until(until).0.saturating_sub(began.0));
        self.add(IncidentPhase { what: PhaseKind::Assignment, resource: None, node: None, began, took, why: None });
    }

    pub(super) fn since_until(&self, wall: WallMillis) -> Millis {
        Millis(wall.0.saturating_sub(self.since.0))
    }
}
