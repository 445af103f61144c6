//! Selects the events to send as notifications. The events of one log entry form one notification.

mod alert;
mod all_clear;
mod outbox;

use std::collections::BTreeSet;
use std::str::FromStr;

use serde::{Deserialize, Serialize};

pub(crate) use self::alert::{Alert, own_report};
pub(crate) use self::outbox::Outbox;
pub use super::event_kind::EVENTS;
use crate::engine::reporting::event::{Event, EventKind};
use crate::engine::reporting::marker::Marker;
use crate::engine::{LogIndex, WallMillis};
use crate::package::{NodeName, PackageName};

/// Maximum number of targets whose delivery progress is stored.
pub(crate) const TARGETS_MAX: usize = 32;
/// Maximum number of packages named in one message.
const NAMED_MAX: usize = 3;
/// A backlog of more notifications than this is sent as one summary.
const SINGLE_MAX: usize = 10;

/// The severity of a notification.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize, strum::IntoStaticStr)]
#[serde(rename_all = "snake_case")]
#[strum(serialize_all = "snake_case")]
pub enum Severity {
    /// An operator's action, or a recovery.
    Info,
    /// A failure that pkgctl has handled.
    #[default]
    Warning,
    /// A service is down, or an operator must intervene.
    Critical,
}

impl Severity {
    pub fn word(self) -> &'static str {
        self.into()
    }
}

impl FromStr for Severity {
    type Err = String;

    fn from_str(given: &str) -> Result<Self, String> {
        let all = [Severity::Info, Severity::Warning, Severity::Critical];
        let found = all.into_iter().find(|severity| severity.word() == given);
        found.ok_or_else(|| "expected info, warning or critical".to_owned())
    }
}

impl Event {
    /// The severity in the journal and in notifications. It is that of the kind, unless the event is expected, or a move is a failover.
    pub(crate) fn severity(&self) -> Severity {
        let kind = self.kind();
        let usual = kind.severity().unwrap_or(Severity::Info);
        // A user's command can also leave a critical problem that needs attention.
        if self.is_requested() && (usual < Severity::Critical || kind == EventKind::Unowned) {
            return Severity::Info;
        }
        if self.is_recovery() {
            return Severity::Info;
        }
        match kind {
            EventKind::HistoryGap | EventKind::QuorumOutage => Severity::Warning,
            EventKind::Moved if self.why.is_failover() => Severity::Warning,
            EventKind::Expired | EventKind::Interfaces | EventKind::Unready | EventKind::FenceUnready
                if self.has(Marker::PlannedDowntime) =>
            {
                Severity::Info
            }
            // A part of an ordinary failover. If the wait lasts, `unavailable` follows.
            EventKind::Unowned if self.has(Marker::AwaitsBase) => Severity::Warning,
            _ => usual,
        }
    }
}

/// A notification.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Notice {
    /// The index of the log entry. It stays the same when the notification is resent.
    pub id: LogIndex,
    /// When it happened, by the cluster's clock.
    pub at: WallMillis,
    /// The kinds of the included events.
    pub events: BTreeSet<String>,
    pub severity: Severity,
    pub packages: BTreeSet<PackageName>,
    pub nodes: BTreeSet<NodeName>,
    /// The message for the operator.
    pub sentence: String,
}

/// A target's filter for notifications.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Choice {
    /// The minimum severity.
    pub severity: Severity,
    /// If not empty, only these kinds of event are sent, regardless of severity.
    pub events: BTreeSet<String>,
    /// If not empty, only events of these packages are sent, and no cluster events.
    pub packages: BTreeSet<PackageName>,
}

impl Choice {
    fn takes(&self, event: &Event) -> Option<Severity> {
        let of_package = self.packages.is_empty() || event.package.as_ref().is_some_and(|p| self.packages.contains(p));
        if !of_package {
            return None;
        }
        let severity = event.severity();
        let is_severe_enough = self.events.is_empty() && severity >= self.severity;
        let is_taken = match self.takes_kind(event.kind()) {
            Some(usual) => severity == usual || is_severe_enough || !self.events.is_empty(),
            None => is_severe_enough && event.kind().severity().is_some(),
        };
        is_taken.then_some(severity)
    }

    /// The severity of a kind of event, if the target wants it. A recovery goes to every target that wants the problem.
    pub(crate) fn takes_kind(&self, kind: EventKind) -> Option<Severity> {
        let is_wanted = self.selects(kind) || kind.ends().is_some_and(|problem| self.selects(problem));
        if is_wanted { kind.severity() } else { None }
    }

