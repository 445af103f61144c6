//! `pkgctl end NAME.service`: the final command of a service's lease unit. Kills the service's remaining processes
//! until its cgroup stays empty, because the service's own stop command may start only now.

use std::ffi::OsString;
use std::fs;
use std::path::Path;
use std::process::ExitCode;

use nix::poll::{PollTimeout, poll};
use nix::sys::signal::Signal;

use super::cgroup;
use crate::host::process::signal_all;
use crate::host::units::bond::{self, Binding};
use crate::host::units::tag::Tag;

const POLL_INTERVAL_MS: u16 = 2;
/// The cgroup must be empty for this many consecutive polls (200 ms).
const EMPTY_POLLS: u32 = 100;
/// After this many polls (one minute), unkillable processes are left to systemd.
const POLLS_MAX: u32 = 30_000;

/// The entry point of `pkgctl end`.
pub fn run(arguments: &[OsString]) -> ExitCode {
    let [unit] = arguments else {
        eprintln!("pkgctl end is an internal command started by systemd; nothing was done");
        return ExitCode::from(2);
    };
    let unit = bond::service_of(bond::leased_unit(&unit.to_string_lossy()));
    let binding = Binding::of(&unit).unwrap_or_default();
    if binding.unfenced {
        return ExitCode::SUCCESS;
    }
    let cgroup = cgroup::of(&unit);
    let mut polls = 0;
    let mut empty = 0;
    while empty < EMPTY_POLLS && polls < POLLS_MAX {
        let in_cgroup = cgroup.as_deref().filter(|cgroup| cgroup.is_dir()).map(kill);
        let tagged = binding.tag.map_or_default(Tag::processes);
        signal_all(&tagged, Signal::SIGKILL);
        if in_cgroup.is_none() && tagged.is_empty() {
            break;
        }
        let left = in_cgroup.unwrap_or(0) + tagged.len();
        empty = if left == 0 { empty + 1 } else { 0 };
        polls += 1;
        let _ = poll(&mut [], PollTimeout::from(POLL_INTERVAL_MS));
    }
    ExitCode::SUCCESS
}

/// Kills the cgroup's processes and returns their number.
fn kill(cgroup: &Path) -> usize {
    let left = cgroup::processes(cgroup);
    if left.is_empty() {
        return 0;
    }
    // `cgroup.kill` needs cgroup v2 and Linux 5.14.
    if fs::write(cgroup.join("cgroup.kill"), "1").is_err() {
        signal_all(&left, Signal::SIGKILL);
    }
    left.len()
}
