//! Sets up the inside of a leash: a mount namespace, its own /proc and a random first PID.

use std::fs;

use nix::errno::Errno;
use nix::libc;
use nix::mount::{MsFlags, mount};
use nix::sched::{CloneFlags, unshare};
use nix::sys::prctl;
use nix::unistd::chdir;

use super::fault::SetupStep;
use super::process::Failure;
use crate::host::loopback_demo;

/// The last PID allocated in this namespace.
const LAST_PID: &str = "/proc/sys/kernel/ns_last_pid";
const PID_MAX: &str = "/proc/sys/kernel/pid_max";
/// Avoids low PIDs, which are likely in stale PID files and belong to kernel threads on the host.
const FIRST_PID_MIN: u32 = 1_000;

/// Completes the namespace; called by its PID 1. IPC, UTS and network namespaces are deliberately shared with the host:
/// separate IPC namespaces allowed two PostgreSQL postmasters to run on one data directory.
pub fn enter() -> Result<(), Failure> {
    if loopback_demo::is_node() {
        // Adopts orphans, as pid 1 would.
        return prctl::set_child_subreaper(true).map_err(|errno| (SetupStep::Housekeeping, errno));
    }
    unshare(CloneFlags::CLONE_NEWNS).map_err(|errno| (SetupStep::MountNamespace, errno))?;
    // The host's unmounts propagate into the namespace, but mounts do not propagate out.
    let follow = MsFlags::MS_REC | MsFlags::MS_SLAVE;
    mount(None::<&str>, "/", None::<&str>, follow, None::<&str>).map_err(|errno| (SetupStep::Propagation, errno))?;
    let safe = MsFlags::MS_NOSUID | MsFlags::MS_NODEV | MsFlags::MS_NOEXEC;
    mount(Some("proc"), "/proc", Some("proc"), safe, None::<&str>).map_err(|errno| (SetupStep::Proc, errno))?;
    // A working directory elsewhere would keep a package's filesystem busy.
    chdir("/").map_err(|errno| (SetupStep::Housekeeping, errno))
}

/// Randomizes the first PID. Otherwise every namespace would start at 2, and PostgreSQL would refuse to start when one
/// of its own helpers had the PID in its stale PID file. Returns false on kernels that do not support this.
pub(crate) fn randomize_pids() -> bool {
    // The counter would be the host's, whose numbers do not restart anyway.
    if loopback_demo::is_node() {
        return true;
    }
    let read = |path| fs::read_to_string(path).ok().and_then(|text| text.trim().parse::<u32>().ok());
    let Some(max) = read(PID_MAX) else { return false };
    // Only the lower half, so that numbers rise for a long time before they wrap.
    let choices = (max / 2).saturating_sub(FIRST_PID_MIN).max(1);
    let Ok(drawn) = random() else { return false };
    fs::write(LAST_PID, (FIRST_PID_MIN + drawn % choices).to_string()).is_ok()
}

fn random() -> Result<u32, Errno> {
    let mut bytes = [0; 4];
    // SAFETY: the kernel writes at most the four bytes it is given.
    Errno::result(unsafe { libc::getrandom(bytes.as_mut_ptr().cast(), bytes.len(), 0) })?;
    Ok(u32::from_ne_bytes(bytes))
}