    fn selects(&self, kind: EventKind) -> bool {
        if self.events.is_empty() { kind.severity() >= Some(self.severity) } else { self.events.contains(kind.word()) }
    }

    /// The notifications for the events after index `after`, in order; a long backlog becomes one summary. A package's
    /// failure on a node is notified only once, until it runs again or an operator issues `run`.
    pub fn notices<'e>(&self, events: impl Iterator<Item = &'e Event>, after: LogIndex) -> Vec<Notice> {
        let mut outbox = Outbox::of_notices(self.clone());
        outbox.delivered(after);
        events.for_each(|event| outbox.read(event));
        outbox.pending().into_iter().map(|alert| alert.notice).collect()
    }
}

fn notice_for_entry(entry: &[(Event, Severity)]) -> Option<Notice> {
    let (first, _) = entry.first()?;
    let mut sentences: Vec<String> = Vec::new();
    let (of_packages, others): (Vec<&Event>, Vec<&Event>) =
        entry.iter().map(|(event, _)| event).partition(|e| e.package.is_some());
    sentences.extend(others.iter().map(|event| event.why.to_string()));
    for event in of_packages.iter().take(NAMED_MAX) {
        let package = event.package.as_ref().map_or_default(ToString::to_string);
        let node = event.node.as_ref().map_or_default(ToString::to_string);
        sentences.push(match event.stored_kind() {
            EventKind::Running => format!("{package} runs on {node}"),
            EventKind::TakenOver => format!("{package} fails over to {node}: {}", event.why),
            EventKind::Moved if event.why.is_failover() => format!("{package} fails over to {node}: {}", event.why),
            _ => format!("{package}: {}", event.why),
        });
    }
    if of_packages.len() > NAMED_MAX {
        sentences.push(match of_packages.len() - NAMED_MAX {
            1 => "1 more package is affected".to_owned(),
            more => format!("{more} more packages are affected"),
        });
    }
    Some(Notice {
        id: first.index,
        at: first.wall,
        events: entry.iter().map(|(event, _)| event.word().to_owned()).collect(),
        severity: entry.iter().map(|(_, severity)| *severity).max().unwrap_or_default(),
        packages: entry.iter().filter_map(|(event, _)| event.package.clone()).collect(),
        nodes: entry.iter().filter_map(|(event, _)| event.node.clone()).collect(),
        sentence: sentences.join("; "),
    })
}

/// Combines a backlog into one notification.
fn summary(notices: &[&Notice]) -> Option<Notice> {
    let last = notices.last()?;
    let worst = notices.iter().max_by_key(|notice| notice.severity)?;
    let each = |of: fn(&Notice) -> &BTreeSet<String>| notices.iter().flat_map(|notice| of(notice).clone()).collect();
    Some(Notice {
        id: last.id,
        at: last.at,
        events: each(|notice| &notice.events),
        severity: worst.severity,
        packages: notices.iter().flat_map(|notice| notice.packages.clone()).collect(),
        nodes: notices.iter().flat_map(|notice| notice.nodes.clone()).collect(),
        sentence: format!(
            "{} events occurred, including: {}. See `pkgctl history` for details",
            notices.len(),
            worst.sentence
        ),
    })
}

/// The delivery progress of one target.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Delivery {
    /// The last log index that was handled.
    pub up_to: LogIndex,
    /// Set while deliveries keep failing.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub lost: Option<Lost>,
}

