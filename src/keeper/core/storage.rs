//! One LUN or filesystem from its start until nothing of it is left on this node. Processes of their own do the work,
//! one at a time, because any of it can hang in the kernel; this says what is to be done next.
//!
//! A start that has failed is undone like one that had succeeded: its process may have ended anywhere. Only one that was
//! never begun needs no undoing.

use super::address::ItemState;
use super::limits::{STUCK_RETRY, WAITERS_MAX};
use super::outbox::Outbox;
use super::ports::{Effect, StorageEvent};
use super::program::Asker;
use super::waiter::Waiter;
use crate::engine::HolderTime;
use crate::keeper::storage::Task;
use crate::keeper_protocol::{OperationOutcome, Place, RunningKind};
use crate::package::Millis;

/// A LUN or filesystem.
#[derive(Clone, Debug)]
pub struct Storage {
    task: Task,
    phase: Phase,
    /// Who waits for its start.
    starts: Vec<Waiter>,
    /// Who waits for its end.
    stops: Vec<Waiter>,
    /// When those are told that it has not come.
    patience: Option<HolderTime>,
    /// Why it ends although no agent asked.
    fate: Option<Fate>,
    /// What was said last of why it cannot; it is tried every second.
    said: Option<String>,
    /// The queued writes of a network mount have been discarded.
    is_aborted: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Starting,
    /// Its start was killed, and its process is to end.
    Killed,
    Up,
    /// To be given up, once what was started on top of it is gone.
    Doomed,
    Stopping,
    /// It could not be given up; it is tried again then.
    Stuck {
        retry_at: HolderTime,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Fate {
    /// Its start failed.
    Failed(String),
    /// Its right to be up ended.
    Lapsed(String),
    /// It was lost, which the agent was told at once.
    Lost(String),
}

impl Storage {
    /// One whose start is being begun.
    pub fn starting(task: Task, waiter: Waiter) -> Self {
        Self {
            task,
            phase: Phase::Starting,
            starts: vec![waiter],
            stops: Vec::new(),
            patience: None,
            fate: None,
            said: None,
            is_aborted: false,
        }
    }

    /// One that is up already.
    pub fn resume(task: Task) -> Self {
        let (starts, stops) = (Vec::new(), Vec::new());
        Self { task, phase: Phase::Up, starts, stops, patience: None, fate: None, said: None, is_aborted: false }
    }

    /// What it is, if it is plainly up.
    pub fn up(&self) -> Option<Task> {
        (self.phase == Phase::Up).then(|| self.task.clone())
    }

    /// Somebody wants it started although it is here already: the answer, unless the start is still under way.
    pub fn start_again(&mut self, waiter: Waiter) -> Option<OperationOutcome> {
        match self.phase {
            Phase::Up => Some(OperationOutcome::Ok),
            Phase::Starting if self.starts.len() >= WAITERS_MAX => Some(OperationOutcome::Refused {
                why: "too many operations are waiting for this resource to start".to_owned(),
            }),
            Phase::Starting => {
                self.starts.push(waiter);
                None
            }
            Phase::Killed | Phase::Doomed | Phase::Stopping | Phase::Stuck { .. } => {
                let held_up = self.said.as_ref().map(|why| format!(": {why}")).unwrap_or_default();
                let why = format!(
                    "the storage is still being released{held_up}; it will be started again when that has \
                         finished"
                );
                Some(OperationOutcome::Refused { why })
            }
        }
    }

    /// Gives it up; the answer, if there is nothing to wait for.
    pub fn stop(
        &mut self,
        place: &Place,
        within: Millis,
        asker: Asker,
        now: HolderTime,
        out: &mut Outbox,
    ) -> Option<OperationOutcome> {
        match asker {
            Asker::Agent(_) if self.stops.len() >= WAITERS_MAX => {
                return Some(OperationOutcome::Refused {
                    why: "too many operations are waiting for this resource to stop".to_owned(),
                });
            }
            Asker::Agent(waiter) => {
                self.stops.push(waiter);
                self.patience.get_or_insert(now + within.duration());
            }
            Asker::Keeper { why } => {
                self.fate.get_or_insert(Fate::Lapsed(why.to_owned()));
            }
        }
        match self.phase {
            Phase::Starting => self.kill(place, out),
            Phase::Up | Phase::Doomed | Phase::Stuck { .. } => self.undo(place, out),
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

    /// Its right to be up has ended. It goes down by itself, once nothing is left of what was started on top of it.
    pub fn lapse(&mut self, place: &Place, why: &str, out: &mut Outbox) {
        self.fate.get_or_insert(Fate::Lapsed(why.to_owned()));
        // Killed programs cannot exit while their writes wait for an unreachable server.
        let is_network = matches!(&self.task, Task::Filesystem(mount) if mount.is_network());
        if is_network && !std::mem::replace(&mut self.is_aborted, true) {
            out.push(Effect::AbortStorage { place: place.clone(), task: self.task.clone() });
        }
        match self.phase {
            Phase::Starting => self.kill(place, out),
            Phase::Up => self.phase = Phase::Doomed,
            Phase::Killed | Phase::Doomed | Phase::Stopping | Phase::Stuck { .. } => {}
        }
    }

    /// Programs do not find it any more. What is left of it goes once nothing is on top of it. True if it was up until now.
    pub fn lose(&mut self, why: &str) -> bool {
        let was_up = self.phase == Phase::Up;
        if was_up {
            self.fate = Some(Fate::Lost(why.to_owned()));
            self.phase = Phase::Doomed;
        }
        was_up
    }

    /// Takes how an operation ended.
    pub fn event(&mut self, place: &Place, event: StorageEvent, now: HolderTime, out: &mut Outbox) -> ItemState {
        match (event, self.phase) {
            (StorageEvent::Up, Phase::Starting) => {
                self.phase = Phase::Up;
                out.answer_all(std::mem::take(&mut self.starts), &OperationOutcome::Ok);
            }
            (StorageEvent::Failed { why }, Phase::Starting) => {
                self.fate.get_or_insert(Fate::Failed(why));
                self.undo(place, out);
            }
            // It was quicker than its end, or not.
            (StorageEvent::Up | StorageEvent::Failed { .. }, Phase::Killed) => self.undo(place, out),
            (StorageEvent::Unbegun { why }, Phase::Starting | Phase::Killed) => {
                self.fate.get_or_insert(Fate::Failed(why));
                return self.down(out);
            }
            (StorageEvent::Down, Phase::Stopping) => return self.down(out),
            (StorageEvent::Stuck { why }, Phase::Stopping) => {
                self.phase = Phase::Stuck { retry_at: now + STUCK_RETRY };
                self.patience = None;
                let news = self.said.replace(why.clone()).as_ref() != Some(&why);
                if news && matches!(self.fate, Some(Fate::Lapsed(_) | Fate::Lost(_))) {
                    out.note(Some(&place.package), format!("{}: {why}", place.resource));
                }
                let failed = self.start_failure(&format!("; cleanup also failed: {why}"));
                out.answer_all(std::mem::take(&mut self.starts), &failed);
                out.answer_all(std::mem::take(&mut self.stops), &OperationOutcome::Failed { why });
            }
            // A loss is told by `lose`. The others are of an operation that was not begun here.
            (StorageEvent::Lost { .. }, _) => {}
            (StorageEvent::Up | StorageEvent::Failed { .. }, Phase::Up | Phase::Doomed)
            | (StorageEvent::Up | StorageEvent::Failed { .. }, Phase::Stopping | Phase::Stuck { .. })
            | (StorageEvent::Unbegun { .. }, Phase::Up | Phase::Doomed | Phase::Stopping | Phase::Stuck { .. })
            | (StorageEvent::Down | StorageEvent::Stuck { .. }, Phase::Starting | Phase::Killed | Phase::Up)
            | (StorageEvent::Down | StorageEvent::Stuck { .. }, Phase::Doomed | Phase::Stuck { .. }) => {}
        }
        ItemState::Here
    }

    fn down(&mut self, out: &mut Outbox) -> ItemState {
        let waiting = self.starts.iter().chain(&self.stops);
        let answered = waiting.into_iter().any(|waiter| out.is_current(*waiter));
        let failed = self.start_failure("");
        out.answer_all(std::mem::take(&mut self.starts), &failed);
        out.answer_all(std::mem::take(&mut self.stops), &OperationOutcome::Ok);
        match self.fate.take() {
            _ if answered => ItemState::Gone,
            Some(Fate::Lost(_)) => ItemState::Gone,
            Some(Fate::Failed(why) | Fate::Lapsed(why)) => ItemState::Lapsed(why),
            None => ItemState::Lapsed("the storage was released".to_owned()),
        }
    }

    fn start_failure(&self, left: &str) -> OperationOutcome {
        match &self.fate {
            Some(Fate::Failed(why)) => OperationOutcome::Failed { why: format!("{why}{left}") },
            Some(Fate::Lapsed(why) | Fate::Lost(why)) => OperationOutcome::Refused { why: format!("{why}{left}") },
            None => OperationOutcome::Failed { why: format!("the storage was stopped while it was starting{left}") },
        }
    }

    /// Does what is due. `nothing_on_top`: nothing of the package that was started later is left.
    pub fn tick(&mut self, place: &Place, nothing_on_top: bool, now: HolderTime, out: &mut Outbox) {
        match self.phase {
            Phase::Doomed if nothing_on_top => self.undo(place, out),
            Phase::Stuck { retry_at } if retry_at <= now => self.undo(place, out),
            Phase::Starting | Phase::Killed | Phase::Up | Phase::Doomed | Phase::Stopping | Phase::Stuck { .. } => {}
        }
        if self.patience.is_some_and(|until| until <= now) {
            self.patience = None;
            let why = "the storage has not stopped yet: a system call is blocked. Nothing is released; check the kernel \
                 log (dmesg) for an unresponsive device";
            out.answer_all(std::mem::take(&mut self.stops), &OperationOutcome::Failed { why: why.to_owned() });
        }
    }

    /// When to be called with [`Self::tick`].
    pub fn wake(&self) -> Option<HolderTime> {
        let retry = match self.phase {
            Phase::Stuck { retry_at } => Some(retry_at),
            Phase::Starting | Phase::Killed | Phase::Up | Phase::Doomed | Phase::Stopping => None,
        };
        retry.into_iter().chain(self.patience).min()
    }

    /// Whether its process dies at the lease's end.
    pub fn is_armed(&self) -> bool {
        self.phase == Phase::Starting
    }

    /// Whether it goes down once nothing is left on top of it.
    pub fn is_doomed(&self) -> bool {
        self.phase == Phase::Doomed
    }

    /// Whether nobody is giving it up.
    pub fn is_wanted(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Up)
    }

    /// As the agent is told on attach. A start under way is not shown: the agent starts it too, and joins it. Nor is what is on
    /// its way down: it is no ground for a program.
    pub fn shown(&self) -> Option<RunningKind> {
        (self.phase == Phase::Up).then(|| RunningKind::Storage(self.task.storage()))
    }
}
