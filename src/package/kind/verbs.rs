//! Resources that are controlled by start, stop and status commands: scripts and OCF agents.

use std::collections::BTreeMap;
use std::fmt::Debug;

use toml::Value;

use super::Field;
use super::program::{RESTART_WINDOW_DEFAULT, RESTART_WINDOW_MAX, RESTART_WINDOW_MIN, RESTARTS_DEFAULT, RESTARTS_MAX};
use crate::package::Millis;
use crate::package::file::{Diagnostics, Keys};

/// An action of a script or OCF agent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verb {
    /// Start the service. The command exits once it is running.
    Start,
    /// Stop the service. The command exits once it has stopped completely.
    Stop,
    /// Check the service's health.
    Ask,
    /// Check whether anything is left from an earlier run.
    Probe,
}

/// A resource that is controlled by start, stop and status commands. It must consist only of processes: when the lease
/// expires or a stop fails, they are killed, and no stop command cleans up after them.
pub trait Verbs: Debug + Send + Sync {
    fn command(&self, verb: Verb) -> Vec<String>;

    /// The command that reloads the service: the start command with the action `reload`.
    fn reload_command(&self) -> Vec<String> {
        let mut command = self.command(Verb::Start);
        command.pop();
        command.push("reload".to_owned());
        command
    }

    /// Environment variables in addition to those that every program gets. `within` is the action's timeout.
    fn environment(&self, resource: &str, verb: Verb, within: Millis) -> BTreeMap<String, String>;

    /// A directory that the commands require, and that a machine may lack.
    fn directory(&self) -> Option<&'static str> {
        None
    }

    /// A command that runs before each start to repair state that a kill leaves behind and the stop command does not remove.
    fn recovery_command(&self, _resource: &str) -> Option<Vec<String>> {
        None
    }

    /// Describes the failure that an action's exit code indicates. Returns `None` for success.
    fn trouble(&self, verb: Verb, code: Option<i32>) -> Option<String>;

    /// Whether this exit code of [`Verb::Probe`] shows that the service is down.
    fn is_down(&self, code: Option<i32>) -> bool;

    /// Whether this exit code of [`Verb::Ask`] proves that the service is not running, so that no further failed checks
    /// are needed.
    fn is_gone(&self, code: Option<i32>) -> bool;

    /// The script to inspect, if this exit code of [`Verb::Ask`] means "dead" only for a script with an LSB header.
    fn dead_if_lsb(&self, _code: Option<i32>) -> Option<&str> {
        None
    }

    /// The number of local restarts allowed, and the window in which they are counted.
    fn restarts(&self) -> (u32, Millis);
}

/// With [`RESTART_WINDOW`], the keys of every kind that can be restarted in place.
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