/// Consecutive notifications that were not delivered.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct Lost {
    pub count: u32,
    /// The time of the first failure.
    pub since: WallMillis,
    /// The last error.
    pub why: String,
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    fn event(index: u64, what: &str, package: &str) -> Event {
        let package = (!package.is_empty()).then(|| PackageName::new(package).unwrap());
        let json = serde_json::json!({"index": index, "wall": index, "what": what, "why": format!("w{index}"), "by": "agent@n1",
                                      "package": package, "node": "n2"});
        serde_json::from_value(json).unwrap()
    }

    fn rendered(choice: &Choice, events: &[Event]) -> Vec<String> {
        let one = |notice: &Notice| format!("{} {}: {}", notice.id, notice.severity.word(), notice.sentence);
        choice.notices(events.iter(), LogIndex(0)).iter().map(one).collect()
    }

    #[test]
    fn a_lost_node_and_all_that_moved_with_it_are_one_notice() {
        let mut events = vec![event(3, "moved", "a"), event(7, "expired", "")];
        events.extend(["a", "b", "c", "d", "e"].map(|package| event(7, "taken_over", package)));
        events.push(event(8, "starting", "a"));
        let all = "7 warning: w7; a fails over to n2: w7; b fails over to n2: w7; c fails over to n2: w7; 2 more packages are affected";
        assert_eq!(rendered(&Choice::default(), &events), [all]);
        let only_b = Choice { packages: [PackageName::new("b").unwrap()].into(), ..Choice::default() };
        assert_eq!(rendered(&only_b, &events), ["7 warning: b fails over to n2: w7"]);
        let moves = Choice { events: ["moved".to_owned()].into(), ..Choice::default() };
        assert_eq!(rendered(&moves, &events), ["3 info: a: w3"]);
    }

    #[test]
    fn a_target_that_receives_a_problem_also_receives_its_recovery() {
        let events = [
            event(1, "degraded", "a"),
            event(2, "unavailable", "a"),
            event(3, "repaired", "a"),
            event(4, "available", "a"),
        ];
        let critical = Choice { severity: Severity::Critical, ..Choice::default() };
        assert_eq!(rendered(&critical, &events), ["2 critical: a: w2", "4 info: a: w4"]);
        let degraded = Choice { events: ["degraded".to_owned()].into(), ..Choice::default() };
        assert_eq!(rendered(&degraded, &events), ["1 warning: a: w1", "3 info: a: w3"]);
        let readiness = [event(1, "unready", "a"), event(2, "ready", "a")];
        assert_eq!(rendered(&Choice::default(), &readiness), ["1 warning: a: w1", "2 info: a: w2"]);
    }

    #[test]
    fn every_critical_notification_is_followed_by_one_all_clear() {
        let ends = [
            ("unavailable", "available"),
            ("quorum_lost", "quorum_restored"),
            ("split_brain", "split_brain_ended"),
            ("unowned", "running"),
            ("failed_everywhere", "running"),
            ("held", "released"),
            ("fence_failed", "fence_confirmed"),
            ("contested", "uncontested"),
            ("duplicate", "duplicate_gone"),
            ("stop_owed", "stop_confirmed"),
            ("outside_writes", "outside_writes_gone"),
            ("hook_failed", "hook_recovered"),
        ];
        let critical = EVENTS.iter().filter(|(_, severity)| *severity == Severity::Critical);
        assert!(critical.map(|(kind, _)| *kind).eq(ends.map(|(problem, _)| problem)));
        let choice = Choice { severity: Severity::Critical, ..Choice::default() };
        for (problem, end) in ends {
            let events =
                [event(1, problem, "a"), event(2, "running", "b"), event(3, end, "a"), event(4, "running", "a")];
            let sent: Vec<_> =
                choice.notices(events.iter(), LogIndex(0)).iter().map(|it| (it.id.0, it.severity)).collect();
            assert_eq!(sent, [(1, Severity::Critical), (3, Severity::Info)], "{problem}");
            let alerts = choice.alerts(events.iter(), LogIndex(0));
            assert_matches!(&alerts[..], [open, last] if last.resolves && last.key == open.key, "{alerts:?}");
        }
    }

    #[test]
    fn successful_fencing_raises_no_second_critical_notification() {
        let events = [
            event(1, "unowned", "a"),
            event(2, "fenced", ""),
            event(2, "unowned", "a"),
            event(3, "assigned", "a"),
            event(4, "unowned", "a"),
        ];
        assert_eq!(rendered(&Choice::default(), &events), ["1 critical: a: w1", "2 warning: w2", "4 critical: a: w4"]);
    }

    #[test]
    fn a_backlog_is_summarized_by_its_most_severe_event() {
        let mut events: Vec<Event> = (1..=40).map(|at| event(at, "taken_over", "a")).collect();
        events.push(event(100, "held", "b"));
        let rendered = rendered(&Choice::default(), &events);
        assert_eq!(
            rendered,
            ["100 critical: 41 events occurred, including: b: w100. See `pkgctl history` for details"]
        );
    }

    #[test]
    fn a_failure_on_a_node_is_notified_once_until_the_package_runs_again() {
        let words = ["failed", "failed", "failed_everywhere", "failed", "running", "failed"];
        let events: Vec<Event> = words.into_iter().zip(1..).map(|(what, at)| event(at, what, "a")).collect();
        assert_eq!(
            rendered(&Choice::default(), &events),
            ["1 warning: a: w1", "3 critical: a: w3", "5 info: a runs on n2", "6 warning: a: w6"]
        );
        assert!(Choice::default().notices(events.iter(), LogIndex(5)).iter().all(|notice| notice.id == LogIndex(6)));
    }
}
