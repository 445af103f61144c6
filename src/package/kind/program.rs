//! Kind `program`: a command that runs in the foreground.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};
use toml::Value;
use toml::de::DeValue;

use super::UNFENCED;
use super::options::COMPARE_FILES;
use super::verification::{UPDATE_WATCH, VALIDATE};
use super::{Field, Guarantee, Hold, MASK, Named, Schema, Spec, mask_arguments};
use crate::package::file::keys::{kind_of, text};
use crate::package::file::{At, Diagnostics, Keys, command_line};
use crate::package::parse::signal;
use crate::package::problem::quoted;
use crate::package::secret::{Secret, variables};
use crate::package::{Millis, Prerequisite};

pub(super) const ENVIRONMENT: Field = Field::new(
    "environment",
    "table of strings or files",
    "empty",
    "additional environment variables; see [Secrets](package-file.md#secrets)",
);

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "program",
    whose: "a program resource",
    about: "a program in the foreground",
    timeout: Millis::from_secs(30),
    fields: &[
        Field::new(
            "command",
            "list of strings",
            "required",
            "absolute path, then each argument; no shell and no search path",
        ),
        Field::new("user", "name or number", "root", "user to run as; must exist on every listed node"),
        Field::new("working_directory", "absolute path", "`/`", "initial working directory"),
        ENVIRONMENT,
        Field::new("stop_signal", "name or number", "`\"SIGTERM\"`", "signal for a graceful stop").live(),
        Field::new(
            "restarts",
            "0 to 1000",
            "`3`",
            "local restarts allowed within `restart_window` before failover. If the program keeps exiting within \
             a second of its start, restarts are delayed by 100 ms, doubling up to 10 s",
        )
        .live(),
        Field::new("restart_window", "duration, 1 s to 7 days", "`\"10m\"`", "sliding window for counting restarts")
            .live(),
        UNFENCED,
        VALIDATE,
        UPDATE_WATCH,
        COMPARE_FILES,
    ],
    has_processes: true,
    is_replicated: false,
    asks_itself: false,
    named: |_| Named::default(),
};

/// A foreground program. The resource is up from the start of its process until that process exits.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ProgramResource {
    /// Absolute path of the executable, then its arguments.
    pub command: Vec<String>,
    /// User to run as (name or number); root when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub user: Option<String>,
    /// Working directory; `/` when absent.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub working_directory: Option<String>,
    /// Environment variables in addition to `PKG_*`.
    #[serde(default, skip_serializing_if = "BTreeMap::is_empty", with = "variables")]
    pub environment: BTreeMap<String, String>,
    /// The signal number for a graceful stop (15 is SIGTERM).
    pub stop_signal: i32,
    /// Restarts in place within `restart_window` before the package moves elsewhere.
    pub restarts: u32,
    /// The sliding window in which restarts are counted.
    pub restart_window: Millis,
}

impl ProgramResource {
    /// An internal role of pkgctl itself. The path names the keeper's binary even after an upgrade has replaced the file.
    pub(in crate::package) fn internal<const N: usize>(arguments: [&str; N]) -> Self {
        Self {
            command: std::iter::once("/proc/self/exe").chain(arguments).map(str::to_owned).collect(),
            user: None,
            working_directory: None,
            environment: BTreeMap::new(),
            stop_signal: STOP_SIGNAL_DEFAULT,
            restarts: RESTARTS_DEFAULT,
            restart_window: RESTART_WINDOW_DEFAULT,
        }
    }
}

impl Spec for ProgramResource {
    fn mask(&mut self) {
        mask_arguments(&mut self.command);
        self.environment.values_mut().for_each(|value| MASK.clone_into(value));
    }

    fn values(&self) -> Vec<(&'static str, Value)> {
        let mut values = vec![("command", self.command.clone().into())];
        values.extend(self.user.iter().map(|user| ("user", user.as_str().into())));
        values.extend(self.working_directory.iter().map(|path| ("working_directory", path.as_str().into())));
        if !self.environment.is_empty() {
            values.push(("environment", variables::to_toml(&self.environment)));
        }
        values.push(("stop_signal", signal::word(self.stop_signal).into()));
        values.push(("restarts", i64::from(self.restarts).into()));
        values.push(("restart_window", self.restart_window.to_string().into()));
        values
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Program(self)
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        let command = self.command.first().map(|program| ("command", Prerequisite::Executable(program.clone())));
        let user = self.user.iter().map(|user| ("user", Prerequisite::User(user.clone())));
        let directory =
            self.working_directory.iter().map(|path| ("working_directory", Prerequisite::Directory(path.clone())));
        let secrets =
            variables::files(&self.environment).map(|path| ("environment", Prerequisite::Secret(path.to_owned())));
        command.into_iter().chain(user).chain(directory).chain(secrets).collect()
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Kernel
    }

