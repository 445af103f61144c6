//! The state machine of one LUN, volume group or filesystem. Any storage operation can hang in the kernel, so helper
//! processes perform them, one at a time per resource.
//!
//! A failed start is undone like a successful one, because its helper may have died at any point. Only a start that
//! never began needs no cleanup.

use super::address::ItemState;
use super::limits::{STUCK_RETRY, WAITERS_MAX};
use super::outbox::Outbox;
use super::ports::{Effect, StorageEvent};
use super::program::Requester;
use super::waiter::Waiter;
use crate::engine::HolderTime;
use crate::keeper::storage::Task;
use crate::keeper_protocol::{OperationOutcome, Place, RunningKind};
use crate::package::Millis;

#[derive(Clone, Debug)]
pub struct Storage {
    task: Task,
    phase: Phase,
    /// Operations waiting for the start.
    starts: Vec<Waiter>,
    /// Operations waiting for the stop.
    stops: Vec<Waiter>,
    /// When `stops` are answered with a timeout.
    stop_timeout_at: Option<HolderTime>,
    /// Why the storage is stopping without a request from the agent.
    stop_cause: Option<StopCause>,
    /// The last stop error, kept so that the retries (one per second) do not log it again.
    last_error: Option<String>,
    /// The queued writes of a network mount have been discarded.
    is_aborted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Starting,
    /// The start helper was killed and has not exited yet.
    Killed,
    Up,
    /// To be released once its dependents are gone.
    AwaitingDependents,
    Stopping,
    /// The release failed and will be retried.
    Stuck {
        retry_at: HolderTime,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum StopCause {
    /// The start failed.
    Failed(String),
    /// The node may no longer use the storage.
    Lapsed(String),
    /// The storage was lost, and the agent has already been notified.
    Lost(String),
}

impl Storage {
    pub fn starting(task: Task, waiter: Waiter) -> Self {
        Self {
            task,
            phase: Phase::Starting,
            starts: vec![waiter],
            stops: Vec::new(),
            stop_timeout_at: None,
            stop_cause: None,
            last_error: None,
            is_aborted: false,
        }
    }

    /// Restores active storage after an in-place upgrade.
    pub fn resume(task: Task) -> Self {
        let (starts, stops) = (Vec::new(), Vec::new());
        Self {
            task,
            phase: Phase::Up,
            starts,
            stops,
            stop_timeout_at: None,
            stop_cause: None,
            last_error: None,
            is_aborted: false,
        }
    }

    /// The task, unless the storage is starting or stopping.
    pub fn snapshot(&self) -> Option<Task> {
        (self.phase == Phase::Up).then(|| self.task.clone())
    }

    /// Handles a repeated start. Returns the outcome, or `None` if the request joins the start in progress.
    pub(crate) fn start_again(&mut self, waiter: Waiter) -> Option<OperationOutcome> {
        match self.phase {
            Phase::Up => Some(OperationOutcome::Ok),
            Phase::Starting if self.starts.len() >= WAITERS_MAX => Some(OperationOutcome::Refused {
                why: "too many operations are waiting for this resource to start".to_owned(),
            }),
            Phase::Starting => {
                self.starts.push(waiter);
                None
            }
            Phase::Killed | Phase::AwaitingDependents | Phase::Stopping | Phase::Stuck { .. } => {
                let held_up = self.last_error.as_ref().map_or_default(|why| format!(": {why}"));
                let why = format!(
                    "the storage is still being released{held_up}; it will be started again when that has \
                         finished"
                );
                Some(OperationOutcome::Refused { why })
            }
        }
    }

    /// Begins the release. Returns an outcome only if the request is refused.
    pub fn stop(
        &mut self,
        place: &Place,
        within: Millis,
        requester: Requester,
        now: HolderTime,
        out: &mut Outbox,
    ) -> Option<OperationOutcome> {
        match requester {
            Requester::Agent(_) if self.stops.len() >= WAITERS_MAX => {
                return Some(OperationOutcome::Refused {
                    why: "too many operations are waiting for this resource to stop".to_owned(),
                });
            }
            Requester::Agent(waiter) => {
                self.stops.push(waiter);
                self.stop_timeout_at.get_or_insert(now + within.duration());
            }
            Requester::Keeper { why } => {
                self.stop_cause.get_or_insert(StopCause::Lapsed(why.to_owned()));
            }
        }
        match self.phase {
            Phase::Starting => self.kill(place, out),
            Phase::Up | Phase::AwaitingDependents | Phase::Stuck { .. } => self.undo(place, out),
            Phase::Killed | Phase::Stopping => {}
        }
        None
    }

    fn kill(&mut self, place: &Place, out: &mut Outbox) {
        self.phase = Phase::Killed;
        out.push(Effect::Kill { place: place.clone() });
    }

    fn undo(&mut self, place: &Place, out: &mut Outbox) {
        self.phase = Phase::Stopping;
        out.push(Effect::StopStorage { place: place.clone(), task: self.task.clone() });
    }

    /// Records that the node may no longer use the storage. It is released once its dependents are gone.
    pub fn lapse(&mut self, place: &Place, why: &str, out: &mut Outbox) {
        self.stop_cause.get_or_insert(StopCause::Lapsed(why.to_owned()));
        // Killed programs cannot exit while their writes wait for an unreachable server.
        let is_network =
            matches!(&self.task, Task::Filesystem(mount) | Task::ForcedFilesystem(mount) if mount.is_network());
        if is_network && !std::mem::replace(&mut self.is_aborted, true) {
            out.push(Effect::AbortStorage { place: place.clone(), task: self.task.clone() });
        }
        match self.phase {
            Phase::Starting => self.kill(place, out),
            Phase::Up => self.phase = Phase::AwaitingDependents,
            Phase::Killed | Phase::AwaitingDependents | Phase::Stopping | Phase::Stuck { .. } => {}
        }
    }

    /// Marks active storage as lost, to be cleaned up once its dependents are gone. Returns false if it was not up.
    pub fn lose(&mut self, why: &str) -> bool {
        let was_up = self.phase == Phase::Up;
        if was_up {
            self.stop_cause = Some(StopCause::Lost(why.to_owned()));
            self.phase = Phase::AwaitingDependents;
        }
        was_up
    }

    /// Handles the result of an operation.
    pub fn event(&mut self, place: &Place, event: StorageEvent, now: HolderTime, out: &mut Outbox) -> ItemState {
        match (event, self.phase) {
            (StorageEvent::Up, Phase::Starting) => {
                self.phase = Phase::Up;
                out.answer_all(std::mem::take(&mut self.starts), &OperationOutcome::Ok);
            }
            (StorageEvent::Failed { why }, Phase::Starting) => {
                self.stop_cause.get_or_insert(StopCause::Failed(why));
                self.undo(place, out);
            }
            // The helper may or may not have finished before it was killed.
            (StorageEvent::Up | StorageEvent::Failed { .. }, Phase::Killed) => self.undo(place, out),
            (StorageEvent::Unbegun { why }, Phase::Starting | Phase::Killed) => {
                self.stop_cause.get_or_insert(StopCause::Failed(why));
                return self.down(out);
            }
            (StorageEvent::Down, Phase::Stopping) => return self.down(out),
            (StorageEvent::Stuck { why }, Phase::Stopping) => {
                self.phase = Phase::Stuck { retry_at: now + STUCK_RETRY };
                self.stop_timeout_at = None;
                let changed = self.last_error.replace(why.clone()).as_ref() != Some(&why);
                if changed && matches!(self.stop_cause, Some(StopCause::Lapsed(_) | StopCause::Lost(_))) {
                    out.note(Some(&place.package), format!("{}: {why}", place.resource));
                }
                let failed = self.start_failure(&format!("; cleanup also failed: {why}"));
                out.answer_all(std::mem::take(&mut self.starts), &failed);
                out.answer_all(std::mem::take(&mut self.stops), &OperationOutcome::Failed { why });
            }
            // `lose` handles losses. The other combinations match no operation in progress.
            (StorageEvent::Lost { .. }, _) => {}
            (StorageEvent::Up | StorageEvent::Failed { .. }, Phase::Up | Phase::AwaitingDependents)
            | (StorageEvent::Up | StorageEvent::Failed { .. }, Phase::Stopping | Phase::Stuck { .. })
            | (
                StorageEvent::Unbegun { .. },
                Phase::Up | Phase::AwaitingDependents | Phase::Stopping | Phase::Stuck { .. },
            )
            | (StorageEvent::Down | StorageEvent::Stuck { .. }, Phase::Starting | Phase::Killed | Phase::Up)
            | (StorageEvent::Down | StorageEvent::Stuck { .. }, Phase::AwaitingDependents | Phase::Stuck { .. }) => {}
        }
        ItemState::Present
    }

    fn down(&mut self, out: &mut Outbox) -> ItemState {
        let waiting = self.starts.iter().chain(&self.stops);
        let answered = waiting.into_iter().any(|waiter| out.is_current(*waiter));
        let failed = self.start_failure("");
        out.answer_all(std::mem::take(&mut self.starts), &failed);
        out.answer_all(std::mem::take(&mut self.stops), &OperationOutcome::Ok);
        match self.stop_cause.take() {
            _ if answered => ItemState::Gone,
            Some(StopCause::Lost(_)) => ItemState::Gone,
            Some(StopCause::Failed(why) | StopCause::Lapsed(why)) => ItemState::Lapsed(why),
            None => ItemState::Lapsed("the storage was released".to_owned()),
        }
    }

    fn start_failure(&self, left: &str) -> OperationOutcome {
        match &self.stop_cause {
            Some(StopCause::Failed(why)) => OperationOutcome::Failed { why: format!("{why}{left}") },
            Some(StopCause::Lapsed(why) | StopCause::Lost(why)) => {
                OperationOutcome::Refused { why: format!("{why}{left}") }
            }
            None => OperationOutcome::Failed { why: format!("the storage was stopped while it was starting{left}") },
        }
    }

    /// Runs expired timers. `nothing_on_top` means that the package's later resources, except addresses, are gone.
    pub fn tick(&mut self, place: &Place, nothing_on_top: bool, now: HolderTime, out: &mut Outbox) {
        match self.phase {
            Phase::AwaitingDependents if nothing_on_top => self.undo(place, out),
            Phase::Stuck { retry_at } if retry_at <= now => self.undo(place, out),
            Phase::Starting
            | Phase::Killed
            | Phase::Up
            | Phase::AwaitingDependents
            | Phase::Stopping
            | Phase::Stuck { .. } => {}
        }
        if self.stop_timeout_at.is_some_and(|until| until <= now) {
            self.stop_timeout_at = None;
            let why = "the storage has not stopped yet: a system call is blocked. Nothing is released; check the kernel \
                 log (dmesg) for an unresponsive device";
            out.answer_all(std::mem::take(&mut self.stops), &OperationOutcome::Failed { why: why.to_owned() });
        }
    }

    /// When [`Self::tick`] is next due.
    pub fn wake(&self) -> Option<HolderTime> {
        let retry = match self.phase {
            Phase::Stuck { retry_at } => Some(retry_at),
            Phase::Starting | Phase::Killed | Phase::Up | Phase::AwaitingDependents | Phase::Stopping => None,
        };
        retry.into_iter().chain(self.stop_timeout_at).min()
    }

    /// Whether a helper is subject to the lease deadline.
    pub(crate) fn is_armed(&self) -> bool {
        self.phase == Phase::Starting
    }

    /// Whether the storage is to be released once its dependents are gone.
    pub(crate) fn awaits_dependents(&self) -> bool {
        self.phase == Phase::AwaitingDependents
    }

    /// Whether no release is pending or in progress.
    pub fn is_wanted(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Up)
    }

    /// The entry for the `Welcome` message. A start in progress is omitted: the agent repeats the start and thereby
    /// joins it. Stopping storage is omitted because no program may start on it.
    pub(crate) fn running_kind(&self) -> Option<RunningKind> {
        (self.phase == Phase::Up).then(|| RunningKind::Storage(self.task.storage()))
    }
}
