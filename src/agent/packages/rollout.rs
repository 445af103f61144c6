//! Reports to the cluster when a supervisor has completed its stage of an update or restart.

use super::LocalPackages;
use super::duties::Part;
use super::runner::Runner;
use crate::agent::platform::Platform;
use crate::agent::schedule::Task;
use crate::engine::lifecycle::everywhere::{LocalHealth, condition};
use crate::engine::lifecycle::rollout::Stage;
use crate::engine::replication::Group;
use crate::engine::{Command, State};
use crate::package::On;

impl<P: Platform> LocalPackages<P> {
    pub(super) fn advance_rollout(&self, part: &Part) {
        if let Some(command) = self.runners.get(part).and_then(|runner| self.advance_of(part, runner)) {
            self.cx.propose(Task::Package("rollout", part.package.clone()), command);
        }
    }

    /// The next stage depends on this node's status, so that status must be in the log first.
    fn advance_of(&self, part: &Part, runner: &Runner) -> Option<Command> {
        if !runner.reports.is_delivered() {
            return None;
        }
        let (stage, failure) = runner.supervisor.stage_outcome()?;
        let (stage, is_ready) = match (stage, part.on) {
            (Stage::Idle | Stage::Queued, _) => return None,
            // Removed every-node resources may hold ports that the owner's new resources need.
            (Stage::Stop { id, .. }, On::Owner) => {
                let copies = self.runners.get(&Part { on: On::EveryNode, ..part.clone() });
                (id, copies.is_none_or(|copies| copies.grounds.is_some()))
            }
            (Stage::Start { id, .. }, On::EveryNode) if failure.is_none() => {
                let health = self.cx.read(|state| condition(state.packages.get(&part.package)?, self.cx.me));
                match self.cx.read(|state| self.replica_outcome(state, part)) {
                    Some(Ok(())) => (id, health == Some(LocalHealth::Healthy)),
                    Some(Err(why)) => {
                        return Some(Command::AdvanceRollout {
                            package: part.package.clone(),
                            stage: id,
                            failure: Some(why),
                        });
                    }
                    None => return None,
                }
            }
            (Stage::Stop { id, .. } | Stage::Start { id, .. }, _) => (id, true),
        };
        is_ready.then(|| Command::AdvanceRollout {
            package: part.package.clone(),
            stage,
            failure: failure.map(str::to_owned),
        })
    }

    /// A restarted replica has to rejoin before the next copy stops. Returns `None` while it is still rejoining.
    fn replica_outcome(&self, state: &State, part: &Part) -> Option<Result<(), String>> {
        let Some(group) = state.packages.get(&part.package).and_then(|entry| Group::of(state, entry)) else {
            return Some(Ok(()));
        };
        let copy = group.view(self.cx.me)?;
        let is_serving = group.entry.is_running();
        match copy.problem {
            Some(problem) => Some(Err(problem)),
            None => (group.entry.owner.is_none() || (copy.is_ready() && is_serving)).then_some(Ok(())),
        }
    }
}
