//! Translates events into alerts that are opened and resolved, for services that track incidents.

use std::collections::{BTreeMap, BTreeSet};

use super::all_clear::OpenProblems;
use super::{Choice, Notice, Severity, notice_for_entry};
use crate::engine::LogIndex;
use crate::engine::reporting::event::{Event, EventKind};
use crate::engine::reporting::event_kind::Subject;
use crate::package::PackageName;

/// A notice, and the incident that it opens or resolves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Alert {
    pub(crate) notice: Notice,
    /// Identifies the incident within the cluster.
    pub(crate) key: String,
    pub(crate) resolves: bool,
}

impl From<Notice> for Alert {
    fn from(notice: Notice) -> Self {
        Self { notice, key: String::new(), resolves: false }
    }
}

/// The problems that a node reports without the log, each with the name in the key of its incident.
const OWN_REPORTS: [(EventKind, &str); 3] =
    [(EventKind::QuorumLost, "quorum"), (EventKind::Unavailable, "outage"), (EventKind::SplitBrain, "split-brain")];

/// The name of a problem that a node reports by itself.
pub(crate) fn own_report(problem: EventKind) -> &'static str {
    OWN_REPORTS.iter().find(|(kind, _)| *kind == problem).map_or(problem.word(), |(_, name)| name)
}

impl Choice {
    /// A removed node cannot resolve the incidents that it has opened itself. Resolving one that is not open has no effect.
    pub(super) fn ends_of_own_reports(&self, event: &Event) -> Vec<Alert> {
        let Some(node) = event.node.as_ref().filter(|_| event.stored_kind() == EventKind::Removed) else {
            return Vec::new();
        };
        let resolve = |(problem, name): &(EventKind, &str)| {
            let notice = notice_for_entry(&[(event.clone(), self.takes_kind(*problem)?)])?;
            Some(Alert { notice, key: format!("{name}/{node}"), resolves: true })
        };
        OWN_REPORTS.iter().filter_map(resolve).collect()
    }

    /// The alerts for the events after an entry. Earlier events determine which incidents are open.
    #[cfg(test)]
    pub(crate) fn alerts<'e>(&self, events: impl Iterator<Item = &'e Event>, after: LogIndex) -> Vec<Alert> {
        let mut outbox = super::Outbox::of_incidents(self.clone());
        outbox.delivered(after);
        events.for_each(|event| outbox.read(event));
        outbox.pending()
    }
}

/// An incident that an event opens or resolves. Its severity cannot change, so each severity gets its own incident.
pub(super) struct Change {
    subject: String,
    severity: Severity,
    resolves: bool,
}

impl Change {
    pub(super) fn alert(self, event: &Event) -> Option<Alert> {
        let notice = notice_for_entry(&[(event.clone(), self.severity)])?;
        Some(Alert { notice, key: format!("{}/{}", self.subject, self.severity.word()), resolves: self.resolves })
    }
}

/// The open incidents of one target.
#[derive(Default)]
pub(super) struct Tracker {
    /// The severities of each subject's incidents.
    open: BTreeMap<String, BTreeSet<Severity>>,
    critical: OpenProblems,
    unavailable: BTreeSet<Option<PackageName>>,
    /// The last entry with an expiry that the target received.
    node_lost_at: Option<LogIndex>,
}

impl Tracker {
    /// Takes the next event, with its severity if the target receives it.
    pub(super) fn advance(&mut self, event: &Event, chosen: Option<Severity>) -> Vec<Change> {
        match event.kind() {
            EventKind::Unavailable => drop(self.unavailable.insert(event.package.clone())),
            EventKind::Available => drop(self.unavailable.remove(&event.package)),
            EventKind::Expired if chosen.is_some() => self.node_lost_at = Some(event.index),
            _ => {}
        }
        let mut changes = Vec::new();
        if self.resolves_subject(event) {
            changes = self.resolve(event, chosen);
        } else if let Some(severity) = chosen
            && !self.is_covered(event, severity)
        {
            self.open.entry(subject(event)).or_default().insert(severity);
            changes.push(Change { subject: subject(event), severity, resolves: false });
        }
        // The event can also end critical problems of other subjects.
        for subject in self.critical.advance(event, chosen).iter().map(subject) {
            if self.open.get_mut(&subject).is_some_and(|open| open.remove(&Severity::Critical)) {
                changes.push(Change { subject, severity: Severity::Critical, resolves: true });
            }
        }
        changes
    }

