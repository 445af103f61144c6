//! The state machine of one program, from its start until all its processes have exited.
//!
//! A program is "gone" only when the init of its PID namespace has exited; the exit of the main process or the leash is
//! not enough. Until then, the resource cannot be started again.

use super::limits::{SIGKILL, WAITERS_MAX};
use super::outbox::Outbox;
use super::ports::{Effect, ProgramEvent};
use super::waiter::Waiter;
use crate::engine::HolderTime;
use crate::keeper_protocol::{Exit, OperationOutcome, Place, RunningKind, kill_note};
use crate::package::Millis;

#[derive(Clone, Debug)]
pub struct Program {
    phase: Phase,
    /// The exit status of the main process.
    exit: Option<Exit>,
    /// Other processes were still running when the main process exited.
    left_others: bool,
    /// Operations waiting for the start.
    starts: Vec<Waiter>,
    /// Operations waiting for the stop.
    stops: Vec<Waiter>,
    /// Why the program is terminating, unless it exited or the agent stopped it.
    stop_cause: Option<StopCause>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Phase {
    Starting,
    Up {
        pid: i32,
    },
    /// The main process was sent the stop signal. The leash is killed at `kill_at`.
    Signalled {
        pid: i32,
        kill_at: HolderTime,
        /// The stop timeout.
        within: Millis,
    },
    /// The leash was killed or has exited.
    Dying {
        pid: i32,
    },
    /// Gone, but the exit has not been reported to an agent.
    Unreported {
        pid: i32,
    },
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum StopCause {
    /// The start failed.
    Failed(String),
    /// The program is no longer permitted to run.
    Lapsed(String),
}

/// The origin of a stop request.
#[derive(Clone, Copy, Debug)]
pub enum Requester<'a> {
    /// The agent, which waits for the outcome.
    Agent(Waiter),
    /// The keeper itself.
    Keeper { why: &'a str },
}

/// The report that the agent needs once a program is gone.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum End {
    /// None beyond the replies to pending operations.
    Answered,
    /// The main process exited.
    Exited {
        exit: Exit,
        /// Other processes were still running at that time.
        left_others: bool,
    },
    /// The program was no longer permitted to run.
    Lapsed(String),
}

/// The PID reported for a program that has no main process yet.
const NO_PID: i32 = 0;

impl Program {
    /// A program whose leash is being spawned.
    pub fn starting(waiter: Waiter) -> Self {
        Self {
            phase: Phase::Starting,
            exit: None,
            left_others: false,
            starts: vec![waiter],
            stops: Vec::new(),
            stop_cause: None,
        }
    }

    /// Restores a running program after an in-place upgrade.
    pub fn resume(pid: i32) -> Self {
        let (starts, stops) = (Vec::new(), Vec::new());
        Self { phase: Phase::Up { pid }, exit: None, left_others: false, starts, stops, stop_cause: None }
    }

    /// The main PID, if the program is running and has not been asked to stop.
    pub fn snapshot(&self) -> Option<i32> {
        match self.phase {
            Phase::Up { pid } => Some(pid),
            Phase::Starting | Phase::Signalled { .. } | Phase::Dying { .. } | Phase::Unreported { .. } => None,
        }
    }

    /// Handles a repeated start. Returns the outcome, or `None` if the request joins the start in progress.
    pub(crate) fn start_again(&mut self, waiter: Waiter) -> Option<OperationOutcome> {
        match self.phase {
            Phase::Starting if self.starts.len() < WAITERS_MAX => {
                self.starts.push(waiter);
                None
            }
            Phase::Starting => Some(refused("too many operations are waiting for this resource to start")),
            Phase::Up { pid } => Some(OperationOutcome::Started { pid }),
            Phase::Signalled { .. } | Phase::Dying { .. } | Phase::Unreported { .. } => {
                let why = "the resource's previous processes have not exited yet; retry when they have";
                Some(OperationOutcome::Failed { why: why.to_owned() })
            }
        }
    }

    /// Whether the program is running and has not been asked to stop.
    pub fn is_up(&self) -> bool {
        matches!(self.phase, Phase::Up { .. })
    }

    /// Begins a graceful stop. Returns an outcome only if the request is refused.
    pub fn stop(
        &mut self,
        place: &Place,
        signal: i32,
        grace: Millis,
        requester: Requester,
        now: HolderTime,
        out: &mut Outbox,
    ) -> Option<OperationOutcome> {
        match requester {
            Requester::Agent(_) if self.stops.len() >= WAITERS_MAX => {
                return Some(refused("too many operations are waiting for this resource to stop"));
            }
            Requester::Agent(waiter) => self.stops.push(waiter),
            Requester::Keeper { why } => {
                self.stop_cause.get_or_insert(StopCause::Lapsed(why.to_owned()));
            }
        }
        match self.phase {
            Phase::Up { pid } => {
                out.push(Effect::Signal { place: place.clone(), signal });
                self.phase = Phase::Signalled { pid, kill_at: now + grace.duration(), within: grace };
            }
            // There is no main process to signal yet.
            Phase::Starting => self.kill(place, out),
            Phase::Signalled { pid, kill_at, .. } if now + grace.duration() < kill_at => {
                self.phase = Phase::Signalled { pid, kill_at: now + grace.duration(), within: grace };
            }
            Phase::Signalled { .. } | Phase::Dying { .. } | Phase::Unreported { .. } => {}
        }
        None
    }

    /// Kills the program because it is no longer permitted to run.
    pub fn lapse(&mut self, place: &Place, why: &str, out: &mut Outbox) {
        if self.is_gone() {
            return;
        }
        if self.exit.is_none() && self.stop_cause.is_none() {
            self.stop_cause = Some(StopCause::Lapsed(why.to_owned()));
        }
        self.kill(place, out);
    }

