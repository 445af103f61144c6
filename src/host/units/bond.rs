//! Reads and writes the systemd drop-in that binds a unit to its lease.

use std::collections::BTreeMap;
use std::fs;
use std::io::Write;
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

use super::container;
use crate::atomic_file::{AtomicFile, sync_parent};
use crate::host::units::tag::Tag;
use crate::package::kind::systemd::is_timer;

/// Not /run: the drop-in must survive a reboot, or the service could start without a lease.
const UNITS: &str = "/etc/systemd/system";
pub(crate) const DROP_IN: &str = "60-pkgctl.conf";
/// The template of the lease unit to which a package's service is bound.
const LEASE: &str = "pkgctl-lease@";
const SERVICE: &str = ".service";
/// The owner of a drop-in that names none, as those of 0.2.0 do: the system's own agent.
pub(super) const DEFAULT_OWNER: &str = "/var/lib/pkgctl";

pub(super) fn lease_of(unit: &str) -> String {
    let suffix = if is_timer(unit) { SERVICE } else { "" };
    format!("{LEASE}{unit}{suffix}")
}

pub(super) fn is_lease(unit: &str) -> bool {
    unit.starts_with(LEASE)
}

/// The unit that a lease unit's command refers to. The template appends `.service` even to the name of a timer.
pub(crate) fn leased_unit(argument: &str) -> &str {
    argument.strip_suffix(SERVICE).filter(|name| is_timer(name) && path(name).exists()).unwrap_or(argument)
}

/// The service that has a unit's processes: the unit itself, or a timer's job.
pub(crate) fn service_of(unit: &str) -> String {
    match is_timer(unit).then(|| Binding::of(unit)).flatten().map(|binding| binding.role) {
        Some(Role::Timer { job: Some(job), .. }) => job,
        Some(Role::Timer { job: None, .. } | Role::Service | Role::Job { .. }) | None => unit.to_owned(),
    }
}

pub(super) fn path(unit: &str) -> PathBuf {
    Path::new(UNITS).join(format!("{unit}.d")).join(DROP_IN)
}

/// The variable settings of a drop-in. systemd ignores keys that begin with `X-`.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Binding {
    /// The state directory of the agent that wrote it. Other agents on the host, such as witnesses, leave it alone.
    pub owner: String,
    /// Marks the unit's processes.
    pub tag: Option<Tag>,
    /// The end of the lease stops the unit gracefully instead of killing it.
    pub unfenced: bool,
    pub role: Role,
}

/// What a bound unit is to its resource.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) enum Role {
    #[default]
    Service,
    /// It has no job while it is not installed.
    Timer { job: Option<String>, has_calendar: bool },
    /// The service that this timer starts.
    Job { timer: String },
}

impl Binding {
    /// Reads a unit's drop-in.
    pub fn of(unit: &str) -> Option<Self> {
        fs::read_to_string(path(unit)).ok().map(|text| Self::parse(&text))
    }

    fn parse(text: &str) -> Self {
        let value = |key: &str| text.lines().find_map(|line| line.strip_prefix(key)?.strip_prefix('='));
        let role = match (value("X-PkgctlTimer"), value("Persistent")) {
            (Some(timer), _) => Role::Job { timer: timer.to_owned() },
            (None, Some(persistent)) => {
                Role::Timer { job: value("X-PkgctlJob").map(str::to_owned), has_calendar: persistent == "true" }
            }
            (None, None) => Role::Service,
        };
        Self {
            role,
            owner: value("X-PkgctlOwner").unwrap_or(DEFAULT_OWNER).to_owned(),
            tag: value("TimerSlackNSec").and_then(|ns| ns.parse().ok()).map(Tag),
            unfenced: value("X-PkgctlUnfenced") == Some("true"),
        }
    }

    /// The unit that the resource names.
    pub(crate) fn resource_unit<'a>(&'a self, unit: &'a str) -> &'a str {
        match &self.role {
            Role::Job { timer } => timer,
            Role::Service | Role::Timer { .. } => unit,
        }
    }

    fn text(&self, unit: &str) -> String {
        let Self { owner, tag, unfenced, role } = self;
        let lease = lease_of(self.resource_unit(unit));
        let tag = tag.map_or_default(|Tag(ns)| format!("TimerSlackNSec={ns}\n"));
        let marks = "# These identify the service's processes outside its cgroup.\nEnvironment=PKG_UNIT";
        let (in_unit, section) = match role {
            Role::Service => {
                ("StartLimitIntervalSec=0\n".to_owned(), format!("[Service]\nRestart=no\n{marks}=%n\n{tag}"))
            }
            // A job keeps its own retries and their limit. systemd expands escapes in `Environment`.
            Role::Job { timer } => (
                format!("X-PkgctlTimer={timer}\n"),
                format!("[Service]\n{marks}={}\n{tag}", timer.replace('\\', "\\\\")),
            ),
            // `Persistent` lets pkgctl say when a calendar timer last fired. On other timers it would disable `OnBootSec`.
            Role::Timer { job, has_calendar } => (
                job.iter()
                    .map(|job| format!("X-PkgctlJob={job}\n"))
                    .chain(["StartLimitIntervalSec=0\n".to_owned()])
                    .collect(),
                format!("[Timer]\nRemainAfterElapse=true\nPersistent={has_calendar}\n"),
            ),
        };
        let noun = if is_timer(unit) { "timer" } else { "service" };
        format!(
            "# Written by pkgctl: this {noun} runs only on the node that owns its package. Removed with the package.\n\
             [Unit]\nBindsTo={lease}\nAfter={lease}\nBefore=pkgctl-shutdown.service\n{in_unit}\
             X-PkgctlOwner={owner}\nX-PkgctlUnfenced={unfenced}\n\n{section}"
        )
    }
}

