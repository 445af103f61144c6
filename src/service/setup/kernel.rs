//! Checks the kernel's version and the features that resources need.
//!
//! The results are only warnings: a witness needs none of the features, and distributions backport them to older kernels.

use std::{fmt, fs, thread};

use nix::unistd::getpid;
use serde::Serialize;

use crate::host::needs::probes;
use crate::host::process::Process;
use crate::package::Outcome::{self, Blocks, Met, Unknown};

/// The oldest supported version, as major and minor number.
const VERSION_MIN: (u32, u32) = (5, 10);

/// A requirement of the kernel.
struct Requirement {
    name: &'static str,
    probe: fn() -> Outcome,
    /// What happens if it is not met.
    effect: &'static str,
}

const REQUIREMENTS: [Requirement; 4] = [
    Requirement { name: "version", probe: version, effect: "resources may fail to start on this node" },
    Requirement { name: "nftables", probe: probes::nftables, effect: "this node cannot hold floating addresses" },
    Requirement {
        name: "namespaces",
        probe: probes::namespaces,
        effect: "this node cannot run programs, scripts, systemd units, containers or replicated resources",
    },
    Requirement {
        name: "pidfd",
        probe: pidfd,
        effect: "this node cannot run resources that have processes or storage",
    },
];

/// A requirement that is not met, or could not be checked.
#[derive(Debug, Serialize)]
pub(super) struct Warning {
    check: &'static str,
    problem: String,
    /// Absent, like the remedy, if the check was inconclusive.
    #[serde(skip_serializing_if = "Option::is_none")]
    effect: Option<&'static str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    remedy: Option<String>,
}

impl fmt::Display for Warning {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.problem)?;
        if let (Some(effect), Some(remedy)) = (self.effect, &self.remedy) {
            write!(f, "\n  effect: {effect}\n  remedy: {remedy}")?;
        }
        Ok(())
    }
}

/// Probes the running kernel with the privileges of this process.
pub(super) fn check() -> Vec<Warning> {
    REQUIREMENTS.iter().filter_map(Requirement::check).collect()
}

impl Requirement {
    fn check(&self) -> Option<Warning> {
        // The namespace probe changes its thread, and `systemctl` must not start in that namespace.
        let outcome = match thread::Builder::new().spawn(self.probe) {
            Ok(thread) => thread.join().unwrap_or_else(|_| Unknown("the probe panicked".to_owned())),
            Err(error) => Unknown(error.to_string()),
        };
        let (problem, effect, remedy) = match outcome {
            Blocks(problem, remedy) => (problem, Some(self.effect), Some(remedy)),
            Unknown(why) => (format!("cannot check the kernel ({}): {why}", self.name), None, None),
            // No probe of the kernel has another outcome.
            _ => return None,
        };
        Some(Warning { check: self.name, problem, effect, remedy })
    }
}

fn version() -> Outcome {
    match fs::read_to_string("/proc/sys/kernel/osrelease") {
        Ok(release) => check_release(release.trim()),
        Err(error) => Unknown(error.to_string()),
    }
}

fn check_release(release: &str) -> Outcome {
    let mut numbers = release.split(|c: char| !c.is_ascii_digit()).map(str::parse);
    let (Some(Ok(major)), Some(Ok(minor))) = (numbers.next(), numbers.next()) else {
        return Unknown(format!("'{release}' is not a version number"));
    };
    if (major, minor) >= VERSION_MIN {
        return Met;
    }
    let oldest = format!("{}.{}", VERSION_MIN.0, VERSION_MIN.1);
    Blocks(
        format!("Linux {release} is older than {oldest}, the oldest supported version"),
        format!("install Linux {oldest} or later"),
    )
}

fn pidfd() -> Outcome {
    match Process::open(getpid()) {
        Ok(_) => Met,
        Err(errno) => Blocks(
            format!("cannot open a pidfd: {}", errno.desc()),
            "install a newer kernel, or allow pidfd_open in the container's seccomp profile".to_owned(),
        ),
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    #[test]
    fn releases_are_compared_by_number() {
        for release in ["5.10.0-28-amd64", "5.14.0-427.el9.aarch64", "6.1-rc3", "6.6.31+rpt-rpi-v8", "10.0"] {
            assert_eq!(check_release(release), Met, "{release}");
        }
        for release in ["5.9.16", "5.4.0-150-generic", "4.18.0-553.el8_10.x86_64"] {
            assert_matches!(check_release(release), Blocks(problem, _) if problem.contains(release), "{release}");
        }
        for release in ["", "6", "custom"] {
            assert_matches!(check_release(release), Unknown(_), "{release}");
        }
    }

    #[test]
    fn a_warning_states_the_effect_only_if_the_probe_is_conclusive() {
        let warning = |probe| Requirement { name: "x", probe, effect: "nothing runs" }.check().map(|it| it.to_string());
        assert_eq!(warning(|| Met), None);
        assert_eq!(
            warning(|| Blocks("no x".into(), "load x".into())).unwrap(),
            "no x\n  effect: nothing runs\n  remedy: load x"
        );
        assert_eq!(warning(|| Unknown("busy".into())).unwrap(), "cannot check the kernel (x): busy");
    }

    #[test]
    fn children_stay_in_the_original_pid_namespace() {
        check();
        let link = |name: &str| fs::read_link(format!("/proc/thread-self/ns/{name}")).unwrap();
        assert_eq!(link("pid_for_children"), link("pid"));
    }
}
