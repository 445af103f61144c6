//! Binds systemd services to this node's lease, although they are not the keeper's children.
//!
//! ```text
//! keeper ── leash ── anchor, which has the only writer of a pipe
//! PID 1 ──┬─ pkgctl-lease@NAME.service, which has readers of that pipe
//!         └─ NAME.service, bound to it
//! ```
//!
//! Each reader of a pipe can have the kernel send SIGKILL to a process or process group when the last writer closes.
//! When the timer kills the leash, the kernel therefore also kills the lease unit's process and every process group of
//! the service, without running any pkgctl code. Groups created since the last scan are left to systemd, which stops
//! the service with its lease unit. That unit's final command kills until the service's cgroup is empty.
//!
//! - `anchor`: the process in the leash.
//! - `tie`: the lease unit's main process. `kill_remaining`: its final command.
//! - `cgroup`: lists a service's processes. Those that have left the cgroup are found by their `Tag`.
//!
//! A timer and its job share one lease unit, which stays active between two runs and ties the job's processes.
//!
//! An `unfenced` service is not killed: PID 1 stops it gracefully when its lease ends.

mod anchor;
mod kill_remaining;
mod tie;

use std::path::{Path, PathBuf};

/// The path of the socket that connects a lease unit to its anchor. It is fixed because systemd passes only the
/// service's name.
pub fn line(unit: &str) -> PathBuf {
    Path::new("/run/pkgctl/units").join(unit)
}

pub(crate) use anchor::run as run_anchor;
pub(crate) use kill_remaining::run as run_end;
pub(crate) use tie::run as run_tie;

pub(crate) use crate::host::units::cgroup;
