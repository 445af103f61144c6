//! Kind `systemd`: an installed systemd service or timer, which runs only where and while the package does.

use serde::{Deserialize, Serialize};
use toml::Value;

use super::UNFENCED;
use super::options::COMPARE_FILES;
use super::schema::given;
use super::verbs::{RESTART_WINDOW, RESTARTS, read_restarts, restart_values};
use super::verification::{UPDATE_WATCH, VALIDATE};
use super::{Field, Guarantee, Hold, Kind, Named, Schema, Spec};
use crate::package::file::{Diagnostics, Keys};
use crate::package::problem::quoted;
use crate::package::{Claim, Millis, Prerequisite, Resource};

/// The keys of the kind.
pub static SCHEMA: Schema = Schema {
    word: "systemd",
    whose: "a systemd resource",
    about: "an installed systemd service",
    timeout: Millis::from_secs(90),
    fields: &[
        Field::new(
            "unit",
            "service or timer name",
            "required",
            "the same on every listed node: `nginx.service`, `backup.timer`",
        ),
        RESTARTS,
        RESTART_WINDOW,
        UNFENCED,
        VALIDATE,
        UPDATE_WATCH,
        COMPARE_FILES,
    ],
    has_processes: true,
    is_replicated: false,
    asks_itself: true,
    named: |keys| Named { unit: given(keys, "unit"), ..Named::default() },
};

/// A systemd service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SystemdResource {
    /// The full unit name, such as `nginx.service`.
    pub unit: String,
    /// Restarts in place within `restart_window` before the package moves elsewhere.
    pub restarts: u32,
    /// The sliding window in which restarts are counted.
    pub restart_window: Millis,
}

impl Spec for SystemdResource {
    fn values(&self) -> Vec<(&'static str, Value)> {
        let mut values = vec![("unit", self.unit.as_str().into())];
        values.extend(restart_values(self.restarts, self.restart_window));
        values
    }

    fn hold(&self) -> Hold<'_> {
        Hold::Unit(self)
    }

    fn claims(&self) -> Vec<Claim> {
        [self.unit.clone()].into_iter().chain(default_job(&self.unit)).map(Claim::Unit).collect()
    }

    fn needs(&self) -> Vec<(&'static str, Prerequisite)> {
        vec![("unit", Prerequisite::Unit(self.unit.clone()))]
    }

    fn guarantee(&self, _below: Option<Guarantee>) -> Guarantee {
        Guarantee::Systemd
    }
}

impl Resource {
    /// A `systemd` resource without the keys whose checks take time or run commands. None for other kinds.
    pub(crate) fn bare_unit(&self) -> Option<Self> {
        let Hold::Unit(service) = self.hold() else { return None };
        if self.kind.container().is_some() {
            return None;
        }
        Some(Self {
            kind: Kind::Systemd(service.clone()),
            options: super::Options::default(),
            check: None,
            ..self.clone()
        })
    }

    /// The time limit for a start, given the unit's own. A longer one replaces the default.
    pub(crate) fn start_timeout_with(&self, own: Option<Millis>) -> Millis {
        let is_default = self.start_timeout == SCHEMA.timeout && self.kind.container().is_none();
        match own {
            Some(own) if is_default => own.max(self.start_timeout),
            _ => self.start_timeout,
        }
    }
}

pub(crate) fn is_timer(unit: &str) -> bool {
    unit.ends_with(TIMER)
}

/// The service that a timer starts unless it names another.
pub(crate) fn default_job(unit: &str) -> Option<String> {
    unit.strip_suffix(TIMER).map(|name| format!("{name}{SERVICE}"))
}

const SERVICE: &str = ".service";
const TIMER: &str = ".timer";
const EXAMPLE: &str = "unit = \"nginx.service\"";
/// The suffixes of all other unit types.
const OTHER_UNIT_SUFFIXES: &[&str] =
    &[".socket", ".target", ".mount", ".automount", ".path", ".slice", ".scope", ".swap", ".device"];
/// Longest name: a socket is named after it, and the kernel allows 107 bytes for its path.
pub(super) const NAME_MAX_BYTES: usize = 80;

/// Parses a systemd resource. Problems go to `report`.
pub fn read(keys: &Keys<'_>, report: &mut Diagnostics) -> Option<SystemdResource> {
    let (restarts, restart_window) = read_restarts(keys, report);
    let given = keys.need_text("unit", EXAMPLE, report)?;
    match unit(given.get_ref()) {
        Ok(unit) => Some(SystemdResource { unit, restarts, restart_window }),
        Err((what, remedy)) => {
            report.add(given.span(), format!("{} {what}", quoted(given.get_ref())), remedy);
            None
        }
    }
}

/// Validates a unit name and, like systemctl, appends `.service` if it has no suffix.
pub(in crate::package) fn unit(word: &str) -> Result<String, (String, String)> {
    let bad = |what: &str, remedy: &str| Err((what.to_owned(), remedy.to_owned()));
    if let Some(other) = OTHER_UNIT_SUFFIXES.iter().find(|other| word.ends_with(**other)) {
        return bad(
            &format!("is a {} unit, not a service or timer", &other[1..]),
            "specify a service that keeps running, or a timer",
        );
    }
    let suffix = if is_timer(word) { TIMER } else { SERVICE };
    let name = word.trim_suffix(suffix);
    let is_proper = |c: char| c.is_ascii_alphanumeric() || ":-_.\\@".contains(c);
    if name.is_empty() || !name.chars().all(is_proper) || name.starts_with('.') {
        return bad("is not a valid unit name", &format!("write {EXAMPLE}, as `systemctl list-units` shows it"));
    }
    if name.ends_with('@') {
        return bad("is a template", &format!("specify an instance: {name}NAME{suffix}"));
    }
    if name.starts_with("pkgctl-") {
        return bad("is part of pkgctl", "specify another unit; a package cannot manage pkgctl's own services");
    }
    if name.len() + suffix.len() > NAME_MAX_BYTES {
        return bad(
            &format!("is longer than {NAME_MAX_BYTES} bytes"),
            "copy the unit file to a shorter name; aliases are not supported",
        );
    }
    Ok(format!("{name}{suffix}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_service_is_named_as_systemctl_takes_it() {
        for (given, whole) in [("nginx", "nginx.service"), ("postgresql@15-main.service", "postgresql@15-main.service")]
        {
            assert_eq!(unit(given).as_deref(), Ok(whole));
        }
        assert_eq!(unit("backup.timer").as_deref(), Ok("backup.timer"));
        let long = "x".repeat(NAME_MAX_BYTES);
        for bad in [
            "",
            "a b",
            "../x",
            "/usr/bin/x",
            "x.socket",
            ".timer",
            "x@.timer",
            "getty@",
            "pkgctl-agent",
            ".service",
            long.as_str(),
        ] {
            assert!(unit(bad).is_err(), "{bad}");
        }
    }
}