    fn passed_on(&self) -> Vec<&str> {
        let words = self.command.iter().chain(&self.working_directory);
        words.map(String::as_str).chain(variables::literals(&self.environment)).collect()
    }
}

/// The default of `restarts`.
pub const RESTARTS_DEFAULT: u32 = 3;
/// The maximum of `restarts`.
pub(crate) const RESTARTS_MAX: u32 = 1000;
/// The default of `restart_window`.
pub const RESTART_WINDOW_DEFAULT: Millis = Millis::from_secs(600);
/// The minimum of `restart_window`.
pub(crate) const RESTART_WINDOW_MIN: Millis = Millis::from_secs(1);
/// The maximum of `restart_window`.
pub(crate) const RESTART_WINDOW_MAX: Millis = Millis::from_secs(7 * 24 * 3600);
/// SIGTERM.
pub const STOP_SIGNAL_DEFAULT: i32 = 15;
/// The prefix of the environment variables that pkgctl sets.
pub(crate) const OWN_PREFIX: &str = "PKG_";

const COMMAND: &str = "command = [\"/usr/sbin/x\", \"-f\"]";
const USER_MAX_BYTES: usize = 32;

/// Parses a program resource. Problems go to `report`.
pub fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<ProgramResource> {
    let command = command(keys, report);
    let user = user(keys, report);
    let directory = keys.text("working_directory", "working_directory = \"/srv\"", report);
    let working_directory = directory.and_then(|given| absolute(&given, "working_directory", report));
    let environment = environment(keys, report);
    let stop_signal = stop_signal(keys, report);
    let restarts = keys.number("restarts", RESTARTS_DEFAULT, 0..=RESTARTS_MAX, report);
    let window = RESTART_WINDOW_MIN..=RESTART_WINDOW_MAX;
    let restart_window = keys.duration("restart_window", RESTART_WINDOW_DEFAULT, window, report);
    Some(ProgramResource {
        command: command?,
        user,
        working_directory,
        environment,
        stop_signal,
        restarts,
        restart_window,
    })
}

/// Parses the required key `command`: the program, then each argument.
pub fn command(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<Vec<String>> {
    let value = keys.need("command", COMMAND, report)?;
    if let DeValue::String(line) = value.get_ref() {
        let words = command_line::to_list(line);
        let remedy = if words.is_empty() { format!("write {COMMAND}") } else { command_line::remedy("command", words) };
        report.add(value.span(), "'command' must be a list: the program, then each argument", remedy);
        return None;
    }
    let words = keys.texts("command", COMMAND, report)?;
    let Some(program) = words.get_ref().first() else {
        report.add(words.span(), "'command' is empty", format!("write {COMMAND}"));
        return None;
    };
    absolute(program, "command", report)?;
    Some(words.get_ref().iter().map(|w| (*w.get_ref()).to_owned()).collect())
}

/// Requires an absolute path, because there is no search path or base directory.
pub(super) fn absolute(given: &At<&str>, key: &str, report: &mut Diagnostics) -> Option<String> {
    let path = *given.get_ref();
    if path.starts_with('/') && (key != "command" || !path.ends_with('/')) {
        return Some(path.to_owned());
    }
    let (what, remedy) = match (key, path.starts_with('/')) {
        ("command", true) => ("is a directory", "use the path of the executable".to_owned()),
        ("command", false) => {
            ("is not an absolute path", format!("use the absolute path that 'command -v {path}' prints"))
        }
        (_, _) => ("is not an absolute path", "use a path that begins with /".to_owned()),
    };
    report.add(given.span(), format!("{} {what}", quoted(path)), remedy);
    None
}

pub(super) fn user(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<String> {
    const USER: &str = "user = \"www-data\"";
    let value = keys.get("user")?;
    let given = match value.get_ref() {
        DeValue::Integer(number) => number.to_string(),
        DeValue::String(_) => (*text(value, "user", USER, report)?.get_ref()).to_owned(),
        other => {
            let what = format!("'user' must be a user name or UID, not {}", kind_of(other));
            report.add(value.span(), what, format!("write {USER}"));
            return None;
        }
    };
    if is_user(&given) {
        return Some(given);
    }
    report.add(value.span(), format!("{} is not a valid user name or UID", quoted(&given)), format!("write {USER}"));
    None
}

/// A user id, or a name as useradd accepts it. Whether such a user exists is checked on each node.
fn is_user(text: &str) -> bool {
    if text.bytes().all(|b| b.is_ascii_digit()) {
        // The largest number means "no user" to the kernel.
        return text.parse::<u32>().is_ok_and(|id| id < u32::MAX);
    }
    let name = text.trim_suffix('$');
    text.len() <= USER_MAX_BYTES
        && name.bytes().next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'_')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'-' | b'.'))
}

