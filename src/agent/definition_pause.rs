//! Combines the work that follows the creation or deletion of packages. No I/O.
//!
//! That work reads all definitions, so it would make the time for many such changes quadratic. It can wait while the changed
//! packages are halted.

use std::time::Duration;

use crate::engine::model::changed::Changed;
use crate::engine::model::state::Desired;
use crate::engine::{State, VoterTime};

const PAUSE_PER_PACKAGE: Duration = Duration::from_micros(100);

#[derive(Debug, Default)]
pub(super) struct DefinitionPause {
    until: VoterTime,
    is_withholding: bool,
}

impl DefinitionPause {
    /// Withholds a change of the definitions from the log's changes during the pause, and adds it afterwards.
    pub(super) fn filter(&mut self, changed: &mut Changed, state: &State, now: VoterTime) {
        if !self.is_withholding && !changed.affects_configuration() {
            return;
        }
        let is_urgent =
            changed.names().is_none() || changed.entries(state).any(|(_, entry)| entry.desired == Desired::Running);
        self.is_withholding = now < self.until && !is_urgent;
        changed.set_affects_configuration(!self.is_withholding);
        if !self.is_withholding {
            self.until = now + PAUSE_PER_PACKAGE * u32::try_from(state.packages.len()).unwrap_or(u32::MAX);
        }
    }

    /// When the change that is being withheld is due.
    pub(super) fn wake(&self) -> Option<VoterTime> {
        self.is_withholding.then_some(self.until)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::agent::node::self_report::tests::{founded, say};
    use crate::engine::Command;

    fn define(name: &str) -> Command {
        let text = format!("name = '{name}'\nnodes = ['n1']\n[[resource]]\nkind = 'program'\ncommand = ['/x']\n");
        Command::DefinePackage { definition: crate::package::parse("p.toml", &text).unwrap(), replaces: None }
    }

    #[test]
    fn definitions_wait_until_the_pause_ends_or_a_package_is_to_run() {
        let mut state = founded();
        let mut pause = DefinitionPause::default();
        let mut pass = |command: Option<Command>, now| {
            let mut changed = Changed::default();
            if let Some(command) = command {
                changed.record(&command);
                say(&mut state, command);
            }
            pause.filter(&mut changed, &state, now);
            (changed.affects_configuration(), pause.wake())
        };
        let start = VoterTime::from_millis(1000);
        let end = start + PAUSE_PER_PACKAGE;
        assert_eq!(pass(Some(define("a")), start), (true, None));
        assert_eq!(pass(Some(define("b")), start), (false, Some(end)));
        assert_eq!(pass(None, start), (false, Some(end)));
        assert_eq!(pass(None, end), (true, None));
        assert_eq!(pass(None, end), (false, None));

        assert!(!pass(Some(define("c")), end).0);
        let run = Command::RunPackage { package: "c".parse().unwrap(), node: None };
        assert_eq!(pass(Some(run), end), (true, None));
    }
}