    /// Whether the event resolves all incidents of its own subject.
    fn resolves_subject(&self, event: &Event) -> bool {
        match event.kind() {
            // A package can be running and still serve no client.
            EventKind::Running => !self.unavailable.contains(&event.package),
            EventKind::Stopped => event.node.is_none(),
            EventKind::Deleted | EventKind::Session | EventKind::Removed => true,
            kind => kind.ends().is_some() || event.is_recovery(),
        }
    }

    fn resolve(&mut self, event: &Event, chosen: Option<Severity>) -> Vec<Change> {
        let subject = subject(event);
        let mut severities = self.open.remove(&subject).unwrap_or_default();
        // The history may lack the beginning of a long outage.
        if chosen.is_some() {
            severities.extend(event.kind().ends().and_then(EventKind::severity));
        }
        severities.into_iter().map(|severity| Change { subject: subject.clone(), severity, resolves: true }).collect()
    }

    /// Whether the incident of a lost node covers this failover of one of its packages.
    fn is_covered(&self, event: &Event, severity: Severity) -> bool {
        self.node_lost_at == Some(event.index)
            && matches!(event.kind(), EventKind::TakenOver | EventKind::Unowned)
            && severity < Severity::Critical
    }
}

/// Of a backlog, only the last state of each incident matters.
pub(super) fn last_of_each(alerts: Vec<Alert>) -> Vec<Alert> {
    let last: BTreeMap<String, usize> = alerts.iter().map(|alert| alert.key.clone()).zip(0..).collect();
    alerts.into_iter().zip(0..).filter(|(alert, at)| last[&alert.key] == *at).map(|(alert, _)| alert).collect()
}

/// Events with the same subject belong to the same incident.
fn subject(event: &Event) -> String {
    let package = event.package.as_ref().map_or("", |package| package.as_str());
    let node = event.node.as_ref().map_or("", |node| node.as_str());
    let kind = event.kind();
    let is_failover = kind == EventKind::Moved && event.why.is_failover();
    let subject = if is_failover { Subject::Package } else { kind.subject() };
    match subject {
        Subject::Package => format!("package/{package}"),
        Subject::Node => format!("node/{node}"),
        Subject::Own => format!("{}/{package}/{node}", kind.ends().map_or(event.word(), |problem| problem.word())),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Events as `INDEX KIND [PACKAGE]`, and alerts as `+KEY` or `-KEY`.
    fn alerts(script: &str, after: u64) -> String {
        let event = |line: &str| {
            let words: Vec<&str> = line.split(' ').collect();
            let json = serde_json::json!({"index": words[0].parse::<u64>().unwrap(), "wall": 0, "what": words[1],
                                          "why": "", "by": "agent@n1", "package": words.get(2), "node": "n1"});
            serde_json::from_value::<Event>(json).unwrap()
        };
        let events: Vec<Event> = script.split(", ").map(event).collect();
        let alerts = Choice::default().alerts(events.iter(), LogIndex(after));
        let shown = alerts.iter().map(|alert| format!("{}{}", if alert.resolves { '-' } else { '+' }, alert.key));
        shown.collect::<Vec<_>>().join(" ")
    }

    #[test]
    fn recovery_resolves_exactly_the_open_incidents() {
        assert_eq!(alerts("1 running a, 2 session", 0), "");
        assert_eq!(alerts("1 unready a, 2 ready a", 0), "+unready/a/n1/warning -unready/a/n1/warning");
        assert_eq!(
            alerts("1 failed a, 2 running b, 3 running a, 4 running a", 0),
            "+package/a/warning -package/a/warning"
        );
        assert_eq!(alerts("1 failed a, 2 held a, 3 running a", 2), "-package/a/warning -package/a/critical");
        assert_eq!(alerts("1 expired, 1 taken_over a, 2 running a, 3 session", 0), "+node/n1/warning -node/n1/warning");
        assert_eq!(alerts("1 expired, 2 removed", 1), "-node/n1/warning -quorum/n1 -outage/n1 -split-brain/n1");
        assert_eq!(alerts("1 unavailable a, 2 running a", 0), "+package/a/critical");
        assert_eq!(alerts("9 available a, 9 repaired a", 0), "-package/a/critical -degraded/a/n1/warning");
    }

    #[test]
    fn a_backlog_is_reduced_to_the_last_state_of_each_incident() {
        let script = "1 failed a, 2 running a, ".repeat(20) + "3 held b";
        assert_eq!(alerts(&script, 0), "-package/a/warning +package/b/critical");
    }
}
