//! Kind `script`: a control or init script with the actions `start`, `stop` and `status`.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use toml::Value;

use super::UNFENCED;
use super::hooks::HOOKS;
use super::options::{COMPARE_FILES, HARMLESS};
use super::replicated::{PERSISTENT, SCRIPT_REPLICATION};
use super::verbs::{RESTART_WINDOW, RESTARTS, Verb, Verbs, read_restarts, restart_values};
use super::verification::{UPDATE_WATCH, VALIDATE};
use super::{Field, Guarantee, Hold, Named, Schema, Spec};
use crate::package::file::{Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::{Millis, Prerequisite};

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "script",
    whose: "a script resource",
    about: "a control script, or an init script",
    timeout: Millis::from_secs(60),
    fields: &[
        Field::new("script", "absolute path", "required", "path of the script, the same on every listed node"),
        RESTARTS,
        RESTART_WINDOW,
        UNFENCED,
        VALIDATE,
        UPDATE_WATCH,
        COMPARE_FILES,
        SCRIPT_REPLICATION,
        PERSISTENT,
        HOOKS,
        HARMLESS,
    ],
    has_processes: true,
    is_replicated: false,
    asks_itself: true,
    named: |_| Named::default(),
};

/// A control script.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ScriptResource {
    /// An absolute path.
    pub script: String,
    /// Restarts in place within `restart_window` before the package moves elsewhere.
    pub restarts: u32,
    /// The sliding window in which restarts are counted.
    pub restart_window: Millis,
}

impl Spec for ScriptResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let mut values = vec![("script", self.script.as_str().into())];
        values.extend(restart_values(self.restarts, self.restart_window));
        values
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Verbs(self)
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        vec![("script", Prerequisite::Script(self.script.clone()))]
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Kernel
    }
}

impl Verbs for ScriptResource {
    fn command(&self, verb: Verb) -> Vec<String> {
        let word = match verb {
            Verb::Start => "start",
            Verb::Stop => "stop",
            Verb::Ask | Verb::Probe => "status",
        };
        vec![self.script.clone(), word.to_owned()]
    }

    fn environment(&self, _resource: &str, _verb: Verb, _within: Millis) -> BTreeMap<String, String> {
        BTreeMap::new()
    }

    fn trouble(&self, verb: Verb, code: Option<i32>) -> Option<String> {
        match (verb, code) {
            (_, Some(0)) => None,
            // The service is running, but degraded.
            (Verb::Ask, Some(2)) => None,
            (Verb::Ask, Some(1 | 3)) => Some("the service is down".to_owned()),
            (_, Some(code)) => Some(format!("exit code {code}")),
            (_, None) => Some("the script was killed by a signal".to_owned()),
        }
    }

    fn is_down(&self, code: Option<i32>) -> bool {
        matches!(code, Some(1 | 3))
    }

    /// Only 3 is conclusive, because many scripts exit with 1 on any error.
    fn is_gone(&self, code: Option<i32>) -> bool {
        code == Some(3)
    }

    fn dead_if_lsb(&self, code: Option<i32>) -> Option<&str> {
        (code == Some(2)).then_some(&self.script)
    }

    fn restarts(&self) -> (u32, Millis) {
        (self.restarts, self.restart_window)
    }
}

/// Parses a script resource. Problems go to `report`.
pub fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<ScriptResource> {
    let (restarts, restart_window) = read_restarts(keys, report);
    if keys.get(HOOKS.key).is_some() {
        return Some(ScriptResource { script: String::new(), restarts, restart_window });
    }
    let given = keys.need_text("script", "script = \"/etc/pkgctl/scripts/testpkg1\"", report);
    let script = given.and_then(|given| {
        let path = *given.get_ref();
        if path.starts_with('/') && !path.ends_with('/') {
            return Some(path.to_owned());
        }
        let what = format!("{} is not the absolute path of a script", quoted(path));
        report.add(given.span(), what, "use a file path that begins with /");
        None
    });
    Some(ScriptResource { script: script?, restarts, restart_window })
}
