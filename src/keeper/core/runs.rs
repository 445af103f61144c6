//! Commands, such as health checks, that run in a program's leash and are killed with it.

use std::collections::BTreeMap;

use super::ports::Effect;
use super::waiter::Waiter;
use crate::engine::HolderTime;
use crate::keeper_protocol::{Exit, OperationOutcome, Place, ProgramSpec};
use crate::package::Millis;

/// Maximum number of concurrent commands.
const RUNS_MAX: usize = 1024;

/// The commands in progress.
#[derive(Clone, Debug, Default)]
pub(crate) struct Runs {
    all: BTreeMap<u64, Run>,
    last: u64,
}

#[derive(Clone, Debug)]
struct Run {
    place: Place,
    waiter: Waiter,
    within: Millis,
    ends_at: HolderTime,
    is_killed: bool,
}

impl Runs {
    /// Starts a command. The caller has checked that the program is running.
    ///
    /// # Errors
    /// Too many commands are running.
    pub fn begin(
        &mut self,
        place: Place,
        command: ProgramSpec,
        within: Millis,
        waiter: Waiter,
        now: HolderTime,
    ) -> Result<Effect, String> {
        if self.all.len() >= RUNS_MAX {
            return Err(format!(
                "this node has reached the limit of {RUNS_MAX} concurrent health checks and resource actions"
            ));
        }
        self.last += 1;
        let run = Run { place: place.clone(), waiter, within, ends_at: now + within.duration(), is_killed: false };
        self.all.insert(self.last, run);
        Ok(Effect::Run { number: self.last, place, command })
    }

    /// Continues numbering after `last`, because leftovers of earlier commands may still be tracked by number.
    pub fn after(last: u64) -> Self {
        Self { last, ..Self::default() }
    }

    /// The most recently assigned number.
    pub fn last(&self) -> u64 {
        self.last
    }

    pub fn is_empty(&self) -> bool {
        self.all.is_empty()
    }

    /// Records that a command has exited or could not be run, and returns the reply.
    pub fn ended(
        &mut self,
        number: u64,
        how: Result<Exit, String>,
        said: String,
    ) -> Option<(Waiter, OperationOutcome)> {
        let Run { waiter, within, is_killed, .. } = self.all.remove(&number)?;
        let outcome = match how {
            _ if is_killed => {
                OperationOutcome::Failed { why: format!("the command timed out after {within} and was killed") }
            }
            Ok(exit) => OperationOutcome::Ran { exit, said },
            Err(why) => OperationOutcome::Failed { why },
        };
        Some((waiter, outcome))
    }

    /// Returns the effects that kill timed-out commands.
    pub(crate) fn overdue(&mut self, now: HolderTime) -> Vec<Effect> {
        let overdue = self.all.iter_mut().filter(|(_, run)| run.ends_at <= now && !run.is_killed);
        overdue
            .map(|(number, run)| {
                run.is_killed = true;
                Effect::EndRun { number: *number, place: run.place.clone() }
            })
            .collect()
    }

    /// When the next command times out.
    pub fn wake(&self) -> Option<HolderTime> {
        self.all.values().filter(|run| !run.is_killed).map(|run| run.ends_at).min()
    }
}