/// Makes a unit run only while its lease does, whoever starts it. Returns whether the drop-in changed.
pub(super) fn write(unit: &str, owner: String, unfenced: bool, role: Role) -> Result<bool, String> {
    let path = path(unit);
    let old = fs::read_to_string(&path).unwrap_or_default();
    let tag = match Binding::parse(&old).tag {
        _ if is_timer(unit) => None,
        Some(tag) => Some(tag),
        None => Tag::allocate(unit, &all()?.values().filter_map(|binding| binding.tag).collect()),
    };
    let is_bound_anew = replace(&path, &Binding { owner, tag, unfenced, role }.text(unit))?;
    let is_generated_anew =
        container::is_generated(unit) && replace(&Path::new(UNITS).join(unit), &container::unit_text(unit))?;
    Ok(is_bound_anew || is_generated_anew)
}

/// Returns whether the file changed.
fn replace(path: &Path, new: &str) -> Result<bool, String> {
    if fs::read_to_string(path).is_ok_and(|old| old == new) {
        return Ok(false);
    }
    // A reload that found the file half written would unbind a running service.
    let write = || {
        path.parent().map_or(Ok(()), fs::create_dir_all)?;
        let next = AtomicFile::via(path, &path.with_extension("new"), 0o666)?;
        next.file().write_all(new.as_bytes())?;
        // After a power loss, a missing or empty drop-in would let the service start without a lease.
        next.sync_and_commit()?;
        sync_parent(path)?;
        path.parent().map_or(Ok(()), sync_parent)
    };
    write().map_err(|error| format!("{}: {error}", path.display()))?;
    Ok(true)
}

/// Unbinds a service, and removes its unit file if pkgctl generated it.
pub(crate) fn remove(unit: &str) -> Result<(), String> {
    if container::is_generated(unit) {
        let _ = fs::remove_file(Path::new(UNITS).join(unit));
        container::remove(unit);
    }
    let path = path(unit);
    fs::remove_file(&path).map_err(|error| format!("{}: {error}", path.display()))?;
    // Fails if the directory has other drop-ins.
    let _ = path.parent().map(fs::remove_dir);
    Ok(())
}

/// The units that are bound.
pub(crate) fn all() -> Result<BTreeMap<String, Binding>, String> {
    let describe = |error: io::Error| format!("{UNITS}: {error}");
    let entries = match fs::read_dir(UNITS) {
        Ok(entries) => entries,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(BTreeMap::new()),
        Err(error) => return Err(describe(error)),
    };
    let names = entries.flatten().filter_map(|entry| entry.file_name().into_string().ok());
    let units = names.filter_map(|name| name.strip_suffix(".d").map(str::to_owned));
    Ok(units
        .filter(|unit| unit.ends_with(SERVICE) || is_timer(unit))
        .filter_map(|unit| Binding::of(&unit).map(|binding| (unit, binding)))
        .collect())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_drop_in_reads_back_and_one_without_an_owner_belongs_to_the_system_agent() {
        let binding = Binding {
            owner: "/srv/a b/var/lib/pkgctl".into(),
            tag: Some(Tag(50_003)),
            unfenced: true,
            role: Role::Service,
        };
        assert_eq!(Binding::parse(&binding.text("a.service")), binding);
        let job = Binding { role: Role::Job { timer: "a.timer".into() }, ..binding.clone() };
        assert_eq!(Binding::parse(&job.text("b.service")), job);
        assert!(job.text("b.service").contains("\nBindsTo=pkgctl-lease@a.timer.service\n"));
        let role = Role::Timer { job: Some("b.service".into()), has_calendar: true };
        let timer = Binding { role, tag: None, ..binding };
        assert_eq!(Binding::parse(&timer.text("a.timer")), timer);
        let old = Binding::parse("[Unit]\nBindsTo=pkgctl-lease@a.service\n\n[Service]\nRestart=no\n");
        assert_eq!(old, Binding { owner: DEFAULT_OWNER.into(), ..Binding::default() });
        assert_eq!(crate::config::Places::under(None).state_dir(), Path::new(DEFAULT_OWNER));
    }
}