pub(super) fn environment(keys: &Keys<'_>, report: &mut Diagnostics) -> BTreeMap<String, String> {
    let Some(value) = keys.get("environment") else { return BTreeMap::new() };
    let DeValue::Table(table) = value.get_ref() else {
        let what = format!("'environment' must be a table of strings, not {}", kind_of(value.get_ref()));
        report.add(value.span(), what, "write environment = { LANG = \"C.UTF-8\", PORT = \"8080\" }");
        return BTreeMap::new();
    };
    let mut environment = BTreeMap::new();
    for (name, value) in table {
        let word = name.get_ref().as_ref();
        if word.starts_with(OWN_PREFIX) {
            let what = format!("{} begins with {OWN_PREFIX}, which is reserved for pkgctl", quoted(word));
            report.add(
                name.span(),
                what,
                "use a different prefix; pkgctl sets PKG_TOKEN and related variables automatically",
            );
        } else if !is_variable(word) {
            let remedy = "use a-z A-Z 0-9 _ and begin with a letter or _";
            report.add(name.span(), format!("{} is not a valid variable name", quoted(word)), remedy);
        }
        let scalar = match value.get_ref() {
            DeValue::Integer(number) => number.to_string(),
            DeValue::Boolean(yes) => yes.to_string(),
            DeValue::Float(number) => number.to_string(),
            DeValue::String(_) | DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => "text".to_owned(),
        };
        let example = format!("{word} = \"{scalar}\"");
        if let Some(secret) = Secret::read(value, word, &example, report) {
            environment.insert(word.to_owned(), variables::encode(secret));
        }
    }
    environment
}

fn is_variable(name: &str) -> bool {
    name.bytes().next().is_some_and(|b| b.is_ascii_alphabetic() || b == b'_')
        && name.bytes().all(|b| b.is_ascii_alphanumeric() || b == b'_')
}

fn stop_signal(keys: &Keys<'_>, report: &mut Diagnostics) -> i32 {
    let Some(value) = keys.get("stop_signal") else { return STOP_SIGNAL_DEFAULT };
    let number = match value.get_ref() {
        DeValue::Integer(number) => {
            i32::from_str_radix(number.as_str(), number.radix()).ok().and_then(signal::by_number)
        }
        DeValue::String(name) => signal::by_name(name),
        DeValue::Float(_) | DeValue::Boolean(_) | DeValue::Datetime(_) | DeValue::Array(_) | DeValue::Table(_) => None,
    };
    number.unwrap_or_else(|| {
        let given = match value.get_ref() {
            DeValue::Integer(number) => quoted(&number.to_string()),
            DeValue::String(name) => quoted(name),
            other => kind_of(other).to_owned(),
        };
        report.add(value.span(), format!("{given} is not a valid stop signal"), signal::REMEDY);
        STOP_SIGNAL_DEFAULT
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn users_are_names_or_numbers() {
        for good in ["root", "www-data", "_apt", "1000", "0", "a.b", "host$"] {
            assert!(is_user(good), "{good}");
        }
        for bad in ["", "-x", "a b", "a:b", "4294967295", "99999999999", "1a", "$", "ü", &"x".repeat(33)] {
            assert!(!is_user(bad), "{bad}");
        }
    }

    #[test]
    fn variable_names_follow_shell_rules() {
        assert!(is_variable("PORT") && is_variable("_x9"));
        for bad in ["", "9x", "a=b", "a-b", "ä"] {
            assert!(!is_variable(bad), "{bad}");
        }
    }
}
