//! The event loop's pending work: the changed packages, the timers, and the tasks in progress. No I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Debug;
use std::time::Duration;

use crate::engine::model::changed::Changed;
use crate::engine::{NodeId, VoterTime};
use crate::package::PackageName;

/// How long a task is blocked after a failure.
const RETRY_DELAY: Duration = Duration::from_millis(50);

/// Identifies background work of which only one instance may run. The strings only tell tasks apart.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Task {
    Node(&'static str),
    Member(&'static str, NodeId),
    /// The package counts as changed once the task may run again.
    Package(&'static str, PackageName),
    /// A step of the planner.
    Step(String),
    Fence(NodeId),
    BindUnits,
    AwaitUnitReload,
}

/// A reason to wake the loop.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Timer {
    /// Unblocks a task that has failed.
    Retry(Task),
    /// A supervisor's deadline. The package counts as changed.
    Package(PackageName),
    Definitions,
    Inspection,
    Links,
    Listen,
    Plan,
    Sessions,
    StartSlot,
}

#[derive(Debug, Default)]
pub(crate) struct Schedule {
    changed: Changed,
    deadlines: BTreeMap<Timer, VoterTime>,
    queue: BTreeSet<(VoterTime, Timer)>,
    /// The tasks that are running or wait for their retry.
    blocked: BTreeSet<Task>,
    /// Set during a pass that must have nothing to do.
    pub is_audit: bool,
}

impl Schedule {
    pub(crate) fn mark(&mut self, package: &PackageName) {
        self.changed.add(package);
    }

    pub(crate) fn mark_all(&mut self) {
        self.changed = Changed::ALL;
    }

    pub(crate) fn has_changes(&self) -> bool {
        !self.changed.is_empty()
    }

    /// Sets, moves or cancels a timer.
    pub(crate) fn set(&mut self, timer: Timer, deadline: Option<VoterTime>) {
        if self.deadlines.get(&timer).copied() == deadline {
            return;
        }
        self.audit(&(&timer, deadline));
        if let Some(previous) = self.deadlines.remove(&timer) {
            self.queue.remove(&(previous, timer.clone()));
        }
        if let Some(deadline) = deadline {
            self.deadlines.insert(timer.clone(), deadline);
            self.queue.insert((deadline, timer));
        }
    }

    pub(crate) fn next_deadline(&self) -> Option<VoterTime> {
        self.queue.first().map(|(deadline, _)| *deadline)
    }

    /// Fires the timers that are due, and returns the packages that have changed since the previous call.
    pub(crate) fn take(&mut self, now: VoterTime) -> Changed {
        while self.next_deadline().is_some_and(|deadline| deadline <= now)
            && let Some((_, timer)) = self.queue.pop_first()
        {
            self.deadlines.remove(&timer);
            match timer {
                Timer::Retry(task) => self.unblock(&task),
                Timer::Package(package) => self.mark(&package),
                // Every pass covers these.
                Timer::Definitions
                | Timer::Inspection
                | Timer::Links
                | Timer::Listen
                | Timer::Plan
                | Timer::Sessions
                | Timer::StartSlot => {}
            }
        }
        std::mem::take(&mut self.changed)
    }

    /// Returns false if the task is running, or if its retry delay has not elapsed.
    pub(crate) fn begin(&mut self, task: &Task) -> bool {
        !self.blocked.contains(task) && self.blocked.insert(task.clone())
    }

    pub(crate) fn is_running(&self, task: &Task) -> bool {
        self.blocked.contains(task) && !self.deadlines.contains_key(&Timer::Retry(task.clone()))
    }

    /// Lets the task run again, after a delay if it has failed.
    pub(crate) fn finish(&mut self, task: Task, succeeded: bool, now: VoterTime) {
        if succeeded {
            self.unblock(&task);
        } else {
            self.set(Timer::Retry(task), Some(now + RETRY_DELAY));
        }
    }

    fn unblock(&mut self, task: &Task) {
        self.blocked.remove(task);
        if let Task::Package(_, package) = task {
            self.mark(package);
        }
    }

    /// Called for everything that a pass does.
    pub(crate) fn audit(&self, action: &dyn Debug) {
        assert!(!self.is_audit, "a full pass does more than the pass over the changed packages: {action:?}");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn key_allows_one_operation_and_is_delayed_after_a_failure() {
        let mut schedule = Schedule::default();
        let start = VoterTime::from_millis(1000);
        let task = Task::Node("a");
        assert!(schedule.begin(&task));
        assert!(!schedule.begin(&task));
        schedule.finish(task.clone(), false, start);
        schedule.take(start);
        assert!(!schedule.begin(&task));
        assert_eq!(schedule.next_deadline(), Some(start + RETRY_DELAY));
        schedule.take(start + RETRY_DELAY);
        assert_eq!(schedule.next_deadline(), None, "nothing changes any more");
        assert!(schedule.begin(&task));
        schedule.finish(task.clone(), true, start + RETRY_DELAY);
        assert!(schedule.begin(&task));
    }

    #[test]
    fn a_package_changes_at_its_latest_deadline_and_when_its_task_may_run_again() {
        let mut schedule = Schedule::default();
        let at = VoterTime::from_millis;
        let package = PackageName::new("p").unwrap();
        schedule.set(Timer::Package(package.clone()), Some(at(10)));
        schedule.set(Timer::Package(package.clone()), Some(at(20)));
        assert!(schedule.take(at(19)).is_empty());
        assert!(schedule.take(at(20)).contains(&package));
        schedule.finish(Task::Package("report", package.clone()), false, at(20));
        assert!(schedule.take(at(20)).is_empty());
        assert!(schedule.take(at(20) + RETRY_DELAY).contains(&package));
    }
}
