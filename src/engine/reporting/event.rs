//! The events of the ledger, which `status`, `logs` and `history` display.

use serde::{Deserialize, Serialize};

pub(crate) use super::event_kind::EventKind;
use crate::engine::reporting::marker::{Author, Marker, forced_stop, is_planned_restart_on, is_recovery};
use crate::engine::reporting::reason::Reason;
use crate::engine::{LogIndex, WallMillis};
use crate::package::{Millis, NodeName, PackageName, ResourceName};

/// Maximum number of events in the state. [`crate::engine::reporting::ledger`] says which ones are evicted.
pub(crate) const LEDGER_MAX: usize = 1000;
/// Maximum length of a string in the state; longer ones are truncated.
pub(crate) const TEXT_MAX_BYTES: usize = 500;

/// One record of the ledger.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Event {
    /// The entry that caused it.
    pub index: LogIndex,
    /// The proposer's wall clock.
    pub wall: WallMillis,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub package: Option<PackageName>,
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub node: Option<NodeName>,
    /// The machine-readable kind of event. docs/reference/events.md lists the words.
    pub what: String,
    pub why: Reason,
    /// The author of the entry.
    pub by: String,
    /// The timings of a failover.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub timeline: Option<Timeline>,
    /// In an owner's report: the time from when it learned of the ownership until this phase, on its own clock.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub after: Option<Millis>,
    /// In an owner's report: the resources that started or stopped since the previous one.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub steps: Vec<ResourceStep>,
    /// From level 8 on.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub detail: Option<Detail>,
}

/// Facts that only one kind of event has.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Detail {
    /// Of `promoting`.
    Writes(Writes),
    /// Of `quorum_outage`.
    QuorumLoss(QuorumLoss),
    /// Of `history_gap`.
    Gap(Gap),
}

/// What a promotion means for the writes that the previous primary had acknowledged. The order is from best to worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Writes {
    /// The promoted copy was in sync.
    Kept,
    /// Replication is asynchronous.
    MayBeLost,
    /// The promoted copy is known to lack some.
    Lost,
}

/// A time in which most voters did not answer a node. The durations end when the node reports it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct QuorumLoss {
    /// Since the last heartbeat of any of the lost voters.
    pub unheard_for: Millis,
    /// Since the node's own lease ended. The survivor of a pair keeps it.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub unleased_for: Option<Millis>,
    pub unreachable: Vec<NodeName>,
}

/// A period for which a node's history may lack events.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Gap {
    /// `None` if the node has no earlier event.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub since: Option<WallMillis>,
    pub until: WallMillis,
}

impl Event {
    /// Marks a gap in this node's history. It is not replicated.
    pub(crate) fn gap(index: LogIndex, gap: Gap, cause: &str) -> Self {
        Self {
            index,
            wall: gap.until,
            package: None,
            node: None,
            what: EventKind::HistoryGap.word().to_owned(),
            why: format!("the history of this node has a gap: {cause}").into(),
            by: Author::Agent.to_string(),
            timeline: None,
            after: None,
            steps: Vec::new(),
            detail: Some(Detail::Gap(gap)),
        }
    }

    /// The kind that [`Event::what`] names.
    pub(crate) fn stored_kind(&self) -> EventKind {
        EventKind::from_word(&self.what)
    }

    /// The stored kind, or `Forced` for the report of a forced stop. Derived, so that all releases store the same ledger.
    pub(crate) fn kind(&self) -> EventKind {
        match self.stored_kind() {
            EventKind::Report | EventKind::Stopping if forced_stop(&self.why.to_string()).is_some() => {
                EventKind::Forced
            }
            stored => stored,
        }
    }

    /// The word of [`Event::kind`]. A kind of a later release keeps its own word.
    pub(crate) fn word(&self) -> &str {
        match self.kind() {
            EventKind::Other => &self.what,
            known => known.word(),
        }
    }

    /// Whether a user or a joining machine caused the event.
    pub(crate) fn is_requested(&self) -> bool {
        Author::decode(&self.by).is_none()
    }

    /// Whether the reason carries the marker.
    pub(crate) fn has(&self, marker: Marker) -> bool {
        matches!(&self.why, Reason::Words(text) if marker.marks(text))
    }

    /// Whether every-node resources are down on request or for an update, or the package leaves their node for that.
    pub(crate) fn is_planned_restart(&self) -> bool {
        match (&self.why, &self.node) {
            (Reason::Unreached { why, .. }, _) => Marker::PlannedRestart.marks(why),
            (Reason::Words(why), Some(node)) => is_planned_restart_on(node, why),
            _ => false,
        }
    }

    /// Whether the event reports the end of a problem, and has the same kind as the problem.
    pub(crate) fn is_recovery(&self) -> bool {
        matches!(self.stored_kind(), EventKind::Watchdog | EventKind::Interfaces)
            && self.node.as_ref().is_some_and(|node| is_recovery(node, &self.why.to_string()))
    }

    /// A copy with the reason rendered as text, as the API shows it.
    #[must_use]
    pub(crate) fn in_words(&self) -> Self {
        Self { why: self.why.in_words(), ..self.clone() }
    }
}

/// A completed start, stop or failure of a resource.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ResourceStep {
    pub name: ResourceName,
    pub end: StepEnd,
    /// Time from the end of the step until it was reported.
    pub ago: Millis,
    pub took: Millis,
}

/// How a resource's step ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum StepEnd {
    /// The resource started and passed its first check.
    Up,
    /// The resource stopped as requested.
    Down,
    /// The resource exited unexpectedly, or an operation on it failed.
    Failed,
}

/// Phases of a failover up to its proposal, as durations on the collecting node's clock.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Timeline {
    /// From the last received renewal to the first `Ask` sent to the voters.
    pub noticed: Millis,
    /// From the first `Ask` to the last required agreement.
    pub agreed: Millis,
}
