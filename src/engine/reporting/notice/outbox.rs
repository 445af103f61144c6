//! The undelivered notifications of one target. It reads each event once, and remembers only the problems that are open.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::alert::{Tracker, last_of_each};
use super::all_clear::OpenProblems;
use super::{Alert, Choice, Notice, SINGLE_MAX, Severity, notice_for_entry, summary};
use crate::engine::LogIndex;
use crate::engine::reporting::event::{Event, EventKind};
use crate::package::{NodeName, PackageName};

/// Reached only on a node whose target the leader does not have. The oldest are then dropped.
const PENDING_MAX: usize = 20_000;

pub(crate) struct Outbox {
    choice: Choice,
    receiver: Receiver,
    /// Events up to this entry only tell which problems are open.
    delivered: LogIndex,
    pending: VecDeque<Alert>,
}

enum Receiver {
    /// Gets one notice for each entry. `entry` has the chosen events of the one that is being read.
    Notices { entry: Vec<(Event, Severity)>, repetitions: Repetitions, open: OpenProblems },
    /// Opens and resolves incidents.
    Incidents(Tracker),
}

impl Outbox {
    pub(crate) fn of_notices(choice: Choice) -> Self {
        let (repetitions, open) = (Repetitions::default(), OpenProblems::default());
        Self::new(choice, Receiver::Notices { entry: Vec::new(), repetitions, open })
    }

    pub(crate) fn of_incidents(choice: Choice) -> Self {
        Self::new(choice, Receiver::Incidents(Tracker::default()))
    }

    fn new(choice: Choice, receiver: Receiver) -> Self {
        Self { choice, receiver, delivered: LogIndex(0), pending: VecDeque::new() }
    }

    /// Takes the next event.
    pub(crate) fn read(&mut self, event: &Event) {
        if let Receiver::Notices { entry, .. } = &self.receiver
            && entry.first().is_some_and(|(first, _)| first.index != event.index)
        {
            self.end_entry();
        }
        let chosen = self.choice.takes(event);
        let is_new = event.index > self.delivered;
        match &mut self.receiver {
            Receiver::Notices { entry, repetitions, open } => {
                let is_all_clear = !open.advance(event, chosen).is_empty();
                let is_repeated = repetitions.advance(event);
                if let Some(severity) = chosen.or(is_all_clear.then_some(Severity::Info))
                    && is_new
                    && !is_repeated
                {
                    entry.push((event.clone(), severity));
                }
            }
            Receiver::Incidents(tracker) => {
                let changes = tracker.advance(event, chosen);
                if is_new {
                    self.pending.extend(changes.into_iter().filter_map(|change| change.alert(event)));
                    self.pending.extend(self.choice.ends_of_own_reports(event));
                }
            }
        }
        self.pending.drain(..self.pending.len().saturating_sub(PENDING_MAX));
    }

    fn end_entry(&mut self) {
        if let Receiver::Notices { entry, .. } = &mut self.receiver {
            self.pending.extend(notice_for_entry(&std::mem::take(entry)).map(Alert::from));
        }
    }

    /// Drops the notifications up to an entry, which this or another node has sent. The last entry must have been read whole.
    pub(crate) fn delivered(&mut self, up_to: LogIndex) {
        self.end_entry();
        self.delivered = self.delivered.max(up_to);
        self.pending.retain(|alert| alert.notice.id > up_to);
    }

    /// The undelivered notifications, in order. A long backlog is condensed. The last entry must have been read whole.
    pub(crate) fn pending(&mut self) -> Vec<Alert> {
        self.end_entry();
        match self.receiver {
            _ if self.pending.len() <= SINGLE_MAX => self.pending.iter().cloned().collect(),
            Receiver::Incidents(_) => last_of_each(self.pending.iter().cloned().collect()),
            Receiver::Notices { .. } => {
                let notices: Vec<&Notice> = self.pending.iter().map(|alert| &alert.notice).collect();
                summary(&notices).map(Alert::from).into_iter().collect()
            }
        }
    }
}

/// Recognizes events that only repeat a problem.
#[derive(Default)]
struct Repetitions(BTreeMap<PackageName, Past>);

#[derive(Default)]
struct Past {
    /// The nodes on which the package has failed since it last ran.
    failed: BTreeSet<NodeName>,
    last_kind: Option<EventKind>,
}

impl Repetitions {
    /// Takes the next event, and returns whether it is a repetition.
    fn advance(&mut self, event: &Event) -> bool {
        let Some(package) = &event.package else { return false };
        let kind = event.kind();
        // These concern a former owner, and can fall between the two `unowned` events of one failover.
        if matches!(kind, EventKind::StopOwed | EventKind::StopConfirmed) {
            return false;
        }
        if matches!(kind, EventKind::Running | EventKind::Run | EventKind::Deleted) {
            self.0.remove(package);
            return false;
        }
        let past = self.0.entry(package.clone()).or_default();
        let previous = past.last_kind.replace(kind);
        match (kind, &event.node) {
            // The end of a wait for fencing is recorded as `unowned` too, but is not a new problem.
            (EventKind::Unowned, _) => previous == Some(EventKind::Unowned),
            (EventKind::Failed, Some(node)) => !past.failed.insert(node.clone()),
            // Each retry of a failed start may end in another forced stop.
            (EventKind::Forced, Some(node)) => past.failed.contains(node),
            _ => false,
        }
    }
}