    /// Handles any event except `Ran` and `Gone`.
    pub fn event(&mut self, place: &Place, event: ProgramEvent, out: &mut Outbox) {
        match event {
            ProgramEvent::Started { pid } => match self.phase {
                Phase::Starting => {
                    self.phase = Phase::Up { pid };
                    out.answer_all(std::mem::take(&mut self.starts), &OperationOutcome::Started { pid });
                }
                // Killed while it started.
                Phase::Dying { .. } => self.phase = Phase::Dying { pid },
                Phase::Up { .. } | Phase::Signalled { .. } | Phase::Unreported { .. } => {}
            },
            ProgramEvent::Failed { why } => {
                let starts = self.phase == Phase::Starting;
                self.stop_cause.get_or_insert(if starts { StopCause::Failed(why) } else { StopCause::Lapsed(why) });
                self.kill(place, out);
            }
            ProgramEvent::Exited { exit, left_others } => {
                self.exit.get_or_insert(exit);
                self.left_others = left_others;
                self.kill(place, out);
            }
            ProgramEvent::Ran { .. } | ProgramEvent::Gone { .. } => {}
        }
    }

    fn kill(&mut self, place: &Place, out: &mut Outbox) {
        let pid = self.pid();
        if !matches!(self.phase, Phase::Dying { .. } | Phase::Unreported { .. }) {
            self.phase = Phase::Dying { pid };
            out.push(Effect::Kill { place: place.clone() });
        }
    }

    /// Answers pending operations once the program is gone, and returns the report for the agent. A leash that died
    /// unexpectedly was killed by its deadline or by another process.
    pub fn gone(&mut self, by_deadline: bool, out: &mut Outbox) -> End {
        let (starts, stops) = (std::mem::take(&mut self.starts), std::mem::take(&mut self.stops));
        // Requests from earlier connections do not count, so the current agent is notified as if there had been none.
        let answered = starts.iter().chain(&stops).any(|waiter| out.is_current(*waiter));
        out.answer_all(starts, &self.start_failure());
        out.answer_all(stops, &OperationOutcome::Ok);
        match (self.stop_cause.take(), self.exit) {
            _ if answered => End::Answered,
            (Some(StopCause::Failed(_)), _) => End::Answered,
            (Some(StopCause::Lapsed(why)), _) => End::Lapsed(why),
            (None, Some(exit)) => End::Exited { exit, left_others: self.left_others },
            (None, None) if by_deadline => End::Lapsed("the node's lease expired".to_owned()),
            (None, None) => End::Exited { exit: Exit::Signal(SIGKILL), left_others: false },
        }
    }

    /// The outcome for starts that are still pending when the program is gone.
    fn start_failure(&self) -> OperationOutcome {
        match &self.stop_cause {
            Some(StopCause::Failed(why)) => OperationOutcome::Failed { why: why.clone() },
            Some(StopCause::Lapsed(why)) => OperationOutcome::Refused { why: why.clone() },
            None => OperationOutcome::Failed { why: "the program was terminated while it was starting".to_owned() },
        }
    }

    /// Retains the exit status for the next agent.
    pub(crate) fn keep_unreported(&mut self, exit: Exit) {
        self.exit = Some(exit);
        self.phase = Phase::Unreported { pid: self.pid() };
    }

    /// Kills the program if its stop timeout has expired.
    pub fn tick(&mut self, place: &Place, now: HolderTime, out: &mut Outbox) {
        let Phase::Signalled { kill_at, within, .. } = self.phase else { return };
        if kill_at <= now {
            // A zero timeout is a deliberate kill and needs no warning.
            if within > Millis(0) {
                out.note(Some(&place.package), kill_note(place, within));
            }
            self.kill(place, out);
        }
    }

    pub(super) fn stop_grace(&self) -> Option<Millis> {
        let Phase::Signalled { within, .. } = self.phase else { return None };
        Some(within)
    }

    /// When [`Self::tick`] is next due.
    pub fn wake(&self) -> Option<HolderTime> {
        match self.phase {
            Phase::Signalled { kill_at, .. } => Some(kill_at),
            Phase::Starting | Phase::Up { .. } | Phase::Dying { .. } | Phase::Unreported { .. } => None,
        }
    }

    /// Whether only an unreported exit status remains.
    pub(crate) fn is_gone(&self) -> bool {
        matches!(self.phase, Phase::Unreported { .. })
    }

    /// Whether the program has been neither asked to stop nor killed.
    pub fn is_wanted(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Up { .. })
    }

    pub(crate) fn is_starting(&self) -> bool {
        self.phase == Phase::Starting
    }

    /// Whether the leash is still subject to the deadline.
    pub(crate) fn is_armed(&self) -> bool {
        matches!(self.phase, Phase::Starting | Phase::Up { .. } | Phase::Signalled { .. })
    }

    /// The entry for the `Welcome` message. A start in progress is omitted: the agent repeats the start and thereby
    /// joins it.
    pub(crate) fn running_kind(&self) -> Option<RunningKind> {
        let exited = self.exit.filter(|_| self.is_gone());
        (self.phase != Phase::Starting).then_some(RunningKind::Program { pid: self.pid(), exited })
    }

    fn pid(&self) -> i32 {
        match self.phase {
            Phase::Up { pid } | Phase::Signalled { pid, .. } | Phase::Dying { pid } | Phase::Unreported { pid } => pid,
            Phase::Starting => NO_PID,
        }
    }
}

fn refused(why: &str) -> OperationOutcome {
    OperationOutcome::Refused { why: why.to_owned() }
}
