//! Divides the processes of an instance into those that lease expiry would kill and those that would survive it.

use std::collections::BTreeSet;

use nix::unistd::Pid;

use super::table::{LEASH_INIT, Table, fingerprint};
use crate::host::procfs;
use crate::host::units::bond::{self, Binding};
use crate::host::units::cgroup;
use crate::package::kind::Hold;
use crate::resource::instance::{CHECK_VARIABLE, Instance, Observation, STOP_VARIABLE};
use crate::resource::launch::Launch;

/// The processes of an instance, without health checks and pkgctl's own.
pub(super) struct Members {
    pub contained: BTreeSet<Pid>,
    pub escaped: BTreeSet<Pid>,
    is_leash_open: bool,
    is_up: bool,
}

impl Members {
    /// `unit_main` is the main process of the instance's unit, if that is active.
    pub fn of(table: &Table, instance: &Instance, unit_main: Option<Pid>) -> Self {
        let hold = instance.resource.hold();
        let main = instance.leash.map(Pid::from_raw);
        let leash = main.and_then(|main| table.leash(main));
        let is_leash_open = leash.is_some();
        let contained = match hold.unit() {
            Some(unit) => in_unit(table, &bond::service_of(unit)),
            None => in_leash(table, leash.unwrap_or_default(), main, hold),
        };
        let mut related = table.marked(&instance.place.package, &instance.node, &instance.resource);
        if hold.unit().is_some() {
            related.extend(contained.iter().copied().chain(unit_main));
        }
        let mut escaped = table.with_descendants(related);
        // A process that has exited since the table was read is in no cgroup either.
        escaped.retain(|pid| !contained.contains(pid) && !procfs::arguments(*pid).is_empty());
        let is_settled = instance.started_us.is_some() && instance.operation.is_none();
        let is_up = is_leash_open && is_settled && (hold.unit().is_none() || unit_main.is_some());
        Self { contained, escaped, is_leash_open, is_up }
    }

    /// The parts of an observation that follow from the processes.
    pub(crate) fn observation(&self, table: &Table, instance: &Instance) -> Observation {
        let launch = |pid: &Pid| {
            let name = &table.stat(*pid)?.name;
            let program = Launch::programs().find(|program| program == name)?;
            // A stop may have begun since `instance` was copied. The variables are read first, because both vanish with the process.
            if is_stop_command(&procfs::package_variables(*pid)) {
                return None;
            }
            Launch::parse(program, &procfs::arguments(*pid))
        };
        // A timer has no processes between two runs, and the commands of its job are no sign of a copy on a standby.
        let is_timer = instance.resource.hold().timer().is_some();
        Observation {
            is_leash_open: self.is_leash_open,
            has_processes: self.is_up.then_some(is_timer || !self.contained.is_empty()),
            launches: if self.is_up { self.contained.iter().filter_map(launch).collect() } else { Vec::new() },
            processes: table.roots(&self.escaped).map(|(_, stat)| stat.name.escape_debug().to_string()).collect(),
            fingerprints: if is_timer { BTreeSet::new() } else { self.fingerprints(table, instance) },
            ..Observation::default()
        }
    }

    /// The command lines that identify the service on a standby, except one that is in its definition.
    fn fingerprints(&self, table: &Table, instance: &Instance) -> BTreeSet<u32> {
        if !self.is_up {
            return BTreeSet::new();
        }
        let roots = table.roots(&self.contained);
        let Hold::Program(program) = instance.resource.hold() else {
            return roots.filter_map(|(pid, _)| fingerprint(&procfs::arguments(pid))).collect();
        };
        // An interpreter, an `exec` or a new process title changes the command line. Standbys ignore `sleep`.
        let main = roots.filter(|(pid, stat)| Some(pid.as_raw()) == instance.leash && stat.name != "sleep");
        let actual = main.filter_map(|(pid, _)| fingerprint(&procfs::arguments(pid)));
        actual.filter(|actual| Some(*actual) != fingerprint(&program.command)).collect()
    }
}

/// The processes that the unit's lease kills, found in the same way as the lease finds them.
fn in_unit(table: &Table, unit: &str) -> BTreeSet<Pid> {
    let mut found: BTreeSet<Pid> = cgroup::of(unit).iter().flat_map(|cgroup| cgroup::processes(cgroup)).collect();
    if let Some(tag) = Binding::of(unit).and_then(|binding| binding.tag) {
        found.extend(table.tagged(tag));
    }
    found
}

fn in_leash(table: &Table, mut all: BTreeSet<Pid>, main: Option<Pid>, hold: Hold<'_>) -> BTreeSet<Pid> {
    all.retain(|pid| table.stat(*pid).is_some_and(|stat| stat.name != LEASH_INIT));
    let is_service = |pid: &Pid| {
        if Some(*pid) == main {
            // The main process of a script's leash only keeps the leash open.
            matches!(hold, Hold::Program(_))
        } else {
            !is_check(&procfs::package_variables(*pid)) && !procfs::arguments(*pid).is_empty()
        }
    };
    table.with_descendants(table.roots(&all).map(|(pid, _)| pid).filter(is_service))
}

/// Whether these `PKG_*` variables are those of a health check.
pub(super) fn is_check(variables: &[String]) -> bool {
    variables.iter().any(|entry| entry.split('=').next() == Some(CHECK_VARIABLE))
}

/// Whether these variables are those of the stop command of a script or unit.
pub(super) fn is_stop_command(variables: &[String]) -> bool {
    variables.iter().any(|entry| matches!(entry.split('=').next(), Some(STOP_VARIABLE | "SERVICE_RESULT")))
}
