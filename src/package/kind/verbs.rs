//! What commands start, stop and ask: control scripts, OCF agents.

use std::collections::BTreeMap;
use std::fmt::Debug;

use toml::Value;

use super::Field;
use super::program::{RESTART_WINDOW_DEFAULT, RESTART_WINDOW_MAX, RESTART_WINDOW_MIN, RESTARTS_DEFAULT, RESTARTS_MAX};
use crate::package::Millis;
use crate::package::file::{Diagnostics, Keys};

/// What is wanted of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Start it; done when it runs.
    Start,
    /// Stop it; done when nothing of it is left.
    Stop,
    /// Say how it is.
    Ask,
    /// Say whether something of an earlier life is left.
    Probe,
}

/// Settings by which something is started, stopped and asked by commands. It must consist of processes: when a lease ends, or a
/// stop fails, those are ended by force, and no stop command is run for what they leave behind.
pub trait Verbs: Debug + Send + Sync {
    /// The command for a verb.
    fn command(&self, verb: Verb) -> Vec<String>;

    /// The command that reloads the service: the start command with the action `reload`.
    fn reload_command(&self) -> Vec<String> {
        let mut command = self.command(Verb::Start);
        command.pop();
        command.push("reload".to_owned());
        command
    }

    /// What it needs in its environment, beside what every program has. `within`: the time that it has.
    fn environment(&self, resource: &str, verb: Verb, within: Millis) -> BTreeMap<String, String>;

    /// A directory that its commands count on, beside what every machine has.
    fn directory(&self) -> Option<&'static str> {
        None
    }

    /// A command that runs before each start to repair state that a kill leaves behind and the stop command does not remove.
    fn recovery_command(&self, _resource: &str) -> Option<Vec<String>> {
        None
    }

    /// What is wrong, by the exit code of such a command; none if it did as it was asked or is as it should be.
    fn trouble(&self, verb: Verb, code: Option<i32>) -> Option<String>;

    /// Whether it is known to be down, by the exit code of [`Verb::Probe`].
    fn is_down(&self, code: Option<i32>) -> bool;

    /// Whether an exit code of [`Verb::Ask`] says for certain that nothing runs, so that no further check is waited for.
    fn is_gone(&self, code: Option<i32>) -> bool;

    /// The script to inspect, if this exit code of [`Verb::Ask`] means "dead" only for a script with an LSB header.
    fn dead_if_lsb(&self, _code: Option<i32>) -> Option<&str> {
        None
    }

    /// How often it is restarted in place, and the window in which that is counted.
    fn restarts(&self) -> (u32, Millis);
}

/// The keys that every kind has that can be started again in place.
pub(super) const RESTARTS: Field =
    Field::new("restarts", "0 to 1000", "`3`", "local restarts allowed within `restart_window` before failover").live();
/// See [`RESTARTS`].
pub(super) const RESTART_WINDOW: Field =
    Field::new("restart_window", "duration, 1 s to 7 days", "`\"10m\"`", "sliding window for counting restarts").live();

pub(super) fn read_restarts(keys: &Keys<'_>, report: &mut Diagnostics) -> (u32, Millis) {
    let restarts = keys.number("restarts", RESTARTS_DEFAULT, 0..=RESTARTS_MAX, report);
    let window = RESTART_WINDOW_MIN..=RESTART_WINDOW_MAX;
    (restarts, keys.duration("restart_window", RESTART_WINDOW_DEFAULT, window, report))
}

pub(super) fn restart_values(restarts: u32, window: Millis) -> [(&'static str, Value); 2] {
    [("restarts", i64::from(restarts).into()), ("restart_window", window.to_string().into())]
}
